package main

import (
	"bytes"
	"flag"
	"fmt"
	"os/exec"
	"slices"
)

// bugs names a scenario for each planted bug, and the check of etcd that must reject it.
var bugs = []struct{ name, check, traffic, nemesis string }{
	{"read-index-not-awaited", checkLinearization, "put", "slow-link"},
	{"deposed-leader-reads", checkLinearization, "kubernetes", "partition-leader"},
	{"stale-cached-value", checkLinearization, "put-delete-lease", "none"},
	{"event-repeated-on-resume", checkWatch, "kubernetes", "none"},
	{"events-out-of-order", checkWatch, "put", "none"},
	{"event-lost-at-failover", checkWatch, "put", "move-leader"},
	{"past-read-sees-next-revision", checkSerializable, "put", "none"},
}

// A bug that needs an unlucky moment gets this many runs.
const triesMax = 4

func planted(arguments []string) (Verdict, error) {
	var harness Harness
	flags := flag.NewFlagSet("planted", flag.ExitOnError)
	harness.addFlags(flags)
	program := flags.String("planted-bin", "", "a Holdfast `program` that was built with the feature planted-bugs")
	if err := parse(flags, arguments); err != nil {
		return Unknown, err
	}
	if version, _ := exec.Command(*program, "--version").Output(); !bytes.Contains(version, []byte("planted bugs: compiled in")) {
		return Unknown, fmt.Errorf("-planted-bin: %q is no Holdfast with the feature planted-bugs", *program)
	}
	missed := slices.Clone(bugs)
	for try := uint64(1); try <= triesMax && len(missed) > 0; try++ {
		var scenarios []Scenario
		checkOf := map[string]string{}
		for _, bug := range missed {
			name := fmt.Sprint(bug.name, "-", try)
			checkOf[name] = bug.check
			scenarios = append(scenarios, Scenario{
				name:    name,
				seed:    try,
				traffic: bug.traffic,
				program: *program,
				flags:   []string{"--server-env=HOLDFAST_PLANTED_BUG=" + bug.name, "--nemesis=" + bug.nemesis},
			})
		}
		isRejected := func(scenario Scenario, it Outcome) bool {
			return it.Verdict == Invalid && it.Check == checkOf[scenario.name]
		}
		outcomes, err := harness.runAll(scenarios, isRejected)
		if err != nil {
			return Unknown, err
		}
		for at, outcome := range slices.Backward(outcomes) {
			if isRejected(scenarios[at], outcome) {
				missed = slices.Delete(missed, at, at+1)
			}
		}
	}
	fmt.Printf("%d of %d planted bugs were rejected.\n", len(bugs)-len(missed), len(bugs))
	for _, bug := range missed {
		fmt.Printf("The check %q has missed %s.\n", bug.check, bug.name)
	}
	if len(missed) > 0 {
		return Invalid, nil
	}
	return Valid, nil
}
