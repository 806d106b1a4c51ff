package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
)

// A seed draws one value of each list. The values are flags of holdfast-jepsen run.
var (
	layouts = []string{
		"--nodes=3",
		"--nodes=3 --rtt-ms=20",
		"--nodes=5 --zones=3",
		"--nodes=5 --zones=3 --rtt-ms=10",
	}
	nodeFaults = []string{"kill", "pause", "restart", "kill-leader", "pause-leader"}
	linkFaults = []string{"partition", "slow", "zone", "direction"}
	// etcd runs without these.
	ownNodeFaults = []string{"power", "power-all", "move-leader", "stall-disk", "wipe"}
	ownSettings   = []string{
		"",
		"--server-arg=--storage-engine=sled",
		"--server-arg=--log-entries-max=20",
		"--as-etcd",
	}
)

// draw returns the scenario of a seed. `etcd` is the program to judge in place of Holdfast, if it is not empty.
func draw(seed uint64, etcd string) Scenario {
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(values []string) string { return values[random.IntN(len(values))] }
	scenario := Scenario{name: fmt.Sprint("seed-", seed), seed: seed, traffic: pick(slices.Sorted(maps.Keys(traffics)))}
	layout, nemeses := pick(layouts), []string{pick(nodeFaults), pick(linkFaults)}
	if etcd != "" {
		scenario.program, scenario.flags = etcd, []string{"--target=etcd"}
	} else {
		scenario.throughProxy = random.IntN(4) == 0
		scenario.flags = strings.Fields(pick(ownSettings))
		switch random.IntN(5) {
		case 0, 1:
			nemeses[0] = pick(ownNodeFaults)
		case 2:
			layout, nemeses = "--nodes=4 --zones=3 --spares=zone-b", []string{"join", "remove"}
		}
	}
	scenario.flags = append(scenario.flags, strings.Fields(layout)...)
	// Overlapping faults wait for each other, and one of them would often get no turn in a short run.
	scenario.flags = append(scenario.flags, "--nemesis="+strings.Join(nemeses, ","), "--blast-radius=all", "--interval=2s", "--hold=1500ms")
	return scenario
}

func runs(arguments []string) (Verdict, error) {
	var harness Harness
	flags := flag.NewFlagSet("runs", flag.ExitOnError)
	harness.addFlags(flags)
	first := flags.Uint64("seed", 1, "the first seed")
	wanted := flags.Int("runs", 100, "the number of runs that must be valid")
	operations := flags.Int("operations", 0, "add runs until the valid ones have this many operations in all")
	etcd := flags.String("etcd", "", "judge this etcd `program` in place of Holdfast")
	if err := parse(flags, arguments); err != nil {
		return Unknown, err
	}
	if *wanted < 1 {
		return Unknown, errors.New("-runs must be at least 1")
	}
	var total Counts
	tally, seed := map[Verdict]int{}, *first
	// An unknown run counts as neither, so another seed takes its place. Many of them show a broken set-up.
	isEnough := func() bool { return tally[Valid] >= *wanted && total.Operations >= *operations }
	for !isEnough() && tally[Invalid] == 0 && tally[Unknown] <= 1+*wanted/4 {
		var scenarios []Scenario
		for range max(*wanted-tally[Valid], harness.jobs, 1) {
			scenarios = append(scenarios, draw(seed, *etcd))
			seed++
		}
		outcomes, err := harness.runAll(scenarios, func(_ Scenario, it Outcome) bool { return it.Verdict == Valid })
		if err != nil {
			return Unknown, err
		}
		for _, outcome := range outcomes {
			tally[outcome.Verdict]++
			if outcome.Verdict == Valid {
				total.add(outcome.Counts)
			}
		}
	}
	fmt.Printf("%d valid, %d invalid and %d unknown runs. The valid ones had %s.\n", tally[Valid], tally[Invalid], tally[Unknown], total)
	switch {
	case tally[Invalid] > 0:
		return Invalid, nil
	case !isEnough():
		return Unknown, nil
	}
	return Valid, nil
}
