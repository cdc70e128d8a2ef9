package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	valueBytes       = 256
	largeValueBytes  = 1_024
	pageKeys         = 500
	fillKeys         = 100
	rangeKeys        = 1_000
	watchStreams     = 10
	watchesPerStream = 100
	leaseSeconds     = 3_600
	perSecondMax     = 1_000_000
)

// randomValue returns fresh random bytes, which a server can neither compress nor store as a difference.
func randomValue(size int) string {
	value := make([]byte, 0, size+8)
	for len(value) < size {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return string(value[:size])
}

// everyday has the default shapes of a cluster. The light loads come first, so that they inherit no background work.
var everyday = []load{
	{name: "paced", clients: 1, perSecond: 200, call: put(largeValueBytes)},
	{name: "put1", clients: 1, callers: 1, call: put(valueBytes)},
	{name: "get1", clients: 1, callers: 1, call: get(1)},
	{name: "get200", clients: 20, callers: 200, call: get(1)},
	{name: "put8", clients: 8, callers: 8, call: put(largeValueBytes)},
	{name: "put200", clients: 20, callers: 200, call: put(valueBytes)},
}

// shape prepares and measures one or more loads.
type shape func(*cluster)

// selectShapes returns the shapes of -shapes, in the order given.
func selectShapes() []shape {
	known := map[string]shape{
		"put":        func(c *cluster) { c.measure(load{name: "put", callers: *callers, call: put(valueBytes)}) },
		"get":        func(c *cluster) { c.measure(load{name: "get", callers: *callers, call: get(*keys)}) },
		"put-4k":     func(c *cluster) { c.measure(load{name: "put-4k", callers: *callers, call: put(watchedValueBytes)}) },
		"txn-mixed":  mixedTransactions,
		"range":      ranges,
		"watch":      watches,
		"keep-alive": keepAlives,
		"lists":      lists,
		"watched":    load{name: "watched", callers: *callers, call: put(watchedValueBytes)}.watched,

		"get-beside-puts": getsBesidePuts,
	}
	for _, role := range []string{leader, follower} {
		for name, call := range map[string]operation{role + "-put": put(largeValueBytes), role + "-get": get(1)} {
			known[name] = func(c *cluster) { c.measure(load{name: name, role: role, perSecond: 200, call: call}) }
		}
	}
	var names []string
	for _, load := range everyday {
		known[load.name] = func(c *cluster) { c.measure(load) }
		names = append(names, load.name)
		known["leader-"+load.name] = load.atLeader
		known["lease-"+load.name] = load.withLeaseReads
	}
	if *shapeNames != "" {
		names = strings.Split(*shapeNames, ",")
	} else if *members == 1 {
		names = []string{"put", "get", "txn-mixed", "range", "watch", "keep-alive", "lists"}
	}
	var selected []shape
	for index, name := range names {
		if paced := parsePaced(name); paced != nil {
			known[name] = paced
		}
		if known[name] == nil || slices.Contains(names[:index], name) {
			fatalf("unknown or repeated shape %q; choose put@RATE, get@RATE, watched@RATE or one of %v", name, slices.Sorted(maps.Keys(known)))
		}
		if strings.HasPrefix(name, "lease-") && (*etcd != "" || *secure) {
			fatalf("%s works only without -etcd and -tls", name)
		}
		selected = append(selected, known[name])
	}
	return selected
}

// parsePaced returns the shape of a name such as put@3000, or nil.
func parsePaced(name string) shape {
	kind, rate, _ := strings.Cut(name, "@")
	call := map[string]operation{"put": put(valueBytes), "get": get(1), "watched": put(watchedValueBytes)}[kind]
	perSecond, err := strconv.Atoi(rate)
	if call == nil || err != nil || perSecond < 1 || perSecond > perSecondMax {
		return nil
	}
	paced := load{name: name, clients: 1, perSecond: perSecond, call: call}
	if kind == "watched" {
		return paced.watched
	}
	return func(c *cluster) { c.measure(paced) }
}

// atLeader measures a load with all callers on one connection to the leader.
func (l load) atLeader(c *cluster) {
	l.name, l.role = "leader-"+l.name, leader
	c.measure(l)
}

// withLeaseReads measures a load in kontiki's read mode "lease".
func (l load) withLeaseReads(c *cluster) {
	setMode := func(mode string) {
		output, err := exec.Command(*kontiki, "read-mode", mode, "--endpoints", c.clients[0].Endpoints()[0]).CombinedOutput()
		if err != nil {
			fatalf("%s: cannot set the read mode (%v): %s", c.side.name, err, output)
		}
	}
	setMode("lease")
	l.name = "lease-" + l.name
	c.measure(l)
	setMode("index")
}

// put writes a value of a size to a random key.
func put(size int) operation {
	return func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Put(ctx, key(rand.IntN(*keys)), randomValue(size))
		return err
	}
}

// get reads a random key with a number below count. The read is linearizable.
func get(count int) operation {
	return func(ctx context.Context, client *clientv3.Client) error {
		response, err := client.Get(ctx, key(rand.IntN(count)))
		if err == nil && len(response.Kvs) != 1 {
			return fmt.Errorf("%d keys", len(response.Kvs))
		}
		return err
	}
}

// getsBesidePuts measures the gets. The two rates differ, so that gets meet every phase of a put.
func getsBesidePuts(c *cluster) {
	var wait sync.WaitGroup
	wait.Go(func() {
		paced := everyday[0]
		paced.openLoop(max(*warmUp, 0)+*duration, func(int) { check(paced.call(context.Background(), c.clients[1])) })
	})
	c.measure(load{name: "get-beside-puts", clients: 1, perSecond: 193, call: get(1)})
	wait.Wait()
}

func mixedTransactions(c *cluster) {
	c.measure(load{name: "txn-mixed", callers: *callers, call: func(ctx context.Context, client *clientv3.Client) error {
		name := key(rand.IntN(*keys))
		step := clientv3.OpGet(name)
		if rand.IntN(2) == 0 {
			step = clientv3.OpPut(name, randomValue(valueBytes))
		}
		_, err := client.Txn(ctx).Then(step).Commit()
		return err
	}})
}

func ranges(c *cluster) {
	c.measure(load{name: "range", callers: *connections, call: func(ctx context.Context, client *clientv3.Client) error {
		first := rand.IntN(*keys - rangeKeys + 1)
		response, err := client.Get(ctx, key(first), clientv3.WithRange(key(first+rangeKeys)))
		if err == nil && len(response.Kvs) != rangeKeys {
			return fmt.Errorf("%d keys", len(response.Kvs))
		}
		return err
	}})
}

// watches measures the CPU time for one event, and the time from a put until all watches have its event.
func watches(c *cluster) {
	var all []clientv3.WatchChan
	for stream := range watchStreams {
		watcher := clientv3.NewWatcher(c.clients[stream%*connections])
		defer watcher.Close()
		for range watchesPerStream {
			watch := watcher.Watch(context.Background(), "watched", clientv3.WithCreatedNotify())
			if response := <-watch; !response.Created {
				fatalf("a watch was not created: %v", response.Err())
			}
			all = append(all, watch)
		}
	}
	c.measure(load{name: "watch", callers: 1, events: len(all), call: func(ctx context.Context, client *clientv3.Client) error {
		put, err := client.Put(ctx, "watched", randomValue(valueBytes))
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
}

func keepAlives(c *cluster) {
	var leases []clientv3.LeaseID
	for range *callers {
		lease, err := c.clients[0].Grant(context.Background(), leaseSeconds)
		check(err)
		leases = append(leases, lease.ID)
	}
	var next atomic.Int64
	c.measure(load{name: "keep-alive", callers: *callers, call: func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.KeepAliveOnce(ctx, leases[int(next.Add(1))%len(leases)])
		return err
	}})
}

func key(number int) string {
	return fmt.Sprintf("key/%08d", number)
}

// fill puts values of a size to the keys with numbers below a count.
func fill(clients []*clientv3.Client, count int, name func(int) string, size int) {
	ctx := context.Background()
	var next atomic.Int64
	var wait sync.WaitGroup
	for caller := range 2 * len(clients) {
		wait.Go(func() {
			for {
				first := int(next.Add(fillKeys)) - fillKeys
				if first >= count {
					return
				}
				var puts []clientv3.Op
				for number := first; number < min(first+fillKeys, count); number++ {
					puts = append(puts, clientv3.OpPut(name(number), randomValue(size)))
				}
				_, err := clients[caller%len(clients)].Txn(ctx).Then(puts...).Commit()
				check(err)
			}
		})
	}
	wait.Wait()
}

func lists(c *cluster) {
	if *listed == 0 {
		return
	}
	clients := c.clients[:*connections]
	ctx := context.Background()
	const size = 32
	fill(clients, *listed, func(number int) string { return fmt.Sprintf("list/%08d", number) }, size)
	end := clientv3.GetPrefixRangeEnd("list/")
	page := func(from string, revision int64) operation {
		return func(ctx context.Context, client *clientv3.Client) error {
			response, err := client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
			if err != nil {
				return err
			}
			if len(response.Kvs) != pageKeys || !response.More || int(response.Count) < *listed-pageKeys {
				return fmt.Errorf("a page of %d keys, %d in all", len(response.Kvs), response.Count)
			}
			return nil
		}
	}
	first := page("list/", 0)
	c.measure(load{name: "first page", callers: 4, call: first})

	response, err := clients[0].Get(ctx, "list/", clientv3.WithRange(end), clientv3.WithLimit(pageKeys))
	check(err)
	behind := string(response.Kvs[len(response.Kvs)-1].Key) + "\x00"
	writing, stop := context.WithCancel(ctx)
	var wait sync.WaitGroup
	wait.Go(func() {
		ticks := time.NewTicker(time.Millisecond)
		defer ticks.Stop()
		for number := 0; writing.Err() == nil; number++ {
			<-ticks.C
			// New keys and changed ones among those that are listed.
			_, err := clients[0].Put(ctx, fmt.Sprintf("list/%08d/%d", rand.IntN(*listed), number%2), randomValue(size))
			check(err)
		}
	})
	c.measure(load{name: "next page", callers: 4, call: page(behind, response.Header.Revision)})
	stop()
	wait.Wait()
}
