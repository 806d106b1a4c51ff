package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// right survives each fault.
type right struct{}

// The comparison makes a repeat harmless.
func (right) place(ctx context.Context, client *clientv3.Client, key string) error {
	isNew := clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
	_, err := client.Txn(ctx).If(isNew).Then(clientv3.OpPut(key, "new")).Commit()
	return err
}

// The watch starts right after a read, so nothing lies between the two.
func (right) follow(ctx context.Context, client *clientv3.Client, pack func(string)) {
	all, err := client.Get(ctx, orders, clientv3.WithPrefix())
	if err != nil {
		return
	}
	for _, order := range all.Kvs {
		pack(string(order.Key))
	}
	for response := range client.Watch(ctx, orders, clientv3.WithPrefix(), clientv3.WithRev(all.Header.Revision+1)) {
		for _, event := range response.Events {
			pack(string(event.Kv.Key))
		}
	}
}

// The store itself checks that the bookkeeper still holds the lock.
func (right) book(ctx context.Context, client *clientv3.Client, mutex *concurrency.Mutex, entry string) bool {
	response, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(ledger, entry)).Commit()
	return err == nil && response.Succeeded
}
