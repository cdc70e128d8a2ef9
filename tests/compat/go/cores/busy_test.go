package cores

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"

	"kontiki/tests/member"
)

// discarding is a codec that does not decode responses, so that the member is busier than its clients.
type discarding struct{ encoding.CodecV2 }

func (discarding) Unmarshal(mem.BufferSlice, any) error { return nil }

// repeat runs each function in a loop of its own, until the result is called.
func repeat(t *testing.T, loops ...func() error) (stop func()) {
	var running sync.WaitGroup
	var stopped atomic.Bool
	for _, loop := range loops {
		running.Go(func() {
			for !stopped.Load() {
				if err := loop(); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	return func() {
		stopped.Store(true)
		running.Wait()
	}
}

// awaitSpread waits until the shard's core has at most a third of the cores' CPU time, and `busy` cores have work.
func (s server) awaitSpread(busy int) {
	const metric, secondsMin = "kontiki_core_busy_seconds_total", 0.6
	before, result := s.byCore(metric), fmt.Errorf("the cores have used less than %v s", secondsMin)
	// A scrape is work for the first core.
	scrapes := time.Tick(time.Second)
	member.Await(s.t, func() error {
		<-scrapes
		now := s.byCore(metric)
		total := sum(now) - sum(before)
		if total < secondsMin {
			return result
		}
		shares := make([]float64, len(now))
		for core := range now {
			shares[core] = (now[core] - before[core]) / total
		}
		before, result = now, fmt.Errorf("shares of the CPU time: %.2f", shares)
		s.t.Log(result)
		if shares[0] > 1.0/3 || len(slices.DeleteFunc(shares, func(share float64) bool { return share == 0 })) < busy {
			return result
		}
		return nil
	})
}

// awaitReturn waits until the shard's core serves all clients again.
func (s server) awaitReturn(clients ...*clientv3.Client) {
	// More frequent calls would be a load.
	rounds := time.Tick(2 * time.Second)
	member.Await(s.t, func() error {
		<-rounds
		before := sum(s.byCore("kontiki_calls_total")[1:])
		for _, client := range clients {
			member.Must(client.Get(s.t.Context(), "none"))
		}
		if elsewhere := sum(s.byCore("kontiki_calls_total")[1:]) - before; elsewhere > 0 {
			return fmt.Errorf("%v connections are on other cores", elsewhere)
		}
		return nil
	})
}

// watcher has watches of one key on one stream, and checks that each gets every version once.
type watcher struct {
	stream   pb.Watch_WatchClient
	versions []int64
	events   int
}

func watch(ctx context.Context, client *clientv3.Client, key string, count int) *watcher {
	stream := member.Must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}
	for range count {
		member.Must(0, stream.Send(&pb.WatchRequest{RequestUnion: create}))
	}
	for range count {
		member.Must(stream.Recv())
	}
	return &watcher{stream: stream, versions: make([]int64, count)}
}

// readTo reads until each watch has this version.
func (w *watcher) readTo(version int) error {
	for w.events < version*len(w.versions) {
		response, err := w.stream.Recv()
		if err != nil || response.Canceled {
			return fmt.Errorf("a watch has ended: %v, %v", response, err)
		}
		for _, event := range response.Events {
			w.events++
			if w.versions[response.WatchId]++; event.Kv.Version != w.versions[response.WatchId] {
				return fmt.Errorf("watch %d got version %d, not %d", response.WatchId, event.Kv.Version, w.versions[response.WatchId])
			}
		}
	}
	return nil
}

// Goal: the lists, the events and the TLS of 32 clients leave the shard's core and spread. They return after the load.
func TestListsSpread(t *testing.T) {
	s, ctx := start(t, 8), t.Context()
	writer, value := s.connect(), strings.Repeat("v", 2_000)
	for number := range 500 {
		member.Must(writer.Put(ctx, fmt.Sprint("list/", number), value))
	}
	var clients []*clientv3.Client
	var watchers []*watcher
	version := 0
	loops := []func() error{func() error {
		_, err := writer.Put(ctx, "key", value)
		version++
		for _, w := range watchers {
			if err == nil {
				err = w.readTo(version)
			}
		}
		return err
	}}
	for range 32 {
		client := s.connect()
		clients, watchers = append(clients, client), append(watchers, watch(ctx, client, "key", 1))
		loops = append(loops, func() error {
			list := &pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")}
			_, err := pb.NewKVClient(client.ActiveConnection()).Range(ctx, list, grpc.ForceCodecV2(discarding{encoding.GetCodecV2("proto")}))
			return err
		})
	}
	stop := repeat(t, loops...)
	defer stop()
	s.awaitSpread(3)
	stop()
	s.awaitReturn(clients...)
}

// Goal: one connection with thousands of watches leaves the shard's core and returns, without a lost or repeated event.
func TestWatchesSpread(t *testing.T) {
	s, ctx := start(t, 8), t.Context()
	writer, client := s.connect(), s.connect()
	w, version := watch(ctx, client, "key", 3_000), 0
	change := func() error {
		member.Must(writer.Put(ctx, "key", ""))
		version++
		return w.readTo(version)
	}
	stop := repeat(t, change)
	defer stop()
	s.awaitSpread(1)
	stop()
	s.awaitReturn(client)
	member.Must(0, change())
}
