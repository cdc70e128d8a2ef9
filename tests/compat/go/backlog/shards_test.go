//go:build root

package backlog

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// prefixElection matches the log line of a new leader of shard 1.
const prefixElection = `"became leader".*"shard":1`

// Goal: while the leaders of the root shard and of a prefix shard cannot reach each other, a third member serves leases and
// changes of roles. The prefix shard's leadership does not return to the member that is cut off from the root shard.
func TestCutBetweenLeadersOfShards(t *testing.T) {
	t.Parallel()
	for _, count := range []int{3, 5} {
		t.Run(fmt.Sprint(count, " voters"), func(t *testing.T) {
			t.Parallel()
			links := member.NewLinks(t, count)
			c := startMembers(t, member.Subject(t), count, member.Options{Links: links, Flags: []string{"--shard-prefixes=/a/"}})
			cut := c.awaitPrefixLeader()
			bystander := follower
			if cut == follower {
				bystander = third
			}
			root, user := c.enableAuth(bystander)
			c.check(user.Put(c.ctx, "/a/user", ""))
			lease := member.Must(root.Grant(c.ctx, 600)).ID
			c.check(root.Put(c.ctx, "/a/revoked/before", "", clientv3.WithLease(lease)))

			elections := c.countInLog(cut, prefixElection)
			if elections == 0 {
				t.Fatalf("the log of m%d lacks its election", cut)
			}
			links.Impair(leader, cut, member.Impairment{Loss: 1})
			links.Impair(cut, leader, member.Impairment{Loss: 1})
			member.Await(t, func() error {
				_, err := root.Put(c.ctx, "/a/revoked/after", "", clientv3.WithLease(lease))
				return err
			})
			c.check(root.Revoke(c.ctx, lease))
			c.check(nil, c.findNone(root, "/a/revoked/"))
			c.check(root.RoleRevokePermission(c.ctx, "user", "/a/user", ""))
			if _, err := user.Put(c.ctx, "/a/user", ""); !errors.Is(err, rpctypes.ErrPermissionDenied) {
				t.Errorf("the put without a permission returns %v", err)
			}

			// The TTL is more than twice the ten election timeouts after which leaders spread out again.
			lease = member.Must(root.Grant(c.ctx, 25)).ID
			c.check(root.Put(c.ctx, "/a/expired", "", clientv3.WithLease(lease)))
			member.Await(t, func() error { return c.findNone(root, "/a/expired") })
			if c.leadsPrefix(cut) || c.countInLog(cut, prefixElection) > elections {
				t.Errorf("m%d has led the prefix shard again", cut)
			}
		})
	}
}

// awaitPrefixLeader waits until leaders have spread out: the member with the next id after the root's leader leads shard 1.
func (c cluster) awaitPrefixLeader() int {
	sorted := slices.Sorted(slices.Values(c.ids))
	next := slices.Index(c.ids, sorted[(slices.Index(sorted, c.ids[leader])+1)%len(sorted)])
	member.Await(c.t, func() error {
		if c.moveLeader(leader); !c.leadsPrefix(next) {
			return fmt.Errorf("m%d does not lead the prefix shard", next)
		}
		return nil
	})
	return next
}

func (c cluster) leadsPrefix(number int) bool {
	response := member.Must(http.Get(c.members[number].URL() + "/metrics"))
	defer response.Body.Close()
	return strings.Contains(string(member.Must(io.ReadAll(response.Body))), `etcd_server_is_leader{shard="1"} 1`)
}

// enableAuth returns two clients of a member. The second may write only /a/user.
func (c cluster) enableAuth(at int) (root, user *clientv3.Client) {
	client := c.clients[at]
	for _, name := range []string{"root", "user"} {
		c.check(client.UserAdd(c.ctx, name, name))
		c.check(client.RoleAdd(c.ctx, name))
		c.check(client.UserGrantRole(c.ctx, name, name))
	}
	c.check(client.RoleGrantPermission(c.ctx, "user", "/a/user", "", clientv3.PermissionType(clientv3.PermWrite)))
	c.check(client.AuthEnable(c.ctx))
	return c.logIn(at, "root"), c.logIn(at, "user")
}

func (c cluster) logIn(at int, name string) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{c.members[at].Address}, Username: name, Password: name, Logger: zap.NewNop()}))
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// findNone returns an error unless a read finds no key with the prefix.
func (c cluster) findNone(client *clientv3.Client, prefix string) error {
	got, err := client.Get(c.ctx, prefix, clientv3.WithPrefix())
	if err == nil && got.Count > 0 {
		return fmt.Errorf("%s still exists", got.Kvs[0].Key)
	}
	return err
}

func (c cluster) countInLog(number int, pattern string) int {
	return len(regexp.MustCompile(pattern).FindAll(member.Must(os.ReadFile(c.members[number].LogPath())), -1))
}
