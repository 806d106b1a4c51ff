// Shop is a small application on etcd's Go client, in a wrong and a right version. Both work while nothing fails.
//
//	shop wrong|right SECONDS
//
// A clerk places orders, and a packer follows them. Two bookkeepers take turns at the ledger, under a lock.
// At the end the shop checks its orders, and exits with 1 if one was placed twice or never packed.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	orders = "shop/orders/"
	ledger = "shop/ledger"
	lock   = "shop/lock"

	pause       = 50 * time.Millisecond
	callTimeout = 2 * time.Second
	// The packer gets this long to catch up before the check.
	packTimeout = 20 * time.Second
)

// version has the three steps in which the two versions differ.
type version interface {
	// place tries once to store an order. After an error, the clerk calls it again.
	place(ctx context.Context, client *clientv3.Client, key string) error
	// follow calls pack for each order, until its watch fails. Then the packer calls it again.
	follow(ctx context.Context, client *clientv3.Client, pack func(key string))
	// book writes an entry under the lock, and returns whether the bookkeeper may go on.
	book(ctx context.Context, client *clientv3.Client, mutex *concurrency.Mutex, entry string) bool
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 {
		log.Fatal("usage: shop wrong|right SECONDS")
	}
	shop := map[string]version{"wrong": wrong{}, "right": right{}}[os.Args[1]]
	seconds, err := strconv.Atoi(os.Args[2])
	if shop == nil || err != nil {
		log.Fatal("usage: shop wrong|right SECONDS")
	}
	open, closeShop := context.WithTimeout(context.Background(), time.Duration(seconds)*time.Second)
	defer closeShop()

	var packed sync.Map
	go packer(shop, &packed)
	go bookkeeper(open, shop, "Ann")
	go bookkeeper(open, shop, "Bob")
	// The packer's watch must exist before the first order.
	time.Sleep(time.Second)
	clerk(open, shop)
	check(&packed)
}

func connect() *clientv3.Client {
	endpoints := strings.Split(os.Getenv("HOLDFAST_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// repeat calls try, each time with a timeout, until it succeeds.
func repeat(try func(context.Context) error) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		}
		time.Sleep(pause)
	}
}

func clerk(open context.Context, shop version) {
	client := connect()
	for number := 1; open.Err() == nil; number++ {
		key := fmt.Sprintf("%s%05d", orders, number)
		repeat(func(ctx context.Context) error { return shop.place(ctx, client, key) })
		time.Sleep(pause)
	}
}

func packer(shop version, packed *sync.Map) {
	client := connect()
	for {
		ctx, cancel := context.WithCancel(context.Background())
		shop.follow(ctx, client, func(key string) { packed.Store(key, true) })
		cancel()
		log.Print("the packer's watch has ended")
		time.Sleep(pause)
	}
}

func bookkeeper(open context.Context, shop version, name string) {
	client := connect()
	for turn := 1; open.Err() == nil; turn++ {
		if err := takeTurn(open, client, shop, fmt.Sprintf("%s, turn %d", name, turn)); err != nil && open.Err() == nil {
			log.Printf("%s has not got the lock: %v", name, err)
			time.Sleep(pause)
		}
	}
}

func takeTurn(open context.Context, client *clientv3.Client, shop version, turn string) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	// Closing the session also releases the lock.
	defer session.Close()
	mutex := concurrency.NewMutex(session, lock)
	if err := mutex.Lock(open); err != nil {
		return err
	}
	for line := 1; line <= 20 && shop.book(open, client, mutex, fmt.Sprintf("%s, line %d", turn, line)); line++ {
		time.Sleep(pause)
	}
	return nil
}

func check(packed *sync.Map) {
	client := connect()
	var all *clientv3.GetResponse
	repeat(func(ctx context.Context) (err error) {
		all, err = client.Get(ctx, orders, clientv3.WithPrefix())
		return err
	})
	isPacked := func(key []byte) bool {
		_, found := packed.Load(string(key))
		return found
	}
	deadline := time.Now().Add(packTimeout)
	for len(all.Kvs) > 0 && !isPacked(all.Kvs[len(all.Kvs)-1].Key) && time.Now().Before(deadline) {
		time.Sleep(pause)
	}
	repeated, missed := 0, 0
	for _, order := range all.Kvs {
		if order.Version > 1 {
			repeated++
		}
		if !isPacked(order.Key) {
			missed++
		}
	}
	log.Printf("%d orders, %d placed more than once, %d never packed", len(all.Kvs), repeated, missed)
	if repeated+missed > 0 {
		os.Exit(1)
	}
}
