package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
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
	program      string   // The server, if it is not the usual Holdfast.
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
func (h *Harness) runAll(scenarios []Scenario, isExpected func(Scenario, Outcome) bool) ([]Outcome, error) {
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
			if isExpected(scenario, outcomes[at]) {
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
	command.Args = append(command.Args, "--bin="+cmp.Or(scenario.program, filepath.Join(h.programs, "holdfast")))
	// The traffic is no application: it repeats writes and gives up watches on purpose.
	for _, finding := range []string{"repeated-write", "repeated-update", "watch-gap", "watch-abandoned", "unfenced-write", "unread-calls"} {
		command.Args = append(command.Args, "--accept-unsafe="+finding)
	}
	command.Args = append(command.Args, scenario.flags...)
	output, harnessErr := command.CombinedOutput()
	if _, hasRun := errors.AsType[*exec.ExitError](harnessErr); harnessErr != nil && !hasRun {
		return outcome, harnessErr
	}

	var results HarnessResults
	if err := errors.Join(readJSON(filepath.Join(dir, outcomeFile), &outcome), readJSON(filepath.Join(dir, "results.json"), &results)); err != nil {
		return outcome, fmt.Errorf("%s has no verdict:\n%s", scenario.name, strings.TrimSpace(string(output)))
	}
	return results.combine(outcome), nil
}

// HarnessResults is what holdfast-jepsen has seen: whether the faults took effect, and whether a node has crashed.
type HarnessResults struct {
	Verdict      Verdict
	Reasons      []string
	Shortcomings []string
}

// combine returns the outcome of a whole run. A crash is invalid, because another seed replaces an unknown run.
func (h HarnessResults) combine(judged Outcome) Outcome {
	hasCrashed := slices.ContainsFunc(h.Shortcomings, func(it string) bool { return strings.Contains(it, "ended by itself") })
	switch {
	case judged.Verdict == Invalid:
		return judged
	case hasCrashed:
		return Outcome{Invalid, checkHarness, strings.Join(h.Shortcomings, "; "), judged.Counts}
	case judged.Verdict == Valid && h.Verdict != Valid:
		return Outcome{h.Verdict, checkHarness, strings.Join(h.Reasons, "; "), judged.Counts}
	}
	return judged
}

func readJSON(path string, value any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, value)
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
