//go:build root

package backlog

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	health "google.golang.org/grpc/health/grpc_health_v1"

	"kontiki/tests/member"
)

const (
	// Most of writerCount large puts must wait for their turn.
	writerCount = 64
	// patience is the time after which the writers give up.
	patience = 500 * time.Millisecond
)

func largeValue() string { return member.RandomValue(200_000) }

// Goal: a large put that its client has given up is dropped, or is applied before a later deletion.
func TestAbandonedWrites(t *testing.T) {
	endings := map[string]func(cluster, *clientv3.Client){
		"cancel": func(c cluster, client *clientv3.Client) {
			ctx, cancel := context.WithCancel(c.ctx)
			time.AfterFunc(patience, cancel)
			putLarge(ctx, client, dataPrefix)
			// The member reads this call after the cancels.
			c.check(health.NewHealthClient(client.ActiveConnection()).Check(c.ctx, &health.HealthCheckRequest{}))
		},
		"disconnect": func(c cluster, client *clientv3.Client) {
			time.AfterFunc(patience, func() { _ = client.ActiveConnection().Close() })
			putLarge(c.ctx, client, dataPrefix)
			// A client cannot learn when the member has noticed.
			time.Sleep(patience)
		},
		"deadline": func(c cluster, client *clientv3.Client) {
			putLarge(serverDeadline{c.ctx, time.Now().Add(patience)}, client, dataPrefix)
		},
	}
	for role, at := range map[string]int{"leader": leader, "follower": follower} {
		for name, putAndGiveUp := range endings {
			t.Run(name+"/"+role, func(t *testing.T) {
				c, resume := startWithoutCommits(t)
				putAndGiveUp(c, c.connect(at))
				time.AfterFunc(100*time.Millisecond, resume)
				c.check(c.clients[at].Delete(c.ctx, dataPrefix, clientv3.WithPrefix()))
				// Connections take turns by bytes, so no earlier put still waits after these.
				c.checkNone(putLarge(c.ctx, c.clients[at], "later/"))
				if count := c.countKeys(dataPrefix); count > 0 {
					t.Errorf("%d deleted keys have come back", count)
				}
			})
		}
	}
}

// Goal: a JSON client that half-closes its connection has not given up, even if its large put must wait. etcd cancels it.
func TestHalfClosedWrites(t *testing.T) {
	c, resume := startWithoutCommits(t)
	time.AfterFunc(2*patience, resume)
	m := c.members[follower]
	c.checkNone(together(writerCount, func(number int) error {
		connection, err := net.Dial("tcp", m.Address)
		if err != nil {
			return err
		}
		context.AfterFunc(c.ctx, func() { _ = connection.Close() })
		body := member.Must(json.Marshal(map[string][]byte{"key": fmt.Append(nil, dataPrefix, number), "value": []byte(largeValue())}))
		request := member.Must(http.NewRequest(http.MethodPost, m.URL()+"/v3/kv/put", bytes.NewReader(body)))
		if err := errors.Join(request.Write(connection), connection.(*net.TCPConn).CloseWrite()); err != nil {
			return err
		}
		response, err := http.ReadResponse(bufio.NewReader(connection), request)
		if err == nil && response.StatusCode != http.StatusOK {
			return errors.New(response.Status)
		}
		return err
	})())
	if count := c.countKeys(dataPrefix); count != writerCount {
		t.Errorf("%d of %d keys exist", count, writerCount)
	}
}

// serverDeadline is a deadline that the client sends, but does not enforce. So no cancel follows it.
type serverDeadline struct {
	context.Context
	at time.Time
}

func (d serverDeadline) Deadline() (time.Time, bool) { return d.at, true }

// startWithoutCommits starts a cluster in which the syncs of both followers hang until resume is called.
func startWithoutCommits(t *testing.T) (c cluster, resume func()) {
	c, disks := startOnDisks(t, member.Subject(t))
	for _, client := range c.clients {
		c.check(client.Put(c.ctx, "key", ""))
	}
	resumeFollower, resumeThird := disks[follower].Hang(), disks[third].Hang()
	resume = func() {
		resumeFollower()
		resumeThird()
	}
	t.Cleanup(resume)
	return c, resume
}

func putLarge(ctx context.Context, client *clientv3.Client, prefix string) (failures []error) {
	return together(writerCount, func(number int) error {
		_, err := client.Put(ctx, fmt.Sprint(prefix, number), largeValue())
		return err
	})()
}

func (c cluster) countKeys(prefix string) int64 {
	response, err := c.clients[leader].Get(c.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	c.check(response, err)
	return response.Count
}
