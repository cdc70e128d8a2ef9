//go:build root

package tcpgateway

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kontiki/tests/member"
)

// callInterval is the pause between two calls of a caller. A measured pause includes it.
const callInterval = 40 * time.Millisecond

// application has one client with a writer, a reader, a session and a watch. Its calls have no deadline.
type application struct {
	t              *testing.T
	client         *clientv3.Client
	key            string
	session        *concurrency.Session
	writer, reader caller
	callers        sync.WaitGroup
	isStopped      atomic.Bool
	// watched is the key's version in the last event.
	watched atomic.Int64
}

type caller struct {
	successes, failures atomic.Int64
	// pause is the longest time between two successes.
	pause time.Duration
}

// losses are those of the applications during one fault.
type losses struct {
	pause                                 time.Duration
	failedPuts, failedGets, endedSessions int64
}

func startApplication(t *testing.T, client *clientv3.Client, ttlSeconds int) *application {
	a := &application{t: t, client: client, key: rand.Text()}
	member.Await(t, func() (err error) {
		a.session, err = concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds))
		return err
	})
	first := member.Must(client.Get(patient(t), a.key)).Header.Revision
	go func() {
		for response := range client.Watch(t.Context(), a.key, clientv3.WithRev(first)) {
			for _, event := range response.Events {
				if expected := a.watched.Add(1); event.Kv.Version != expected {
					t.Errorf("the watch has version %d in place of %d", event.Kv.Version, expected)
				}
			}
		}
	}()
	a.callers.Go(func() { a.repeat(t.Context(), &a.writer, clientv3.OpPut(a.key, "value")) })
	a.callers.Go(func() { a.repeat(t.Context(), &a.reader, clientv3.OpGet(a.key)) })
	a.awaitProgress()
	return a
}

func (a *application) repeat(ctx context.Context, c *caller, op clientv3.Op) {
	for last := time.Now(); !a.isStopped.Load() && ctx.Err() == nil; time.Sleep(callInterval) {
		if _, err := a.client.Do(ctx, op); err != nil {
			c.failures.Add(1)
			continue
		}
		c.pause, last = max(c.pause, time.Since(last)), time.Now()
		c.successes.Add(1)
	}
}

// awaitProgress waits for a put, a get and an event that have all begun after this call.
func (a *application) awaitProgress() {
	a.t.Helper()
	puts, gets := a.writer.successes.Load()+2, a.reader.successes.Load()+2
	await(a.t, "progress of the application", func() bool {
		return a.writer.successes.Load() >= puts && a.reader.successes.Load() >= gets && a.watched.Load() >= puts
	})
}

// finish stops the applications. It checks that no put was lost or applied twice, and that the watches are complete.
func finish(applications ...*application) (sum losses) {
	for _, a := range applications {
		a.awaitProgress()
		a.isStopped.Store(true)
		a.callers.Wait()
		version := member.Must(a.client.Get(patient(a.t), a.key)).Kvs[0].Version
		if done, failed := a.writer.successes.Load(), a.writer.failures.Load(); version < done || version > done+failed {
			a.t.Errorf("%d puts have succeeded and %d have failed, but the key has version %d", done, failed, version)
		}
		await(a.t, "the last event", func() bool { return a.watched.Load() >= version })
		own := losses{max(a.writer.pause, a.reader.pause), a.writer.failures.Load(), a.reader.failures.Load(), 0}
		if a.session.Ctx().Err() != nil || member.Must(a.client.TimeToLive(patient(a.t), a.session.Lease())).TTL < 0 {
			own.endedSessions = 1
		}
		sum = sum.plus(own)
		_ = a.client.Close()
	}
	return sum
}

func (l losses) plus(other losses) losses {
	return losses{max(l.pause, other.pause), l.failedPuts + other.failedPuts, l.failedGets + other.failedGets, l.endedSessions + other.endedSessions}
}

// occupy starts applications behind a gateway, until each of these endpoints has one.
func (c *cluster) occupy(g *member.Gateway, ttlSeconds int, endpoints ...string) (applications []*application) {
	g.AwaitSum(0, "connections")
	for _, endpoint := range endpoints {
		for g.Sum("connections", endpoint) == 0 {
			g.AwaitSum(3, "member_state", "serving")
			applications = append(applications, startApplication(c.t, connect(c.t, c.tls, g.Address), ttlSeconds))
		}
	}
	return applications
}
