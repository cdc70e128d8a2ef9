//go:build root

package tcpgateway

import (
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kontiki/tests/member"
)

// Goal: a short pause of a member moves a client that waits for a response, but not a client that waits for a lock. Its watch
// could not resume after the compaction.
func TestLockOutlastsPause(t *testing.T) {
	t.Parallel()
	c := newCluster(t, member.Subject(t))
	number := c.find("follower")
	victim, direct := c.members[number], connect(t, c.tls, c.endpoints[(number+1)%3])
	mutex := func(client *clientv3.Client) *concurrency.Mutex {
		return concurrency.NewMutex(member.Must(concurrency.NewSession(client, concurrency.WithTTL(3600))), "lock")
	}
	g := c.gateway(t, c.endpoints[number:number+1], "--min-patience=2s")
	holder, waiter, locked := mutex(direct), mutex(connect(t, c.tls, g.Address)), make(chan error, 1)
	member.Must(0, holder.Lock(patient(t)))
	go func() { locked <- waiter.Lock(patient(t)) }()
	await(t, "the watch", func() bool { return metric(victim, "etcd_debugging_mvcc_watcher_total") == 1 })
	member.Must(direct.Put(patient(t), "other", ""))
	member.Must(direct.Compact(patient(t), member.Must(direct.Put(patient(t), "other", "")).Header.Revision))
	// The waiter is idle for a while.
	time.Sleep(2 * time.Second)
	reader := connect(t, c.tls, g.Address)
	member.Must(reader.Get(patient(t), "other"))

	thaw := freeze(t, victim)
	member.Must(reader.Get(patient(t), "other", clientv3.WithSerializable()))
	thaw()
	member.Must(0, holder.Unlock(patient(t)))
	if err := <-locked; err != nil {
		t.Fatalf("the waiter has failed: %v", err)
	}

	// A long silence also moves the idle client.
	defer freeze(t, victim)()
	g.AwaitSum(0, "connections", c.endpoints[number])
}
