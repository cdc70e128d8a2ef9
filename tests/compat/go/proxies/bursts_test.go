//go:build proxies

package proxies

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

const mb = 1_000_000

// Goal: behind a proxy, bursts that exceed the memory of a connection succeed, and sessions outlive them.
func TestBursts(t *testing.T) {
	scenarios := []struct {
		name              string
		run               func(*load)
		hasLargeResponses bool
	}{
		{"puts", (*load).putLarge, false},
		{"mixed", (*load).putMixed, false},
		{"clients", (*load).putFromManyClients, false},
		{"lists", func(l *load) { l.listBeside(func() {}) }, true},
		{"lists and puts", func(l *load) { l.listBeside(l.putLarge) }, true},
		{"watches", (*load).watchPuts, true},
	}
	for _, p := range proxies {
		for _, b := range []budget{pod, machine} {
			for _, scenario := range scenarios {
				if p.isForPutsOnly && scenario.hasLargeResponses {
					continue
				}
				t.Run(p.name+"/"+b.name+"/"+scenario.name, func(t *testing.T) { through(t, p, b, scenario.run) })
			}
		}
	}
}

// Goal: far beyond the memory of clients, each put is stored or rejected, and the session lasts.
func TestOverload(t *testing.T) {
	for _, p := range proxies {
		t.Run(p.name, func(t *testing.T) { through(t, p, pod, (*load).overload) })
	}
}

func (l *load) putLarge() { l.put(newRecords("put/", l.burstMB, mb)) }

// putMixed has sizes around those of a frame and of a stream's first window, and near the limit of a request.
func (l *load) putMixed() {
	sizes := []int{16, 1_500_000, 1_000, 16_384, 300_000, 60_000, 65_536, 57_000}
	l.put(newRecords("put/", l.burstMB/2*len(sizes), sizes...))
}

func (l *load) putFromManyClients() {
	for len(l.sessions) < 8 {
		l.addClient()
	}
	l.putLarge()
}

// listBeside reads as many lists of 2 MB as a burst has puts.
func (l *load) listBeside(work func()) {
	listed := newRecords("list/", 20, 100_000)
	l.put(listed)
	var beside sync.WaitGroup
	beside.Go(work)
	l.atOnce("lists", l.burstMB, func(ctx context.Context, s session, _ int) error {
		return listed.checkStored(ctx, s, "list/")
	})
	beside.Wait()
}

// watchPuts has two watches on one stream, and a third on another.
func (l *load) watchPuts() {
	const watchCount = 3
	written := newRecords("put/", l.burstMB, mb)
	var created, writer sync.WaitGroup
	created.Add(watchCount)
	writer.Go(func() {
		created.Wait()
		l.put(written)
	})
	l.atOnce("watches", watchCount, func(ctx context.Context, s session, number int) error {
		ctx = metadata.AppendToOutgoingContext(ctx, "stream", fmt.Sprint(number/2))
		// Watch returns once the member has created the watch.
		responses := s.Watch(ctx, "put/", clientv3.WithPrefix())
		created.Done()
		return written.checkEvents(responses)
	})
	writer.Wait()
}

func (l *load) overload() {
	all, begun := newRecords("put/", 600, mb), time.Now()
	stored := make([]records, len(all))
	var rejected atomic.Int32
	l.atOnce("puts", len(all), func(ctx context.Context, s session, number int) error {
		_, err := s.Put(ctx, all[number].key, all[number].value)
		if errors.Is(err, rpctypes.ErrTooManyRequests) {
			rejected.Add(1)
			return nil
		}
		stored[number] = all[number : number+1]
		return err
	})
	l.t.Logf("%d of %d puts were rejected, in %.1f s", rejected.Load(), len(all), time.Since(begun).Seconds())
	if int(rejected.Load()) == len(all) {
		l.t.Error("no put was served")
	}
	for number, one := range all {
		l.readBack(one.key, stored[number])
	}
}

// put writes all records at once, and then reads them back.
func (l *load) put(all records) {
	l.atOnce("puts", len(all), func(ctx context.Context, s session, number int) error {
		_, err := s.Put(ctx, all[number].key, all[number].value)
		return err
	})
	for _, one := range all {
		l.readBack(one.key, records{one})
	}
}

// readBack does nothing after a failure, which leaves the stored keys unknown.
func (l *load) readBack(prefix string, want records) {
	if !l.t.Failed() {
		l.atOnce("gets", 1, func(ctx context.Context, _ session, _ int) error { return want.checkStored(ctx, l.direct, prefix) })
	}
}

type record struct{ key, value string }

func (r record) matches(kv *mvccpb.KeyValue) bool {
	return r.key == string(kv.Key) && r.value == string(kv.Value) && kv.Version == 1
}

// records are sorted by key.
type records []record

// newRecords returns records with distinct random values, which take the sizes in turn.
func newRecords(prefix string, count int, sizes ...int) records {
	random := make([]byte, count+slices.Max(sizes))
	member.Must(rand.NewChaCha8([32]byte{}).Read(random))
	all, text := make(records, count), string(random)
	for i := range all {
		all[i] = record{fmt.Sprintf("%s%04d", prefix, i), text[i:][:sizes[i%len(sizes)]]}
	}
	return all
}

// checkStored fails unless a prefix has exactly these records.
func (all records) checkStored(ctx context.Context, kv clientv3.KV, prefix string) error {
	got, err := kv.Get(ctx, prefix, clientv3.WithPrefix())
	if err == nil && !slices.EqualFunc(all, got.Kvs, record.matches) {
		return fmt.Errorf("the %d keys of %s differ from the %d written ones", len(got.Kvs), prefix, len(all))
	}
	return err
}

// checkEvents fails unless a watch delivers each record once, in the order of revisions.
func (all records) checkEvents(responses clientv3.WatchChan) error {
	missing, revision := slices.Clone(all), int64(0)
	for response := range responses {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			at := slices.IndexFunc(missing, func(r record) bool { return r.matches(event.Kv) })
			if at < 0 || event.Kv.ModRevision <= revision {
				return fmt.Errorf("unexpected event of %s at revision %d", event.Kv.Key, event.Kv.ModRevision)
			}
			missing, revision = slices.Delete(missing, at, at+1), event.Kv.ModRevision
		}
		if len(missing) == 0 {
			return nil
		}
	}
	return fmt.Errorf("%d events are missing", len(missing))
}
