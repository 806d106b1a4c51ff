package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"
)

// traffics has the kinds of traffic that etcd uses on itself, except one that gives a check nothing to see.
var traffics = map[string]traffic.Traffic{
	"put":                      traffic.EtcdPut,
	"put-delete-lease":         traffic.EtcdPutDeleteLease,
	"kubernetes":               traffic.Kubernetes,
	"kubernetes-create-delete": traffic.KubernetesCreateDelete,
}

const (
	// The longest wait for a cluster that has no fault, or whose faults have just ended.
	patience = 60 * time.Second
	// How long calls without a deadline get after the end of the traffic.
	endGrace = 5 * time.Second
	// Each compaction keeps up to this many revisions. etcd's watches begin up to 100 revisions back.
	keptRevisionsMax = 150
)

// Stuck is the error of a cluster that makes no progress, although it has no fault.
type Stuck string

func (s Stuck) Error() string { return string(s) }

// record sends the traffic to an empty cluster. It returns the histories, and what each revision did.
func record(endpoints []string, kind traffic.Traffic, duration time.Duration, perSecond int) ([]report.ClientReport, map[int64]Change, error) {
	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	defer clients.Close()
	own, err := clients.NewClient(endpoints)
	if err != nil {
		return nil, nil, err
	}
	// The validators need this read as proof that the cluster began empty.
	if err := repeat(func(ctx context.Context) error { _, err := own.Get(ctx, "key"); return err }); err != nil {
		return nil, nil, err
	}

	witness := newWitness()
	var watching sync.WaitGroup
	watchCtx, stopWatching := context.WithCancel(context.Background())
	defer stopWatching()
	for _, endpoint := range endpoints {
		node, err := clients.NewClient([]string{endpoint})
		if err != nil {
			return nil, nil, err
		}
		watching.Go(func() { witness.follow(watchCtx, endpoint, node) })
	}

	var sending sync.WaitGroup
	ctx, cancel := context.WithTimeout(context.Background(), duration+endGrace)
	defer cancel()
	period, cancelPeriod := context.WithTimeout(ctx, duration)
	defer cancelPeriod()
	if err := startTraffic(ctx, &sending, endpoints, clients, kind, perSecond, period.Done()); err != nil {
		return nil, nil, err
	}
	for pause(period, traffic.CompactionDefault.Period) {
		// etcd's own loop compacts up to the newest revision, which could hide a write from the witness.
		revision := witness.wholeUpTo() - rand.Int64N(keptRevisionsMax)
		if revision > 1 {
			// The history has the error.
			_, _ = own.Compact(ctx, revision)
		}
	}
	sending.Wait()

	last, err := writeLast(own, clients.IdentityProvider())
	if err != nil {
		return nil, nil, err
	}
	if endpoint, isSilent := witness.silentOne(endpoints, last, serves, patience); isSilent {
		why := fmt.Sprintf("the watch on %s has stopped at revision %d of %d", endpoint, witness.reachedAt(endpoint), last)
		return nil, nil, Stuck(why)
	}
	stopWatching()
	watching.Wait()
	return clients.Reports(), witness.changes, nil
}

func startTraffic(ctx context.Context, sending *sync.WaitGroup, endpoints []string, clients *client.ClientSet, kind traffic.Traffic, perSecond int, finish <-chan struct{}) error {
	limiter := rate.NewLimiter(rate.Limit(perSecond), perSecond)
	keys, storage := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	profile := traffic.KeyValueHigh
	return errors.Join(
		traffic.SimulateKeyValueTraffic(ctx, sending, &profile, endpoints, clients, kind, traffic.RunTrafficLoopParam{
			QPSLimiter:                         limiter,
			IDs:                                clients.IdentityProvider(),
			LeaseIDStorage:                     identity.NewLeaseIDStorage(),
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
			KeyStore:                           keys,
			Storage:                            storage,
			Finish:                             finish,
		}),
		traffic.SimulateWatchTraffic(ctx, sending, &traffic.WatchDefault, endpoints, clients, kind, traffic.RunWatchLoopParam{
			Config:     traffic.WatchDefault,
			QPSLimiter: limiter,
			KeyStore:   keys,
			Storage:    storage,
			Finish:     finish,
			Logger:     zap.NewNop(),
		}),
	)
}

// writeLast makes an answered write after all others, as the validators need, and returns its revision.
func writeLast(own *client.RecordingClient, ids identity.Provider) (revision int64, err error) {
	err = repeat(func(ctx context.Context) error {
		response, err := own.Put(ctx, "end", fmt.Sprint(ids.NewRequestID()))
		if err == nil {
			revision = response.Header.Revision
		}
		return err
	})
	return revision, err
}

// serves says whether an endpoint answers a linearizable read. That read stays out of the histories.
func serves(endpoint string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	node, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return false
	}
	defer node.Close()
	_, err = node.Get(ctx, "end")
	return err == nil
}

// repeat makes a call until it succeeds.
func repeat(call func(context.Context) error) error {
	for deadline := time.Now().Add(patience); ; time.Sleep(pauseAfterFailure) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		err := call(ctx)
		cancel()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return Stuck(fmt.Sprintf("the cluster has not served within %s: %s", patience, err))
		}
	}
}
