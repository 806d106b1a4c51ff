package main

import (
	"errors"
	"flag"
	"fmt"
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
	if err := flags.Parse(arguments); err != nil {
		return Unknown, err
	}
	if *program == "" {
		return Unknown, errors.New("-planted-bin is missing")
	}
	missed := slices.Clone(bugs)
	for try := uint64(1); try <= triesMax && len(missed) > 0; try++ {
		var scenarios []Scenario
		for _, bug := range missed {
			scenarios = append(scenarios, Scenario{
				name:    fmt.Sprint(bug.name, "-", try),
				seed:    try,
				traffic: bug.traffic,
				flags:   []string{"--bin=" + *program, "--server-env=HOLDFAST_PLANTED_BUG=" + bug.name, "--nemesis=" + bug.nemesis},
			})
		}
		outcomes, err := harness.runAll(scenarios, func(it Outcome) bool { return it.Verdict == Invalid })
		if err != nil {
			return Unknown, err
		}
		for at, outcome := range slices.Backward(outcomes) {
			if outcome.Verdict == Invalid && outcome.Check == missed[at].check {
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
