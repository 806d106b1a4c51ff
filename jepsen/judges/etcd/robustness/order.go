package main

import (
	"fmt"
	"maps"
	"slices"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// Change is what a revision did: the new value of each key that it touched, or nil for a deletion.
type Change map[string]*model.ValueOrHash

func (c Change) equals(other Change) bool {
	return maps.EqualFunc(c, other, func(one, other *model.ValueOrHash) bool {
		return one == other || (one != nil && other != nil && *one == *other)
	})
}

// Order is the committed order of the writes. It stands in for the log that etcd's own tests read from disk.
type Order struct {
	Requests []model.EtcdRequest
	// Guesses counts the revisions that both a deletion and the revocation of a lease explain.
	Guesses int
}

func requestOf(operation porcupine.Operation) model.EtcdRequest {
	return operation.Input.(model.EtcdRequest)
}

func responseOf(operation porcupine.Operation) model.MaybeEtcdResponse {
	return operation.Output.(model.MaybeEtcdResponse)
}

// committedOrder names the request that made each revision.
//
// An answer states the revision of its write, so most of the order does not rest on the watches that it will judge.
// `watched` only tells which write without an answer made a revision. If it lies, the history cannot be linearized.
func committedOrder(reports []report.ClientReport, watched map[int64]Change) (Order, error) {
	var order Order
	var all, unanswered []porcupine.Operation
	var unsureCompactions []model.EtcdRequest
	answered := map[int64][]porcupine.Operation{}
	for _, client := range reports {
		all = append(all, client.KeyValue...)
	}
	for _, operation := range all {
		request, response := requestOf(operation), responseOf(operation)
		switch {
		case request.IsRead():
		case request.Type == model.LeaseGrant:
			// A grant makes no revision, and only has to come before the first use of its lease.
			order.Requests = append(order.Requests, request)
		case request.Type == model.Compact:
			if response.Error != "" {
				unsureCompactions = append(unsureCompactions, request)
			}
		case response.Error != "":
			unanswered = append(unanswered, operation)
		default:
			answered[response.Revision] = append(answered[response.Revision], operation)
		}
	}

	state := emptyState(model.ModelKeys(all))
	for _, grant := range order.Requests {
		state, _ = state.Step(grant)
	}
	last := report.OperationsMaxRevision(reports)
	for revision := range watched {
		last = max(last, revision)
	}
	for revision := state.Revision + 1; revision <= last; revision++ {
		authors := authorsOf(state, answered[revision], unanswered, watched[revision])
		if len(authors) == 0 {
			return order, fmt.Errorf("no request explains revision %d", revision)
		}
		author := authors[0]
		isOfOtherType := func(other porcupine.Operation) bool { return requestOf(other).Type != requestOf(author).Type }
		if slices.ContainsFunc(authors, isOfOtherType) {
			order.Guesses++
		}
		// A write takes effect once. No two operations of a client begin at the same time.
		unanswered = slices.DeleteFunc(unanswered, func(it porcupine.Operation) bool {
			return it.ClientId == author.ClientId && it.Call == author.Call
		})
		state, _ = state.Step(requestOf(author))
		order.Requests = append(order.Requests, requestOf(author))
	}
	// The validators drop a failed compaction that the order lacks. At its end, one may have happened at any time.
	order.Requests = append(order.Requests, unsureCompactions...)
	return order, nil
}

// authorsOf returns the writes that can have made the revision after `state`. `watched` is nil if no watch has seen it.
func authorsOf(state model.EtcdState, answered, unanswered []porcupine.Operation, watched Change) []porcupine.Operation {
	var authors []porcupine.Operation
	for _, operation := range answered {
		request := requestOf(operation)
		after, response := state.Step(request)
		if after.Revision == state.Revision || !model.Match(response, responseOf(operation)) {
			continue
		}
		if request.Type == model.Txn {
			return []porcupine.Operation{operation}
		}
		// The answer to a revocation does not say whether it has deleted a key.
		if watched == nil || watched.equals(changeBetween(state, after)) {
			authors = append(authors, operation)
		}
	}
	for _, operation := range unanswered {
		if after, _ := state.Step(requestOf(operation)); watched != nil && watched.equals(changeBetween(state, after)) {
			authors = append(authors, operation)
		}
	}
	return authors
}

func emptyState(keys []string) model.EtcdState {
	return model.DeterministicModel(keys).Init().(model.EtcdState)
}

func changeBetween(before, after model.EtcdState) Change {
	change := Change{}
	for at, value := range after.KeyValues {
		switch {
		case value == before.KeyValues[at]:
		case value == nil:
			change[after.Keys[at]] = nil
		default:
			change[after.Keys[at]] = &value.Value
		}
	}
	return change
}
