package client

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// pollInterval is the pause between two looks at a condition that needs time.
const pollInterval = 50 * time.Millisecond

// TestCluster: three members serve, change their leader, lose a member, and replace it in the member list.
func TestCluster(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Older(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout)
			defer cancel()
			c := &cluster{ctx: ctx, members: member.Cluster(t, kind, 3)}
			for _, m := range c.members {
				c.clients = append(c.clients, dial(t, m.Address))
			}
			c.everyMemberServes(t)
			c.leadershipMoves(t)
			c.memberIsReplaced(t)
		})
	}
}

// cluster is three members with a client for each.
type cluster struct {
	ctx     context.Context
	members []*member.Member
	clients []*clientv3.Client
}

// everyMemberServes: a write through one member is read through all.
func (c *cluster) everyMemberServes(t *testing.T) {
	for i, writer := range c.clients {
		answer(writer.Put(c.ctx, "k", fmt.Sprint(i))).or(t)
		for _, reader := range c.clients {
			check(t, "read", string(answer(reader.Get(c.ctx, "k")).or(t).Kvs[0].Value), fmt.Sprint(i))
		}
	}
}

// leader returns the index of the leader, once all members know it.
func (c *cluster) leader(t *testing.T) int {
	t.Helper()
	leader := -1
	eventually(t, c.ctx, "all members know one leader", func() bool {
		var leaders []uint64
		for i, client := range c.clients {
			status, err := client.Status(c.ctx, c.members[i].Address)
			if err != nil {
				return false
			}
			leaders = append(leaders, status.Leader)
			if status.Leader == status.Header.MemberId {
				leader = i
			}
		}
		return leader >= 0 && leaders[0] != 0 && leaders[0] == leaders[1] && leaders[1] == leaders[2]
	})
	return leader
}

func (c *cluster) id(t *testing.T, i int) uint64 {
	t.Helper()
	return answer(c.clients[i].Status(c.ctx, c.members[i].Address)).or(t).Header.MemberId
}

// leadershipMoves: only the leader hands leadership over, and only to a member.
func (c *cluster) leadershipMoves(t *testing.T) {
	leader := c.leader(t)
	next := (leader + 1) % len(c.clients)
	_, err := c.clients[next].MoveLeader(c.ctx, c.id(t, next))
	checkError(t, "asked a follower", err, rpctypes.ErrNotLeader)
	_, err = c.clients[leader].MoveLeader(c.ctx, 77)
	checkError(t, "unknown target", err, rpctypes.ErrBadLeaderTransferee)
	answer(c.clients[leader].MoveLeader(c.ctx, c.id(t, next))).or(t)
	check(t, "leader", c.leader(t), next)
	answer(c.clients[leader].Put(c.ctx, "k", "after")).or(t)
}

// memberIsReplaced: a stopped member is removed, and another one is added while the rest has a majority.
func (c *cluster) memberIsReplaced(t *testing.T) {
	leader := c.leader(t)
	gone := (leader + 1) % len(c.clients)
	id := c.id(t, gone)
	c.members[gone].Stop(t)
	client := c.clients[leader]
	answer(client.Put(c.ctx, "k", "by two")).or(t)
	left := answer(client.MemberRemove(c.ctx, id)).or(t)
	check(t, "left", len(left.Members), 2)
	c.members[leader].AwaitReconfigurable()
	// With two members, both must have been connected for some seconds.
	var added *clientv3.MemberAddResponse
	eventually(t, c.ctx, "the member is added", func() bool {
		var err error
		added, err = client.MemberAdd(c.ctx, []string{"http://127.0.0.1:1"})
		if err != nil && !errors.Is(err, rpctypes.ErrUnhealthy) {
			t.Fatal(err)
		}
		return err == nil
	})
	check(t, "members", len(added.Members), 3)
	check(t, "name", added.Member.Name, "")
	answer(client.Put(c.ctx, "k", "by two of three")).or(t)
	_, err := client.MemberAdd(c.ctx, []string{"http://127.0.0.1:2"})
	check(t, "another one", fmt.Sprint(err), "etcdserver: re-configuration failed due to not enough started members")
	left = answer(client.MemberRemove(c.ctx, added.Member.ID)).or(t)
	check(t, "left at the end", len(left.Members), 2)
	check(t, "value", string(answer(client.Get(c.ctx, "k")).or(t).Kvs[0].Value), "by two of three")
}

// eventually polls a condition until it holds or the time of the test is over.
func eventually(t *testing.T, ctx context.Context, what string, holds func() bool) {
	t.Helper()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for !holds() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatalf("not in time: %s", what)
		}
	}
}
