package failover

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// keyCount is small, so that writers conflict.
const keyCount = 12

// load is a group of workers. A failed call fails the test.
type load struct {
	t       *testing.T
	workers sync.WaitGroup
	stopped atomic.Bool
	// rounds counts the completed calls of each worker.
	rounds []*atomic.Int64
	mutex  sync.Mutex
	// failures counts the failed calls by worker name and error text.
	failures map[string]int
	history  []operation
}

func newLoad(t *testing.T) *load {
	l := &load{t: t, failures: map[string]int{}}
	t.Cleanup(l.stop)
	return l
}

// repeat starts a worker that makes at most one call per interval.
func (l *load) repeat(name string, interval time.Duration, call func(context.Context) error) {
	rounds := new(atomic.Int64)
	l.rounds = append(l.rounds, rounds)
	l.workers.Go(func() {
		// Spreads the workers over the interval.
		time.Sleep(rand.N(interval))
		for pace := time.Tick(interval); !l.stopped.Load(); <-pace {
			ctx, cancel := context.WithTimeout(l.t.Context(), callTimeout)
			if err := call(ctx); err != nil {
				l.mutex.Lock()
				l.failures[name+": "+err.Error()]++
				l.mutex.Unlock()
			}
			cancel()
			rounds.Add(1)
		}
	})
}

// awaitProgress waits until each worker has completed two more calls, of which the second began after this call.
func (l *load) awaitProgress() {
	var before []int64
	for _, rounds := range l.rounds {
		before = append(before, rounds.Load())
	}
	member.Await(l.t, func() error {
		for worker, rounds := range l.rounds {
			if rounds.Load() < before[worker]+2 {
				return fmt.Errorf("worker %d makes no progress", worker)
			}
		}
		return nil
	})
}

// stop waits for the calls in flight, and reports the failed calls.
func (l *load) stop() {
	if l.stopped.Swap(true) {
		return
	}
	l.workers.Wait()
	for text, count := range l.failures {
		l.t.Errorf("%d calls failed: %s", count, text)
	}
}

// operation is a successful call on one key.
type operation struct {
	kind, key    string
	begun, ended time.Time
	revision     int64
	// found is the key's state that the call read or replaced; nil if there was none.
	found *mvccpb.KeyValue
	// written is the new value; empty if the call did not write.
	written string
}

func (l *load) record(o operation, found ...*mvccpb.KeyValue) operation {
	if o.ended = time.Now(); len(found) > 0 {
		o.found = found[0]
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.history = append(l.history, o)
	return o
}

func randomKey() string { return fmt.Sprint(rand.N(keyCount)) }

func (l *load) get(ctx context.Context, client *clientv3.Client, key string) error {
	begun := time.Now()
	response, err := client.Get(ctx, key)
	if err == nil {
		l.record(operation{kind: "get", key: key, begun: begun, revision: response.Header.Revision}, response.Kvs...)
	}
	return err
}

func (l *load) startGets(client *clientv3.Client, interval time.Duration) {
	l.repeat("get", interval, func(ctx context.Context) error { return l.get(ctx, client, randomKey()) })
}

func (l *load) startPuts(client *clientv3.Client, interval time.Duration) {
	l.repeat("put", interval, func(ctx context.Context) error {
		o := operation{kind: "put", key: randomKey(), begun: time.Now(), written: fmt.Sprint(rand.Uint64())}
		response, err := client.Put(ctx, o.key, o.written, clientv3.WithPrevKV())
		if err == nil {
			o.revision = response.Header.Revision
			l.record(o, response.PrevKv)
		}
		return err
	})
}

// startSwaps starts a worker that writes a key if its version is still the last that the worker saw.
func (l *load) startSwaps(client *clientv3.Client, interval time.Duration) {
	key, version := randomKey(), int64(0)
	l.repeat("swap", interval, func(ctx context.Context) error {
		o := operation{kind: "swap", key: key, begun: time.Now(), written: fmt.Sprint(rand.Uint64())}
		response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version(key), "=", version)).
			Then(clientv3.OpGet(key), clientv3.OpPut(key, o.written)).Else(clientv3.OpGet(key)).Commit()
		if err != nil {
			return err
		}
		if o.revision = response.Header.Revision; !response.Succeeded {
			o.kind, o.written = "conflict", ""
		}
		found := l.record(o, response.Responses[0].GetResponseRange().Kvs...).found.GetVersion()
		if response.Succeeded != (found == version) {
			return fmt.Errorf("comparing version %d with %d gave %v", found, version, response.Succeeded)
		}
		if version = found; response.Succeeded {
			version++
		}
		return nil
	})
}

// verify stops the load and replays its history in the order of revisions. That order must explain every response, and
// agree with real time. A write that was lost or applied twice shows as a version mismatch.
func (l *load) verify(c cluster) {
	l.stop()
	for _, client := range c.clients {
		for key := range keyCount {
			check(l.t, l.get(c.callContext(), client, fmt.Sprint(key)))
		}
	}
	// A write precedes the reads of its revision.
	slices.SortFunc(l.history, func(a, b operation) int {
		return cmp.Or(cmp.Compare(a.revision, b.revision), cmp.Compare(b.written, a.written), a.begun.Compare(b.begun))
	})
	state, counts := map[string]*mvccpb.KeyValue{}, map[string]int{}
	var lastBegun operation
	var longest time.Duration
	for _, o := range l.history {
		if o.ended.Before(lastBegun.begun) {
			l.t.Fatalf("%s at revision %d began after %s at revision %d ended", lastBegun.kind, lastBegun.revision, o.kind, o.revision)
		}
		if o.begun.After(lastBegun.begun) {
			lastBegun = o
		}
		want := state[o.key]
		if o.found.GetVersion() != want.GetVersion() || o.found.GetModRevision() != want.GetModRevision() ||
			!slices.Equal(o.found.GetValue(), want.GetValue()) {
			l.t.Fatalf("%s at revision %d found {%v}, but the acknowledged writes give {%v}", o.kind, o.revision, o.found, want)
		}
		if o.written != "" {
			state[o.key] = &mvccpb.KeyValue{Version: want.GetVersion() + 1, ModRevision: o.revision, Value: []byte(o.written)}
		}
		counts[o.kind]++
		longest = max(longest, o.ended.Sub(o.begun))
	}
	l.t.Logf("linearizable history: %v, longest call %v", counts, longest.Round(time.Millisecond))
}
