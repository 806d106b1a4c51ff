package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// wrong makes three common mistakes.
type wrong struct{}

// A put that has failed may have been applied. So its repeat can place the order again.
func (wrong) place(ctx context.Context, client *clientv3.Client, key string) error {
	_, err := client.Put(ctx, key, "new")
	return err
}

// A new watch starts now. So it misses the orders since the end of the last one.
func (wrong) follow(ctx context.Context, client *clientv3.Client, pack func(string)) {
	for response := range client.Watch(ctx, orders, clientv3.WithPrefix()) {
		for _, event := range response.Events {
			pack(string(event.Kv.Key))
		}
	}
}

// The lease can end at any moment. So the other bookkeeper may hold the lock by now.
func (wrong) book(ctx context.Context, client *clientv3.Client, _ *concurrency.Mutex, entry string) bool {
	_, _ = client.Put(ctx, ledger, entry)
	return ctx.Err() == nil
}
