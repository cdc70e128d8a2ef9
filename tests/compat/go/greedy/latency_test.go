//go:build limits

package greedy

import (
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

var (
	span      = flag.Duration("span", 10*time.Second, "time of each measurement")
	interval  = flag.Duration("interval", 2*time.Millisecond, "time between two calls of the polite client")
	greedyAt  = flag.String("greedy-at", "", "be the greedy client of this address")
	greedyWay = flag.Int("greedy-kind", 0, "number of that client's kind")
)

// containerBudget is the default in a container of 512 MiB with two cores.
const containerBudget = "--memory-budget-bytes=333447168"

// The greedy client has a process of its own, so that its goroutines do not delay the polite client.
func TestMain(m *testing.M) {
	if flag.Parse(); *greedyAt == "" {
		os.Exit(m.Run())
	}
	ctx, cancel := context.WithTimeout(context.Background(), *span)
	defer cancel()
	succeeded, failed := Kinds[*greedyWay].Run(ctx, clientv3.Config{Endpoints: []string{*greedyAt}}, math.MaxInt64)
	fmt.Printf("%.0f/s, %d failed", float64(succeeded)/span.Seconds(), failed)
}

// TestPoliteLatency prints the latency of small puts and gets beside each kind of greedy client, which calls the same member
// of three. At Kontiki, no polite call fails, and a session of 2 s lasts.
func TestPoliteLatency(t *testing.T) {
	for number, kind := range slices.Concat([]Kind{{Name: "none"}}, Kinds) {
		t.Run(kind.Name, func(t *testing.T) {
			for _, place := range []string{"leader", "follower"} {
				t.Run(place, func(t *testing.T) {
					t.Run("default", func(t *testing.T) { measure(t, number-1, place, member.Subject(t)) })
					t.Run("container", func(t *testing.T) { measure(t, number-1, place, member.Subject(t), containerBudget) })
					t.Run("etcd", func(t *testing.T) { measure(t, number-1, place, member.Newest(t)) })
				})
			}
		})
	}
}

func measure(t *testing.T, kind int, place string, server member.Kind, flags ...string) {
	ctx := t.Context()
	members := member.ClusterOf(t, server, 3, member.Options{Flags: append(flags, "--bcrypt-cost=10")})
	m := members[slices.IndexFunc(members, func(m *member.Member) bool {
		status := member.Must(connect(t, m).Status(ctx, m.Address))
		return (status.Leader == status.Header.MemberId) == (place == "leader")
	})]
	client := connect(t, m)
	member.Must(0, Prepare(ctx, client))
	if kind >= 0 && Kinds[kind].Name == "logins" {
		member.Must(0, EnableAuth(ctx, client))
		client = member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Username: "root", Password: "root", Logger: zap.NewNop()}))
		defer client.Close()
	}
	session := member.Must(concurrency.NewSession(client, concurrency.WithTTL(2)))
	var rate []byte
	var neighbour sync.WaitGroup
	if kind >= 0 {
		command := exec.CommandContext(ctx, os.Args[0], "-greedy-at", m.Address, "-greedy-kind", fmt.Sprint(kind), "-span", span.String())
		neighbour.Go(func() { rate = member.Must(command.Output()) })
		if Kinds[kind].StoredBytes > 0 {
			neighbour.Go(func() { compactOften(ctx, client) })
		}
	}
	times, failures := callPolitely(ctx, client)
	neighbour.Wait()
	isAlive := member.Must(client.TimeToLive(ctx, session.Lease())).TTL >= 0 && session.Ctx().Err() == nil
	fmt.Printf("%-36s p50 %7.1f ms  p99 %7.1f ms  %d of %d failed  session kept: %-5t  greedy: %s\n", strings.SplitN(t.Name(), "/", 2)[1],
		times[len(times)/2].Seconds()*1e3, times[len(times)*99/100].Seconds()*1e3, len(failures), len(times), isAlive, rate)
	if server.Name == "kontiki" && (len(failures) > 0 || !isAlive) {
		t.Errorf("the polite client has lost calls or its session: %v", failures[:min(1, len(failures))])
	}
}

// compactOften keeps the history of a greedy writer within the budget.
func compactOften(ctx context.Context, client *clientv3.Client) {
	for end := time.Now().Add(*span); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
		if got, err := client.Get(ctx, "polite", clientv3.WithSerializable()); err == nil {
			// It fails if there was no write since the last one.
			_, _ = client.Compact(ctx, got.Header.Revision)
		}
	}
}

// callPolitely begins puts and gets in turn at fixed times, and returns their sorted latencies.
func callPolitely(ctx context.Context, client *clientv3.Client) (times []time.Duration, failures []error) {
	var calls sync.WaitGroup
	begun, count := time.Now(), int(*span / *interval)
	times, failures = make([]time.Duration, count), make([]error, count)
	for number := range count {
		time.Sleep(time.Until(begun.Add(time.Duration(number) * *interval)))
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			sent := time.Now()
			_, failures[number] = client.Do(ctx, []clientv3.Op{clientv3.OpPut("polite", "value"), clientv3.OpGet("polite")}[number%2])
			times[number] = time.Since(sent)
		})
	}
	calls.Wait()
	slices.Sort(times)
	return times, slices.DeleteFunc(failures, func(err error) bool { return err == nil })
}
