package greedy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"

	"kontiki/tests/member"
)

// start returns a member with 16 MiB for requests and for watches, and a context that ends a test that hangs.
func start(t *testing.T, flags ...string) (*member.Member, context.Context) {
	t.Parallel()
	// A long election timeout gives requests time on a busy machine.
	flags = append([]string{"--memory-budget-bytes=268435456", "--election-timeout=20000"}, flags...)
	m := member.Start(t, member.Subject(t), member.Options{Flags: flags})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	return m, ctx
}

func connect(t *testing.T, m *member.Member) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Logger: zap.NewNop()}))
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func atOnce(t *testing.T, name string, count int, call func(number int) (any, error)) {
	var calls sync.WaitGroup
	failures := make(chan error, count)
	for number := range count {
		calls.Go(func() {
			if _, err := call(number); err != nil {
				failures <- err
			}
		})
	}
	calls.Wait()
	if failed := len(failures); failed > 0 {
		t.Errorf("%d of %d %s failed: %v", failed, count, name, <-failures)
	}
}

// Goal: a burst succeeds that exceeds the memory of clients only when it is unpacked.
func TestCompressedBurstWaits(t *testing.T) {
	m, ctx := start(t)
	client, put := pb.NewKVClient(connect(t, m).ActiveConnection()), &pb.PutRequest{Key: []byte("key"), Value: make([]byte, 1_000_000)}
	atOnce(t, "puts", 32, func(int) (any, error) { return client.Put(ctx, put, grpc.UseCompressor(gzip.Name)) })
}

// Goal: bursts of JSON and v2 requests succeed over both versions of HTTP, with and without Content-Length.
func TestHTTPBurstsWait(t *testing.T) {
	m, ctx := start(t, "--enable-v2", "--memory-budget-bytes=167772160")
	value := strings.Repeat("v", 400_000)
	for _, isHTTP2 := range []bool{false, true} {
		transport := &http.Transport{Protocols: new(http.Protocols)}
		transport.Protocols.SetHTTP1(!isHTTP2)
		transport.Protocols.SetUnencryptedHTTP2(isHTTP2)
		burst := func(count int, verb, path, text, want string) {
			atOnce(t, fmt.Sprint(path, " over ", transport.Protocols), count, func(number int) (any, error) {
				request := member.Must(http.NewRequestWithContext(ctx, verb, m.URL()+path, strings.NewReader(text)))
				request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
				if number%8 == 0 {
					request.ContentLength = -1
				}
				response, err := transport.RoundTrip(request)
				if err != nil {
					return nil, err
				}
				defer response.Body.Close()
				if got, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(got), want) {
					return nil, fmt.Errorf("%s: %.200s: %v", response.Status, got, err)
				}
				return nil, nil
			})
		}
		burst(50, "POST", "/v3/kv/put", `{"key":"YQ==","value":"`+value+`"}`, "revision")
		burst(40, "PUT", "/v2/keys/a?noValueOnSuccess=true", "value="+value, "action")
		transport.CloseIdleConnections()
	}
}

// Goal: bursts of puts and gets that exceed the memory of clients succeed, on one connection and on many.
func TestBurstsWait(t *testing.T) {
	for _, burst := range []struct{ connections, puts, gets, size int }{
		{1, 32, 100, 1_000_000},
		{1, 300, 1_000, 100_000},
		{1, 1_000, 2_000, 20_000},
		{16, 48, 100, 1_000_000},
	} {
		t.Run(fmt.Sprint(burst), func(t *testing.T) {
			m, ctx := start(t)
			clients, value := make([]*clientv3.Client, burst.connections), strings.Repeat("v", burst.size)
			for i := range clients {
				clients[i] = connect(t, m)
			}
			atOnce(t, "puts", burst.puts, func(i int) (any, error) { return clients[i%len(clients)].Put(ctx, "key", value) })
			atOnce(t, "gets", burst.gets, func(i int) (any, error) {
				got, err := clients[i%len(clients)].Get(ctx, "key")
				if err == nil && string(got.Kvs[0].Value) != value {
					err = fmt.Errorf("get %d has another value", i)
				}
				return nil, err
			})
		})
	}
}

// Goal: a connection that leaks watches gets no further ones, and is named. Another client watches and locks.
func TestLeakedWatches(t *testing.T) {
	m, ctx := start(t)
	leak := member.Must(pb.NewWatchClient(connect(t, m).ActiveConnection()).Watch(ctx))
	// Long keys fill the share with few watches, and short ones fill the rest.
	for _, size := range []int{20_000, 1} {
		for isFull := false; !isFull; {
			member.Must(0, leak.Send(create(strings.Repeat("k", size))))
			isFull = member.Must(leak.Recv()).Canceled
		}
	}
	other := connect(t, m)
	watches := member.Must(pb.NewWatchClient(other.ActiveConnection()).Watch(ctx))
	for number := range 500 {
		member.Must(0, watches.Send(create(fmt.Sprint("key", number))))
		if created := member.Must(watches.Recv()); created.Canceled {
			t.Fatalf("watch %d: %s", number, created.CancelReason)
		}
	}
	member.Must(other.Put(ctx, "key7", ""))
	if changed := member.Must(watches.Recv()); changed.WatchId != 7 || len(changed.Events) != 1 {
		t.Errorf("got %v", changed)
	}
	member.Must(v3lockpb.NewLockClient(other.ActiveConnection()).Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock")}))
	m.AwaitLog(t, `"reason":"watches exceed their memory budget","remote_addr":"127.0.0.1:`, func() {})
	text, err := exec.Command(m.Kind.Binary, "ctl", "explain", "--endpoints", m.Address, "--command-timeout=1m").CombinedOutput()
	if !strings.Contains(string(text), "client 127.0.0.1: watches exceed") {
		t.Errorf("explain: %v: %s", err, text)
	}
}

// Goal: streams whose client has cancelled their watch and ended its side do not use up the streams of a connection. A
// half-closed stream with a watch keeps getting events.
func TestSpentWatchStreams(t *testing.T) {
	m, ctx := start(t, "--max-concurrent-streams=100")
	client := connect(t, m)
	open := func(requests ...*pb.WatchRequest) pb.Watch_WatchClient {
		stream := member.Must(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx))
		for _, request := range requests {
			member.Must(0, stream.Send(request))
		}
		member.Must(0, stream.CloseSend())
		for range requests {
			member.Must(stream.Recv())
		}
		return stream
	}
	for range 300 {
		open(create("key"), &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{}}})
	}
	kept := open(create("key"))
	member.Must(client.Put(ctx, "key", ""))
	if changed := member.Must(kept.Recv()); len(changed.Events) != 1 {
		t.Errorf("got %v", changed)
	}
}

// Goal: a burst of writes that return a large value gets all responses, at the leader and at a follower. Each is applied once.
func TestReturnedValuesWait(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 2, member.Options{Flags: []string{"--memory-budget-bytes=268435456", "--election-timeout=10000"}})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	for _, m := range members {
		client := connect(t, m)
		member.Must(client.Put(ctx, "key", strings.Repeat("v", largeSize)))
		atOnce(t, "transactions", 100, func(number int) (any, error) {
			// Every second comparison fails.
			isEven := clientv3.Compare(clientv3.Version("none"), "=", number%2)
			return client.Txn(ctx).If(isEven).Then(clientv3.OpPut(m.Address, ""), clientv3.OpGet("key")).Else(clientv3.OpGet("key")).Commit()
		})
		if version := member.Must(client.Get(ctx, m.Address)).Kvs[0].Version; version != 50 {
			t.Errorf("%d writes were applied", version)
		}
	}
}

// Goal: one large event reaches more JSON watches than fit into the memory of clients at a time.
func TestJSONWatchesWait(t *testing.T) {
	m, ctx := start(t)
	var watches []*bufio.Reader
	for range 20 {
		body := strings.NewReader(`{"create_request":{"key":"YQ=="}}`)
		response := member.Must(http.DefaultClient.Do(member.Must(http.NewRequestWithContext(ctx, "POST", m.URL()+"/v3/watch", body))))
		defer response.Body.Close()
		watches = append(watches, bufio.NewReader(response.Body))
		member.Must(watches[len(watches)-1].ReadString('\n'))
	}
	member.Must(connect(t, m).Put(ctx, "a", strings.Repeat("v", largeSize)))
	atOnce(t, "watches", len(watches), func(number int) (any, error) {
		if line, err := watches[number].ReadString('\n'); len(line) < largeSize {
			return nil, fmt.Errorf("%.200s: %v", line, err)
		}
		return nil, nil
	})
}
