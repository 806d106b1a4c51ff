package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"

	"holdfast/judges/launch"
)

const (
	outcomeFile = "outcome.json"
	// The longest search for a linearization.
	searchTimeMax = 2 * time.Minute
)

// judge is the program that the harness runs under faults.
func judge(arguments []string) (Verdict, error) {
	names := slices.Sorted(maps.Keys(traffics))
	flags := flag.NewFlagSet("judge", flag.ExitOnError)
	name := flags.String("traffic", "kubernetes", "one of "+strings.Join(names, ", "))
	duration := flags.Duration("time", 10*time.Second, "how long the traffic lasts")
	perSecond := flags.Int("rate", 600, "requests per second")
	proxy := flags.String("proxy", "", "send the traffic through proxies of this Holdfast `program`")
	out := flags.String("out", ".", "the `directory` for the outcome, and for the histories of a run that does not pass")
	if err := parse(flags, arguments); err != nil {
		return Unknown, err
	}
	kind := traffics[*name]
	if kind == nil {
		return Unknown, fmt.Errorf("-traffic must be one of %s", strings.Join(names, ", "))
	}
	nodes := os.Getenv("HOLDFAST_ENDPOINTS")
	if nodes == "" {
		return Unknown, errors.New("HOLDFAST_ENDPOINTS must name the nodes of an empty cluster")
	}
	endpoints := strings.Split(nodes, ",")
	for at := 0; *proxy != "" && at < len(endpoints); at++ {
		address, stop, err := launch.Proxy(*proxy, nodes, os.Stderr)
		if err != nil {
			return Unknown, err
		}
		defer stop()
		endpoints[at] = address
	}

	reports, watched, err := record(endpoints, kind, *duration, *perSecond)
	var outcome Outcome
	if stuck, isStuck := errors.AsType[Stuck](err); isStuck {
		outcome = Outcome{Verdict: Invalid, Check: checkProgress, Reason: stuck.Error()}
	} else if err != nil {
		return Unknown, err
	} else {
		outcome = check(reports, watched, validate.Config{ExpectRevisionUnique: kind.ExpectUniqueRevision()})
	}
	fmt.Println(outcome)
	if outcome.Verdict != Valid {
		err = writeJSON(filepath.Join(*out, "histories.json"), reports)
	}
	return outcome.Verdict, errors.Join(err, writeJSON(filepath.Join(*out, outcomeFile), outcome))
}

func check(reports []report.ClientReport, watched map[int64]Change, config validate.Config) Outcome {
	counts := count(reports)
	log := zap.NewExample(zap.IncreaseLevel(zap.ErrorLevel))
	order, err := committedOrder(reports, watched)
	if err != nil {
		// Without an order, etcd still checks the linearization. Its word counts more than ours.
		outcome := conclude(validate.ValidateAndReturnVisualize(log, config, reports, nil, searchTimeMax), counts)
		if outcome.Verdict == Invalid {
			return outcome
		}
		return Outcome{Invalid, checkOrder, err.Error(), counts}
	}
	outcome := conclude(validate.ValidateAndReturnVisualize(log, config, reports, order.Requests, searchTimeMax), counts)
	if outcome.Verdict == Invalid && outcome.Check == checkLinearization && order.Guesses > 0 {
		return Outcome{Unknown, checkOrder, "the history is illegal in an order that was partly guessed", counts}
	}
	return outcome
}

func writeJSON(path string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o644)
}
