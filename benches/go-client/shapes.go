package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	rangeKeys        = 1_000
	watchStreams     = 10
	watchesPerStream = 100
	leaseSeconds     = 3_600
)

func mixedTransactions(pid int, clients []*clientv3.Client, value string) cost {
	return measure(pid, clients, operation{"txn-mixed", *callers, func(ctx context.Context, client *clientv3.Client) error {
		name := key(rand.IntN(*keys))
		step := clientv3.OpGet(name)
		if rand.IntN(2) == 0 {
			step = clientv3.OpPut(name, value)
		}
		_, err := client.Txn(ctx).Then(step).Commit()
		return err
	}})
}

func ranges(pid int, clients []*clientv3.Client) cost {
	return measure(pid, clients, operation{"range", len(clients), func(ctx context.Context, client *clientv3.Client) error {
		first := rand.IntN(*keys - rangeKeys + 1)
		response, err := client.Get(ctx, key(first), clientv3.WithRange(key(first+rangeKeys)))
		if err == nil && len(response.Kvs) != rangeKeys {
			return fmt.Errorf("%d keys", len(response.Kvs))
		}
		return err
	}})
}

// watches returns the CPU time for one event, and the time from a put until all watches have its event.
func watches(pid int, clients []*clientv3.Client, value string) cost {
	var all []clientv3.WatchChan
	for stream := range watchStreams {
		watcher := clientv3.NewWatcher(clients[stream%len(clients)])
		defer watcher.Close()
		for range watchesPerStream {
			watch := watcher.Watch(context.Background(), "watched", clientv3.WithCreatedNotify())
			if response := <-watch; !response.Created {
				log.Fatalf("a watch was not created: %v", response.Err())
			}
			all = append(all, watch)
		}
	}
	found := measure(pid, clients, operation{"watch", 1, func(ctx context.Context, client *clientv3.Client) error {
		put, err := client.Put(ctx, "watched", value)
		if err != nil {
			return err
		}
		for _, watch := range all {
			if events := (<-watch).Events; len(events) != 1 || events[0].Kv.ModRevision != put.Header.Revision {
				return fmt.Errorf("events %v for revision %d", events, put.Header.Revision)
			}
		}
		return nil
	}})
	found.cpu /= time.Duration(len(all))
	return found
}

func keepAlives(pid int, clients []*clientv3.Client) cost {
	var leases []clientv3.LeaseID
	for range *callers {
		lease, err := clients[0].Grant(context.Background(), leaseSeconds)
		check(err)
		leases = append(leases, lease.ID)
	}
	var next atomic.Int64
	return measure(pid, clients, operation{"keep-alive", *callers, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.KeepAliveOnce(ctx, leases[int(next.Add(1))%len(leases)])
		return err
	}})
}
