//go:build proxies

package proxies

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

var (
	isEtcd   = flag.Bool("etcd", false, "test etcd instead of Kontiki")
	deadline = flag.Duration("deadline", time.Minute, "deadline of each call")
)

const sessionSeconds = 5

// budget is the memory of a member, with a burst that exceeds the share of one connection.
type budget struct {
	name    string
	flags   []string
	burstMB int
	// containerMiB is 0 without a limit.
	containerMiB int
}

var (
	// The Helm chart's pod has this budget on two cores.
	pod     = budget{"pod", []string{"--cores=2", fmt.Sprint("--memory-budget-bytes=", 702<<20)}, 32, 1024}
	machine = budget{name: "default", burstMB: 100}
)

// load is a member behind a proxy, with its clients.
type load struct {
	budget
	t        *testing.T
	member   *member.Member
	front    string
	sessions []session
	// direct bypasses the proxy.
	direct *clientv3.Client
}

// session is a client with a lease that it keeps alive.
type session struct {
	*clientv3.Client
	lease clientv3.LeaseID
	// ended is closed when the client gives up the lease.
	ended chan struct{}
}

// through runs a scenario on a new member, with one client at first. Then it checks the sessions and the member's memory.
func through(t *testing.T, p proxy, b budget, scenario func(*load)) {
	l := &load{budget: b, t: t, front: member.FreeAddress(t)}
	if *isEtcd {
		l.member = member.Start(t, member.Newest(t), member.Options{})
	} else {
		l.member = member.Start(t, member.Subject(t), member.Options{Flags: b.flags})
	}
	p.start(t, route{front: l.front, back: l.member.Address})
	l.direct = l.connect(l.member.Address)
	l.addClient()
	scenario(l)
	l.atOnce("sessions", len(l.sessions), func(ctx context.Context, s session, _ int) error {
		select {
		case <-s.ended:
			return fmt.Errorf("no renewal within %d s", sessionSeconds)
		default:
			_, err := s.Revoke(ctx, s.lease)
			return err
		}
	})
	if !*isEtcd && !t.Failed() {
		l.checkMemory()
	}
}

func (l *load) connect(address string) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{address}, Logger: zap.NewNop()}))
	l.t.Cleanup(func() { _ = client.Close() })
	return client
}

// addClient connects to the proxy, and returns after the first renewal.
func (l *load) addClient() {
	ctx, cancel := context.WithTimeout(l.t.Context(), *deadline)
	defer cancel()
	client := l.connect(l.front)
	s := session{client, member.Must(client.Grant(ctx, sessionSeconds)).ID, make(chan struct{})}
	renewals := member.Must(client.KeepAlive(l.t.Context(), s.lease))
	if first := <-renewals; first == nil || first.TTL != sessionSeconds {
		l.t.Fatalf("the first renewal returned %v", first)
	}
	go func() {
		for range renewals {
		}
		close(s.ended)
	}()
	l.sessions = append(l.sessions, s)
}

// atOnce spreads concurrent calls over the clients. All must succeed.
func (l *load) atOnce(name string, count int, call func(ctx context.Context, s session, number int) error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), *deadline)
	defer cancel()
	var calls sync.WaitGroup
	results := make([]error, count)
	for number := range count {
		calls.Go(func() { results[number] = call(ctx, l.sessions[number%len(l.sessions)], number) })
	}
	calls.Wait()
	failures := map[string]int{}
	for _, err := range results {
		if err != nil {
			failures[err.Error()]++
		}
	}
	for text, failed := range failures {
		l.t.Errorf("%d of %d %s failed: %s", failed, count, name, text)
	}
}

// checkMemory ends the clients' streams but not their connections, whose end would hide a leak.
func (l *load) checkMemory() {
	for _, s := range l.sessions {
		_, _ = s.Lease.Close(), s.Watcher.Close()
	}
	series := regexp.MustCompile(`kontiki_client_memory_bytes{use="(\w+)"} (\S+)`)
	member.Await(l.t, func() error {
		response := member.Must(http.Get(l.member.URL() + "/metrics"))
		defer response.Body.Close()
		samples := series.FindAllStringSubmatch(string(member.Must(io.ReadAll(response.Body))), -1)
		if samples == nil {
			l.t.Fatalf("no metric matches %v", series)
		}
		for _, sample := range samples {
			if use := sample[1]; use != "connections" && use != "metrics" && sample[2] != "0" {
				return fmt.Errorf("memory stays booked: %s", sample[0])
			}
		}
		return nil
	})
	status := member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/status", l.member.Pid())))
	peakMiB := member.Must(strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]))) >> 10
	l.t.Logf("peak resident memory: %d MiB", peakMiB)
	if l.containerMiB > 0 && peakMiB > l.containerMiB {
		l.t.Errorf("the peak exceeds the container of %d MiB", l.containerMiB)
	}
}
