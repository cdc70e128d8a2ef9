// Package failover tests what the official Go client sees while members are paused, isolated or slow.
//
// KONTIKI_PAUSES sets the number of pauses of the leader. The build tag `limits` adds long tests that need root;
// KONTIKI_SOAK sets the duration of TestSoak.
package failover

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const (
	electionTimeout = 300 * time.Millisecond
	// callTimeout is generous, for loaded machines.
	callTimeout = time.Minute
	noMember    = -1
)

var shortTimeouts = []string{"--heartbeat-interval=30", "--election-timeout=300"}

// cluster has three members, and a client that is pinned to each.
type cluster struct {
	t       *testing.T
	members []*member.Member
	clients []*clientv3.Client
}

func start(t *testing.T, options member.Options) cluster {
	c := cluster{t: t, members: member.ClusterOf(t, member.Subject(t), 3, options)}
	for _, m := range c.members {
		c.clients = append(c.clients, connect(t, clientv3.Config{}, m))
	}
	return c
}

func connect(t *testing.T, config clientv3.Config, members ...*member.Member) *clientv3.Client {
	config.Logger = zap.NewNop()
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.Address)
	}
	client, err := clientv3.New(config)
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// callContext returns the context of one call.
func (c cluster) callContext() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), callTimeout)
	c.t.Cleanup(cancel)
	return ctx
}

// awaitLeader waits until all members except the paused member agree on a leader among them.
func (c cluster) awaitLeader(paused int) (leader int, term uint64) {
	c.t.Helper()
	member.Await(c.t, func() error {
		leader = noMember
		named := map[uint64]bool{}
		for number, client := range c.clients {
			if number == paused {
				continue
			}
			status, err := pb.NewMaintenanceClient(client.ActiveConnection()).Status(c.callContext(), &pb.StatusRequest{})
			if err != nil {
				return err
			}
			if named[status.Leader] = true; status.Leader == status.Header.MemberId {
				leader, term = number, status.RaftTerm
			}
		}
		if leader == noMember || len(named) > 1 {
			return errors.New("the members do not agree on a leader")
		}
		return nil
	})
	return leader, term
}

func (c cluster) pause(number int) (resume func()) {
	pid := c.members[number].Pid()
	check(c.t, syscall.Kill(pid, syscall.SIGSTOP))
	return func() { check(c.t, syscall.Kill(pid, syscall.SIGCONT)) }
}

// pauseLeader pauses the leader for at least a duration, and until it is replaced. It returns the new term.
func (c cluster) pauseLeader(duration time.Duration) uint64 {
	leader, _ := c.awaitLeader(noMember)
	defer c.pause(leader)()
	time.Sleep(duration)
	_, term := c.awaitLeader(leader)
	return term
}
