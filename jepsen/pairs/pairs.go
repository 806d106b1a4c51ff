// Wrong and right uses of etcd's Go client, for .ci/pairs-check.
//
//	pairs counter|lock|watch wrong|right
//
// Each version exits with 0, so only the findings of the harness tell them apart.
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
	pause = 100 * time.Millisecond
	sales = 20
	// Each of two workers takes the lock for so many turns, and writes so many entries in each.
	turns   = 4
	entries = 10
	// A watch counts as abandoned after 10 s, so the jobs must last longer.
	jobs     = 32
	jobPause = 500 * time.Millisecond
)

var ctx = context.Background()

func main() {
	programs := map[string]func(bool){"counter": counter, "lock": lock, "watch": watch}
	programs[os.Args[1]](os.Args[2] == "right")
}

func connect() *clientv3.Client {
	endpoints := strings.Split(os.Getenv("HOLDFAST_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func retry(work func() error) {
	for err := work(); err != nil; err = work() {
		fmt.Println(err)
		time.Sleep(pause)
	}
}

// Both versions start over after an error. The right one leaves a receipt, so a sale counts once.
func counter(isRight bool) {
	client := connect()
	for sale := 1; sale <= sales; sale++ {
		receipt := fmt.Sprint("receipts/", sale)
		sell := func(stm concurrency.STM) error {
			if isRight {
				if stm.Get(receipt) != "" {
					return nil
				}
				stm.Put(receipt, "paid")
			}
			// An absent key counts as 0.
			sold, _ := strconv.Atoi(stm.Get("sold"))
			stm.Put("sold", strconv.Itoa(sold+1))
			fmt.Println("sale", sale, "counts as", sold+1)
			return nil
		}
		retry(func() error {
			_, err := concurrency.NewSTM(client, sell)
			return err
		})
		time.Sleep(pause)
	}
}

// Only the right version checks in each write that it still holds the lock.
func lock(isRight bool) {
	var workers sync.WaitGroup
	for range 2 {
		workers.Go(func() {
			client := connect()
			for range turns {
				if err := takeTurn(client, isRight); err != nil {
					fmt.Println(err)
				}
				time.Sleep(pause)
			}
		})
	}
	workers.Wait()
}

func takeTurn(client *clientv3.Client, isRight bool) error {
	session, err := concurrency.NewSession(client)
	if err != nil {
		return err
	}
	defer session.Close()
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	for entry := range entries {
		value := fmt.Sprintf("entry %d of %x", entry, session.Lease())
		if isRight {
			_, err = client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("ledger", value)).Commit()
		} else {
			_, err = client.Put(ctx, "ledger", value)
		}
		if err != nil {
			fmt.Println(err)
		}
		time.Sleep(pause)
	}
	return mutex.Unlock(ctx)
}

// The library resumes a watch, but not after a compaction. Only the right version then starts over.
func watch(isRight bool) {
	client := connect()
	go func() {
		if isRight {
			retry(func() error { return follow(client) })
		} else {
			fmt.Println(follow(client))
		}
	}()
	for job := range jobs {
		retry(func() error {
			_, err := client.Put(ctx, fmt.Sprint("jobs/", job), "new")
			return err
		})
		time.Sleep(jobPause)
	}
}

func follow(client *clientv3.Client) error {
	listed, err := client.Get(ctx, "jobs/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	fmt.Println("listed", listed.Count, "jobs")
	start := clientv3.WithRev(listed.Header.Revision + 1)
	for response := range client.Watch(ctx, "jobs/", clientv3.WithPrefix(), start) {
		for _, event := range response.Events {
			fmt.Println("saw", string(event.Kv.Key))
		}
		err = response.Err()
	}
	return fmt.Errorf("the watch has ended: %w", err)
}
