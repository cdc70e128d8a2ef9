//go:build root

// Package backlog tests requests that queue behind slow disks, large messages, and narrow, stalled or cut links. It needs root.
//
// A sleep in these tests is a part of the input, such as the length of a fault.
package backlog

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// The numbers of the members, by their roles at the start.
const (
	leader = iota
	follower
	third
	memberCount
)

// testTimeout is generous, for loaded machines.
const testTimeout = 3 * time.Minute

func TestMain(m *testing.M) { member.RunIsolated(m) }

// cluster has a client that is pinned to each of its members.
type cluster struct {
	t       *testing.T
	ctx     context.Context
	members []*member.Member
	ids     []uint64
	clients []*clientv3.Client
}

func start(t *testing.T, kind member.Kind, options member.Options) cluster {
	return startMembers(t, kind, memberCount, options)
}

func startMembers(t *testing.T, kind member.Kind, count int, options member.Options) cluster {
	c := cluster{t: t, members: member.ClusterOf(t, kind, count, options)}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	c.ctx = ctx
	t.Cleanup(func() {
		cancel()
		for _, m := range c.members {
			m.Kill(t)
		}
	})
	for number := range c.members {
		c.clients = append(c.clients, c.connect(number))
		c.ids = append(c.ids, c.status(number).Header.MemberId)
	}
	c.moveLeader(leader)
	return c
}

func startOnDisks(t *testing.T, kind member.Kind) (c cluster, disks []*member.Disk) {
	prepare := func(directory string, _ []string) { disks = append(disks, member.NewDisk(t, directory)) }
	c = start(t, kind, member.Options{Prepare: prepare})
	return c, disks
}

func (c cluster) connect(number int) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{c.members[number].Address}, Logger: zap.NewNop()}))
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// check ends the test if a call has failed.
func (c cluster) check(_ any, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c cluster) status(number int) *pb.StatusResponse {
	c.t.Helper()
	status, err := pb.NewMaintenanceClient(c.clients[number].ActiveConnection()).Status(c.ctx, &pb.StatusRequest{})
	c.check(status, err)
	return status
}

func (c cluster) moveLeader(target int) {
	c.t.Helper()
	member.Await(c.t, func() (err error) {
		current := slices.Index(c.ids, c.status(target).Leader)
		if current == target {
			return nil
		}
		if current >= 0 {
			_, err = c.clients[current].MoveLeader(c.ctx, c.ids[target])
		}
		return fmt.Errorf("m%d does not become the leader: %v", target, err)
	})
}

// repeat runs an action in a loop on each of several goroutines. stop cancels their context, and waits for them.
func (c cluster) repeat(count int, action func(ctx context.Context, number int)) (stop func()) {
	ctx, cancel := context.WithCancel(c.ctx)
	var loops sync.WaitGroup
	for number := range count {
		loops.Go(func() {
			for ctx.Err() == nil {
				action(ctx, number)
			}
		})
	}
	stop = func() {
		cancel()
		loops.Wait()
	}
	c.t.Cleanup(stop)
	return stop
}

// together starts calls at the same time. wait returns the errors of those that have failed.
func together(count int, call func(number int) error) (wait func() []error) {
	results := make(chan error, count)
	for number := range count {
		go func() { results <- call(number) }()
	}
	return func() (failures []error) {
		for range count {
			if err := <-results; err != nil {
				failures = append(failures, err)
			}
		}
		return failures
	}
}

func (c cluster) checkNone(failures []error) {
	c.t.Helper()
	if len(failures) > 0 {
		c.t.Fatalf("%d calls have failed, the first with: %v", len(failures), failures[0])
	}
}
