//go:build limits

package failover

import (
	"context"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	_ "google.golang.org/grpc/balancer/leastrequest"

	"kontiki/tests/member"
)

// Goal: print how each client setting copes with a frozen follower. With keepalive pings, the client stops using it.
func TestFrozenMember(t *testing.T) {
	const freeze, interval, slow = 45 * time.Second, 100 * time.Millisecond, 400 * time.Millisecond
	keepalive := func(idle time.Duration, withoutStream bool, options ...grpc.DialOption) clientv3.Config {
		return clientv3.Config{DialKeepAliveTime: idle, DialKeepAliveTimeout: time.Second, PermitWithoutStream: withoutStream, DialOptions: options}
	}
	leastRequest := []grpc.DialOption{
		grpc.WithDisableServiceConfig(),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig":[{"least_request_experimental":{"choiceCount":10}}]}`),
	}
	get, put := clientv3.OpGet("key"), clientv3.OpPut("key", "")
	settings := []struct {
		name     string
		config   clientv3.Config
		call     clientv3.Op
		deadline time.Duration
		attempts int
	}{
		{"get, defaults", clientv3.Config{}, get, 5 * time.Second, 1},
		{"get, defaults", clientv3.Config{}, get, 500 * time.Millisecond, 5},
		{"get, keepalive 1s", keepalive(time.Second, false), get, 5 * time.Second, 1},
		{"get, keepalive 10s", keepalive(10*time.Second, false), get, 5 * time.Second, 1},
		{"get, keepalive 10s without stream", keepalive(10*time.Second, true), get, 5 * time.Second, 1},
		{"get, keepalive 10s", keepalive(10*time.Second, false), get, 500 * time.Millisecond, 5},
		{"get, keepalive 10s", keepalive(10*time.Second, false), get, 15 * time.Second, 1},
		{"put, keepalive 10s", keepalive(10*time.Second, false), put, 15 * time.Second, 1},
		{"get, keepalive 10s, least request", keepalive(10*time.Second, false, leastRequest...), get, 15 * time.Second, 1},
		{"put, keepalive 10s, least request", keepalive(10*time.Second, false, leastRequest...), put, 15 * time.Second, 1},
	}
	c := start(t, member.Options{})
	var clients []*clientv3.Client
	for _, s := range settings {
		client := connect(t, s.config, c.members...)
		clients = append(clients, client)
		for ctx, reached := c.callContext(), map[uint64]bool{}; len(reached) < len(c.members); {
			response, err := client.Get(ctx, "key")
			check(t, err)
			reached[response.Header.MemberId] = true
		}
	}
	leader, _ := c.awaitLeader(noMember)
	defer c.pause((leader + 1) % len(c.members))()
	results := make([]struct {
		sync.Mutex
		failed, slow      int
		longest, lastSlow time.Duration
	}, len(settings))
	var calls sync.WaitGroup
	frozen, pace := time.Now(), time.Tick(interval)
	for range freeze / interval {
		begun := <-pace
		for i, s := range settings {
			calls.Go(func() {
				succeeded := false
				for attempt := 0; attempt < s.attempts && !succeeded; attempt++ {
					ctx, cancel := context.WithTimeout(t.Context(), s.deadline)
					_, err := clients[i].Do(ctx, s.call)
					cancel()
					succeeded = err == nil
				}
				r := &results[i]
				r.Lock()
				defer r.Unlock()
				if !succeeded {
					r.failed++
				}
				if took := time.Since(begun); took > slow {
					r.slow, r.longest, r.lastSlow = r.slow+1, max(r.longest, took), max(r.lastSlow, begun.Sub(frozen))
				}
			})
		}
	}
	calls.Wait()
	for i, s := range settings {
		r := &results[i]
		t.Logf("%-34s %d x %-5v: of %d calls %3d failed, %3d slow; longest %4.1f s; last slow call began at %4.1f s",
			s.name, s.attempts, s.deadline, freeze/interval, r.failed, r.slow, r.longest.Seconds(), r.lastSlow.Seconds())
		// A client that keeps using the member fails a third of its calls.
		if s.config.DialKeepAliveTime > 0 && r.failed > int(freeze/interval)/6 {
			t.Errorf("%s: the client keeps using the frozen member", s.name)
		}
	}
}
