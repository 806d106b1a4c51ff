package main

import (
	"fmt"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// Verdict is valid only if every check has run, and has seen something.
type Verdict string

const (
	Valid   Verdict = "valid"
	Invalid Verdict = "invalid"
	Unknown Verdict = "unknown"
)

func (v Verdict) exitCode() int {
	return map[Verdict]int{Valid: 0, Invalid: 1, Unknown: 2}[v]
}

// The names of etcd's three checks, and of our own.
const (
	checkLinearization = "linearization"
	checkWatch         = "watch"
	checkSerializable  = "serializable"
	checkOrder         = "order"
	checkProgress      = "progress"
	checkHarness       = "harness"
)

// A run with fewer answered operations proves too little.
const operationsMin = 200

// Counts says what the checks have seen.
type Counts struct {
	Operations  int // Answered ones, which the check of linearization sees.
	Unanswered  int // Writes with an unknown outcome.
	PastReads   int // Answered reads of a given revision, which the check of serializable reads sees.
	WatchEvents int
}

func (c Counts) String() string {
	return fmt.Sprintf("%d operations, %d unanswered writes, %d reads of a past revision, %d watch events",
		c.Operations, c.Unanswered, c.PastReads, c.WatchEvents)
}

func (c *Counts) add(other Counts) {
	c.Operations += other.Operations
	c.Unanswered += other.Unanswered
	c.PastReads += other.PastReads
	c.WatchEvents += other.WatchEvents
}

func count(reports []report.ClientReport) (counts Counts) {
	for _, client := range reports {
		counts.WatchEvents += client.WatchEventCount()
		for _, operation := range client.KeyValue {
			request, response := requestOf(operation), responseOf(operation)
			switch {
			case response.Error == "":
				counts.Operations++
				if request.Type == model.Range && request.Range.Revision != 0 {
					counts.PastReads++
				}
			case !request.IsRead():
				counts.Unanswered++
			}
		}
	}
	return counts
}

// Outcome is the result of one run.
type Outcome struct {
	Verdict Verdict
	Check   string // The check that has not passed.
	Reason  string
	Counts  Counts
}

func (o Outcome) String() string {
	if o.Verdict == Valid {
		return fmt.Sprintf("%s: %s", o.Verdict, o.Counts)
	}
	return fmt.Sprintf("%s: %s: %s (%s)", o.Verdict, o.Check, o.Reason, o.Counts)
}

// conclude sums up the checks. etcd's own summary counts a check that did not run as passed.
func conclude(result validate.RobustnessResult, counts Counts) Outcome {
	if result.Assumptions.Status != validate.Success {
		return Outcome{Unknown, "assumptions", result.Assumptions.String(), counts}
	}
	checks := []struct {
		name   string
		result validate.Result
		seen   int
	}{
		{checkLinearization, result.Linearization.Result, counts.Operations},
		{checkWatch, result.Watch, counts.WatchEvents},
		{checkSerializable, result.Serializable, counts.PastReads},
	}
	for _, check := range checks {
		switch {
		case check.result.Status == validate.Failure:
			return Outcome{Invalid, check.name, check.result.Message, counts}
		case check.result.Status != validate.Success:
			return Outcome{Unknown, check.name, "it has not finished: " + check.result.String(), counts}
		case check.seen == 0:
			return Outcome{Unknown, check.name, "it has seen nothing", counts}
		}
	}
	if counts.Operations < operationsMin {
		return Outcome{Unknown, checkLinearization, "it has seen too little", counts}
	}
	return Outcome{Verdict: Valid, Counts: counts}
}
