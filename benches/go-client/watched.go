package main

import (
	"context"
	"log"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	watchedValueBytes = 4_096
	compactInterval   = 5 * time.Second
)

// watched measures a load of puts beside watches of all keys and regular compactions. It fails unless each watch gets every event.
func (l load) watched(c *cluster) {
	fill(c.clients[:1], *keys, key, watchedValueBytes)
	ctx, stop := context.WithCancel(context.Background())
	var background sync.WaitGroup
	first, endpoints := c.revision(), c.clients[0].Endpoints()
	seen := make([]atomic.Int64, *watchers)
	for number := range seen {
		seen[number].Store(first)
		background.Go(func() { c.watchAll(ctx, endpoints[number%len(endpoints)], &seen[number]) })
	}
	background.Go(func() { c.compactRegularly(ctx, first, seen) })
	c.measure(l)
	last, deadline := c.revision(), time.Now().Add(stallTimeout)
	for number := range seen {
		for ; seen[number].Load() < last; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				fatalf("%s: a watch has stalled at revision %d of %d", c.side.name, seen[number].Load(), last)
			}
		}
	}
	stop()
	background.Wait()
}

// watchAll receives one event for each revision after seen, and advances seen.
func (c *cluster) watchAll(ctx context.Context, endpoint string, seen *atomic.Int64) {
	client := connect(endpoint)
	defer client.Close()
	var err error
	for response := range client.Watch(ctx, "key/", clientv3.WithPrefix(), clientv3.WithRev(seen.Load()+1)) {
		err = response.Err()
		for _, event := range response.Events {
			if expected := seen.Add(1); event.Kv.ModRevision != expected {
				fatalf("%s: a watch received revision %d instead of %d", c.side.name, event.Kv.ModRevision, expected)
			}
		}
	}
	if ctx.Err() == nil {
		fatalf("%s: a watch ended at revision %d: %v", c.side.name, seen.Load(), err)
	}
}

// compactRegularly keeps the history of the last interval, and all that a watch has not seen.
func (c *cluster) compactRegularly(ctx context.Context, previous int64, seen []atomic.Int64) {
	var compacted int64
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(compactInterval):
		}
		for number := range seen {
			if revision := seen[number].Load(); revision < previous {
				log.Printf("%s: a watch is more than %v behind; the CPU time may lack some of its events", c.side.name, compactInterval)
				previous = revision
			}
		}
		if previous > compacted {
			_, err := c.clients[0].Compact(context.Background(), previous)
			check(err)
		}
		compacted, previous = previous, c.revision()
	}
}

func (c *cluster) revision() int64 {
	response, err := c.clients[0].Get(context.Background(), key(0), clientv3.WithCountOnly())
	check(err)
	return response.Header.Revision
}
