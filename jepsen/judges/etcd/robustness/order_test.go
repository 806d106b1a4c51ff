package main

import (
	"errors"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

func header(revision int64) *etcdserverpb.ResponseHeader {
	return &etcdserverpb.ResponseHeader{Revision: revision}
}

func put(value string) Change {
	hashed := model.ToValueOrHash(value)
	return Change{"k": &hashed}
}

// history has two puts without an answer, and then one that is answered with revision 3.
func history() []report.ClientReport {
	calls := model.NewAppendableHistory(identity.NewIDProvider())
	calls.AppendRange("k", "", 0, 0, false, 1, 2, &clientv3.GetResponse{Header: header(1)}, nil)
	for at, value := range []string{"lost", "applied"} {
		calls.AppendPut("k", value, time.Duration(3+2*at), time.Duration(4+2*at), nil, errors.New("timeout"))
	}
	calls.AppendPut("k", "answered", 7, 8, &clientv3.PutResponse{Header: header(3)}, nil)
	return []report.ClientReport{{KeyValue: calls.Operations()}}
}

func TestAnAnswerDecidesAndAWatchNamesOnlyTheUnansweredWrite(t *testing.T) {
	order, err := committedOrder(history(), map[int64]Change{2: put("applied"), 3: put("lost")})
	if err != nil || len(order.Requests) != 2 {
		t.Fatal(order, err)
	}
	for at, value := range []string{"applied", "answered"} {
		if found := order.Requests[at].Txn.OperationsOnSuccess[0].Put.Value.Value; found != value {
			t.Errorf("revision %d has %q", at+2, found)
		}
	}
}

func TestARevisionThatNobodyWroteIsInvalid(t *testing.T) {
	for _, watched := range []map[int64]Change{{}, {2: put("forged")}, {2: put("applied"), 4: put("applied")}} {
		if outcome := check(history(), watched, validate.Config{}); outcome.Verdict != Invalid {
			t.Error(watched, outcome)
		}
	}
}

func TestACheckThatHasSeenNothingOrHasNotRunDoesNotPass(t *testing.T) {
	outcome := check(history(), map[int64]Change{2: put("applied")}, validate.Config{})
	if outcome.Verdict != Unknown || outcome.Check != checkWatch {
		t.Error(outcome)
	}
	passed := validate.Result{Status: validate.Success}
	skipped := validate.RobustnessResult{Assumptions: passed, Linearization: validate.LinearizationResult{Result: passed}}
	if outcome := conclude(skipped, Counts{1, 1, 1, 1}); outcome.Verdict != Unknown {
		t.Error(outcome)
	}
}
