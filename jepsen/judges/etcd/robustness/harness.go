package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

// Harness runs the judge under holdfast-jepsen.
type Harness struct {
	programs string
	out      string
	duration time.Duration
	jobs     int
}

// Scenario is a cluster, its faults and the traffic.
type Scenario struct {
	name         string
	seed         uint64
	traffic      string
	throughProxy bool
	flags        []string // For holdfast-jepsen run.
}

func (s Scenario) String() string {
	return fmt.Sprintf("%s (%s, proxy %t, %s)", s.name, s.traffic, s.throughProxy, strings.Join(s.flags, " "))
}

func (h *Harness) addFlags(flags *flag.FlagSet) {
	flags.StringVar(&h.programs, "programs", "target/release", "the `directory` with holdfast and holdfast-jepsen")
	flags.StringVar(&h.out, "out", "holdfast-jepsen-runs/robustness", "the `directory` for the runs that do not pass")
	flags.DurationVar(&h.duration, "time", 24*time.Second, "the length of a run")
	flags.IntVar(&h.jobs, "jobs", 2, "runs at a time")
}

// runAll prints each outcome. It keeps the files of the runs for which `isExpected` is false.
func (h *Harness) runAll(scenarios []Scenario, isExpected func(Outcome) bool) ([]Outcome, error) {
	outcomes := make([]Outcome, len(scenarios))
	var group errgroup.Group
	group.SetLimit(max(h.jobs, 1))
	for at, scenario := range scenarios {
		group.Go(func() (err error) {
			dir := filepath.Join(h.out, scenario.name)
			if outcomes[at], err = h.run(scenario, dir); err != nil {
				return err
			}
			fmt.Printf("%s\n    %s\n", scenario, outcomes[at])
			if isExpected(outcomes[at]) {
				return os.RemoveAll(dir)
			}
			return nil
		})
	}
	return outcomes, group.Wait()
}

func (h *Harness) run(scenario Scenario, dir string) (outcome Outcome, err error) {
	self, err := os.Executable()
	if err != nil {
		return outcome, err
	}
	// An outcome of an earlier run must not pass for this one.
	if _, err := os.Stat(dir); err == nil {
		return outcome, fmt.Errorf("%s has an earlier run; remove it, or give another -out", dir)
	}
	judge := []string{self, "judge", "-traffic", scenario.traffic, "-time", h.duration.String(), "-out", dir}
	if scenario.throughProxy {
		judge = append(judge, "-proxy", filepath.Join(h.programs, "holdfast"))
	}
	grace := 2*patience + 2*searchTimeMax
	command := exec.Command(filepath.Join(h.programs, "holdfast-jepsen"), "run", "--exec", shellWords(judge), "--out", dir,
		fmt.Sprint("--seed=", scenario.seed), "--time="+milliseconds(h.duration), "--exec-grace="+milliseconds(grace))
	command.Args = append(command.Args, scenario.flags...)
	output, harnessErr := command.CombinedOutput()
	if _, hasRun := errors.AsType[*exec.ExitError](harnessErr); harnessErr != nil && !hasRun {
		return outcome, harnessErr
	}

	text, err := os.ReadFile(filepath.Join(dir, outcomeFile))
	if err == nil {
		err = json.Unmarshal(text, &outcome)
	}
	// The harness also knows whether the faults took effect, and whether a node has crashed.
	if err != nil || (outcome.Verdict == Valid && harnessErr != nil) {
		return Outcome{Unknown, "harness", strings.TrimSpace(string(output)), outcome.Counts}, nil
	}
	return outcome, nil
}

func milliseconds(duration time.Duration) string {
	return fmt.Sprint(duration.Milliseconds(), "ms")
}

func shellWords(words []string) string {
	quoted := make([]string, len(words))
	for at, word := range words {
		quoted[at] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
	}
	return strings.Join(quoted, " ")
}
