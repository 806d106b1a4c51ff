package main

import (
	"errors"
	"testing"
	"time"
)

func TestEachKindOfFaultSpoilsOneReport(t *testing.T) {
	faults := map[string]func(*recorder){
		"failed call":  func(r *recorder) { r.call("put", errors.New("refused")) },
		"wrong answer": func(r *recorder) { r.wrong("stale") },
		"lost session": (*recorder).sessionLost,
	}
	for name, fault := range faults {
		record := newRecorder()
		fault(record)
		if record.nextReport(0).isClean() || !record.nextReport(0).isClean() {
			t.Error(name)
		}
	}
}

func TestAWorkerThatHangsIsAFailure(t *testing.T) {
	record := newRecorder()
	record.worker("reader")(time.Now())
	if failed := record.nextReport(time.Millisecond).Failed; failed["reader: no progress"] != 1 {
		t.Error(failed)
	}
}

func TestAGapOrARepetitionInAWatchIsFound(t *testing.T) {
	seen := eventChecker{versions: map[string]int64{}}
	for _, next := range []struct {
		key               string
		revision, version int64
		isRight           bool
	}{
		{"a", 2, 1, true}, {"b", 5, 1, true}, {"a", 7, 3, false}, {"a", 7, 3, false}, {"b", 6, 2, false}, {"a", 9, 4, true},
	} {
		if seen.add(next.key, next.revision, next.version) != next.isRight {
			t.Error(next)
		}
	}
}
