package main

import (
	"log"
	"sync"
	"time"
)

// report describes the time since the previous report.
type report struct {
	Calls int `json:"calls"`
	// Failed counts the failed calls by operation and error.
	Failed map[string]int `json:"failed"`
	// Wrong counts stale reads, gaps in watches and locks with two holders.
	Wrong        map[string]int `json:"wrong"`
	SessionsLost int            `json:"sessions_lost"`
	// WriteGapMs is the longest time between two successful writes of one writer. It includes the writer's pause.
	WriteGapMs int64 `json:"write_gap_ms"`
}

func newReport() report {
	return report{Failed: map[string]int{}, Wrong: map[string]int{}}
}

func (r report) isClean() bool {
	return len(r.Failed)+len(r.Wrong)+r.SessionsLost == 0
}

// recorder collects the results of all workers.
type recorder struct {
	mutex   sync.Mutex
	current report
	// progress has the start of the last successful call of each worker.
	progress map[string]time.Time
}

func newRecorder() *recorder {
	return &recorder{current: newReport(), progress: map[string]time.Time{}}
}

func (r *recorder) update(change func(*report)) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	change(&r.current)
}

// call records the result of a call, and returns whether it succeeded.
func (r *recorder) call(operation string, err error) bool {
	r.update(func(current *report) {
		current.Calls++
		if err != nil {
			log.Printf("%s failed: %v", operation, err)
			current.Failed[operation+": "+err.Error()]++
		}
	})
	return err == nil
}

func (r *recorder) wrong(what string) {
	log.Print(what)
	r.update(func(current *report) { current.Wrong[what]++ })
}

func (r *recorder) sessionLost() {
	log.Print("a session was lost")
	r.update(func(current *report) { current.SessionsLost++ })
}

func (r *recorder) writeGap(gap time.Duration) {
	r.update(func(current *report) { current.WriteGapMs = max(current.WriteGapMs, gap.Milliseconds()) })
}

// worker registers a worker. The worker calls the result with the start of each call that has succeeded.
func (r *recorder) worker(name string) func(began time.Time) {
	advance := func(began time.Time) {
		r.update(func(*report) { r.progress[name] = began })
	}
	advance(time.Time{})
	return advance
}

// nextReport ends the current report. It first waits until every worker has made progress, so that the report includes
// calls that hang. A worker without progress counts as a failed call.
func (r *recorder) nextReport(timeout time.Duration) (ended report) {
	asked := time.Now()
	for isDone := false; !isDone; time.Sleep(10 * time.Millisecond) {
		r.update(func(current *report) {
			for name, began := range r.progress {
				if began.After(asked) {
					continue
				}
				if time.Since(asked) < timeout {
					return
				}
				current.Failed[name+": no progress"]++
			}
			ended, *current, isDone = *current, newReport(), true
		})
	}
	return ended
}
