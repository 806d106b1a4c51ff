package main

import (
	"testing"

	"go.etcd.io/etcd/tests/v3/robustness/model"
)

func TestACrashFailsARunWhateverTheChecksSay(t *testing.T) {
	crashed := HarnessResults{Verdict: Unknown, Shortcomings: []string{"node 1: its process ended by itself with signal: 6"}}
	idle := HarnessResults{Verdict: Unknown, Shortcomings: []string{"no fault took effect"}}
	for _, it := range []struct {
		harness        HarnessResults
		judged, wanted Verdict
	}{
		{crashed, Valid, Invalid},
		{crashed, Unknown, Invalid},
		{idle, Valid, Unknown},
		{HarnessResults{Verdict: Invalid}, Valid, Invalid},
		{HarnessResults{Verdict: Invalid}, Unknown, Unknown},
		{HarnessResults{Verdict: Valid}, Valid, Valid},
	} {
		if found := it.harness.combine(Outcome{Verdict: it.judged}).Verdict; found != it.wanted {
			t.Errorf("%v: %s", it, found)
		}
	}
}

func TestASilentWatchIsFoundIfItsNodeServes(t *testing.T) {
	witness := newWitness()
	witness.note("a", []model.WatchEvent{{PersistedEvent: model.PersistedEvent{Revision: 2}}})
	if endpoint, _ := witness.silentOne([]string{"a", "b"}, 2, func(string) bool { return true }, 0); endpoint != "b" {
		t.Errorf("found %q", endpoint)
	}
	never := func(string) bool { return false }
	if _, isSilent := witness.silentOne([]string{"a", "b"}, 2, never, 0); isSilent {
		t.Error("a removed node is blamed")
	}
	if _, isSilent := witness.silentOne([]string{"a", "b"}, 3, never, 0); !isSilent {
		t.Error("no watch has the last revision")
	}
}
