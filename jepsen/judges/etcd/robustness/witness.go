package main

import (
	"context"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/model"
)

const (
	progressInterval  = 100 * time.Millisecond
	pauseAfterFailure = 100 * time.Millisecond
)

// Witness collects what each revision did, from one lasting watch on each node. The validators judge these watches too.
type Witness struct {
	mutex   sync.Mutex
	changes map[int64]Change
	whole   int64            // No revision up to this one is missing.
	reached map[string]int64 // The last revision that the watch on each endpoint has delivered.
}

func newWitness() *Witness {
	return &Witness{changes: map[int64]Change{}, whole: 1, reached: map[string]int64{}}
}

// wholeUpTo returns the highest revision that may be compacted without a loss for the witness.
func (w *Witness) wholeUpTo() int64 {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.whole
}

func (w *Witness) reachedAt(endpoint string) int64 {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.reached[endpoint]
}

// silentOne waits until the watch on each endpoint has delivered the revision `last`, and returns one that does not.
// etcd's checks judge a watch only up to its last event. A node that does not serve, such as a removed one, is excused.
func (w *Witness) silentOne(endpoints []string, last int64, serves func(string) bool, waitMax time.Duration) (string, bool) {
	deadline := time.Now().Add(waitMax)
	for _, endpoint := range endpoints {
		for w.reachedAt(endpoint) < last && (w.wholeUpTo() < last || serves(endpoint)) {
			if time.Now().After(deadline) {
				return endpoint, true
			}
			time.Sleep(progressInterval)
		}
	}
	return "", false
}

// note keeps the first report of each revision. A response has whole revisions.
func (w *Witness) note(endpoint string, events []model.WatchEvent) {
	changes := map[int64]Change{}
	for _, event := range events {
		if changes[event.Revision] == nil {
			changes[event.Revision] = Change{}
		}
		changes[event.Revision][event.Key] = nil
		if event.Type == model.PutOperation {
			changes[event.Revision][event.Key] = &event.Value
		}
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	for revision, change := range changes {
		w.reached[endpoint] = max(w.reached[endpoint], revision)
		if w.changes[revision] == nil {
			w.changes[revision] = change
		}
	}
	for w.changes[w.whole+1] != nil {
		w.whole++
	}
}

// follow watches all keys through one node, until the context ends.
func (w *Witness) follow(ctx context.Context, endpoint string, node *client.RecordingClient) {
	const withPrefix, withProgress, withPrevious = true, true, true
	var asking sync.WaitGroup
	defer asking.Wait()
	asking.Go(func() {
		for pause(ctx, progressInterval) {
			// A node that is down fails this, and the watch goes on when it is back.
			_ = node.RequestProgress(ctx)
		}
	})
	next := int64(2)
	for goesOn := true; goesOn; goesOn = pause(ctx, pauseAfterFailure) {
		for response := range node.Watch(ctx, "", next, withPrefix, withProgress, withPrevious) {
			w.note(endpoint, client.ToWatchResponse(response, time.Time{}).Events)
			next = max(next, w.reachedAt(endpoint)+1, response.CompactRevision)
		}
	}
}

// pause returns false if the context ends first.
func pause(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}
