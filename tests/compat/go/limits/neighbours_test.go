//go:build limits

package limits

import (
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// p99s makes a call at two members in turn, every 5 ms for a time, and prints the 99th percentiles. Both members are alike, so
// the noise of the machine meets both; the second one has a bad neighbour.
func p99s(t *testing.T, span time.Duration, calm, disturbed load, call func(load)) {
	t.Helper()
	var times [2][]time.Duration
	pace := time.NewTicker(5 * time.Millisecond)
	for end := time.Now().Add(span); time.Now().Before(end); {
		for side, l := range []load{calm, disturbed} {
			<-pace.C
			begun := time.Now()
			call(l)
			times[side] = append(times[side], time.Since(begun))
		}
	}
	p99 := func(side int) time.Duration {
		return slices.Sorted(slices.Values(times[side]))[len(times[side])*99/100]
	}
	t.Logf("p99 of %d calls: calm %v, disturbed %v, ratio %.2f", len(times[0]), p99(0), p99(1), float64(p99(1))/float64(p99(0)))
}

// TestWatcherThatDoesNotRead: for 10 minutes a watcher reads nothing beside a writer. Then it gets every event, in order.
func TestWatcherThatDoesNotRead(t *testing.T) {
	members := member.Group(t, member.Options{}, member.Subject(t), member.Subject(t))
	watcher := connect(t, members[1])
	stream := member.Must(pb.NewWatchClient(watcher.ActiveConnection()).Watch(watcher.ctx))
	member.Must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}}))
	next := member.Must(stream.Recv()).Header.Revision + 1
	last := int64(0)
	p99s(t, 10*time.Minute, connect(t, members[0]), connect(t, members[1]), func(l load) { last = member.Must(l.Put(l.ctx, "k", member.RandomValue(2048))).Header.Revision })
	t.Logf("resident: %d MiB without the watcher, %d MiB with it", residentMiB(members[0]), residentMiB(members[1]))
	for next <= last {
		for _, event := range member.Must(stream.Recv()).Events {
			if event.Kv.ModRevision != next {
				t.Fatalf("revision %d, want %d", event.Kv.ModRevision, next)
			}
			next++
		}
	}
}

// TestHalfOpenHandshakes: reads over TLS are served beside 1,000 handshakes that never end, and begin anew when they are closed.
func TestHalfOpenHandshakes(t *testing.T) {
	ca := member.NewAuthority(t)
	own := ca.Issue("both", "127.0.0.1")
	members := member.Group(t, member.Options{Secure: true, Flags: ca.Flags("", own)}, member.Subject(t), member.Subject(t))
	for number := range 1000 {
		dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+number%10))}}
		go func() {
			for {
				connection, err := dialer.DialContext(t.Context(), "tcp", members[1].SecureAddress)
				if err != nil {
					return
				}
				_, _ = connection.Write([]byte{22, 3, 1, 2})
				_, _ = connection.Read(make([]byte, 1))
				_ = connection.Close()
			}
		}()
	}
	secure := func(side int) load { return connectTo(t, members[side].SecureAddress, ca.Client(own)) }
	p99s(t, 20*time.Second, secure(0), secure(1), func(l load) { l.check(l.Get(l.ctx, "k")) })
}

// TestLogins: 16 callers log in without a pause, and reads are served meanwhile. The same for etcd.
func TestLogins(t *testing.T) {
	const span = 10 * time.Second
	for _, kind := range []member.Kind{member.Subject(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			var loads []load
			for _, m := range member.Group(t, member.Options{Flags: []string{"--bcrypt-cost=10"}}, kind, kind) {
				l := connect(t, m)
				l.check(l.UserAdd(l.ctx, "root", "r"))
				l.check(l.UserGrantRole(l.ctx, "root", "root"))
				l.check(l.AuthEnable(l.ctx))
				l.ctx = metadata.AppendToOutgoingContext(l.ctx, "token", member.Must(l.Authenticate(l.ctx, "root", "r")).Token)
				loads = append(loads, l)
			}
			var logins atomic.Int64
			for range 16 {
				go func() {
					for t.Context().Err() == nil {
						if _, err := loads[1].Authenticate(t.Context(), "root", "r"); err == nil {
							logins.Add(1)
						}
					}
				}()
			}
			p99s(t, span, loads[0], loads[1], func(l load) { l.check(l.Get(l.ctx, "k")) })
			t.Logf("%.1f logins a second", float64(logins.Load())/span.Seconds())
		})
	}
}
