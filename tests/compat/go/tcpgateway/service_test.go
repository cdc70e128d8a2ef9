//go:build root

package tcpgateway

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/http2"

	"kontiki/tests/member"
)

// Goal: a watch leaves a follower whose disk hangs or is full, and the follower serves again afterwards.
func TestStalledMember(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"hanging", "full"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			var disk *member.Disk
			members := member.ClusterOf(t, member.Subject(t), 3, member.Options{AdvertiseOwnURL: true, Prepare: func(directory string, _ []string) {
				if disk == nil {
					disk = member.NewDisk(t, directory)
				}
			}})
			victim, writer := members[0], connect(t, nil, members[1].Address)
			if metric(victim, "etcd_server_is_leader") == 1 {
				victim.Stop(t)
				victim.Restart(t)
			}
			g := member.StartGateway(t, victim.Kind, []string{victim.Address}, "--min-patience=2s")
			g.AwaitSum(3, "member_state", "serving")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			events := connect(t, nil, g.Address).Watch(ctx, "key", clientv3.WithRev(1))
			put := func(key string, size int) {
				member.Await(t, func() error {
					_, err := writer.Put(patient(t), key, member.RandomValue(size))
					return err
				})
			}
			var heal func()
			if fault == "full" {
				heal = fill(victim.DataDir)
			} else {
				heal = disk.Hang()
			}
			defer heal()
			// The log has reserved some room.
			applied := func(m *member.Member) float64 { return metric(m, "etcd_server_proposals_applied_total") }
			for count := 0; applied(members[1]) < applied(victim)+20; count++ {
				if put("filler", 1<<20); count > 200 {
					t.Fatal("the follower keeps up")
				}
			}
			put("key", 0)
			defer time.AfterFunc(time.Minute, cancel).Stop()
			if len((<-events).Events) == 0 {
				t.Fatal("the watch has missed the put")
			}
			g.AwaitLog(t, "applies no entries", func() {})
			heal()
			g.AwaitSum(3, "member_state", "serving")
		})
	}
}

// fill takes all free space of a directory's file system.
func fill(directory string) (free func()) {
	file := member.Must(os.Create(filepath.Dir(member.Must(filepath.EvalSymlinks(directory))) + "/filler"))
	defer file.Close()
	for offset := int64(0); syscall.Fallocate(int(file.Fd()), 0, offset, 1<<20) == nil; {
		offset += 1 << 20
	}
	return func() { _ = os.Remove(file.Name()) }
}

// Goal: while a stopping member waits for a slow client, it refuses new connections, so the gateway uses other members.
func TestStoppingMember(t *testing.T) {
	t.Parallel()
	c := newCluster(t, member.Subject(t))
	g, victim := c.gateway(t, c.endpoints, "--min-patience=2s"), c.members[0]
	slow := member.Must(net.Dial("tcp", victim.Address))
	defer slow.Close()
	member.Must(io.WriteString(slow, http2.ClientPreface))
	frames := http2.NewFramer(slow, slow)
	member.Must(0, frames.WriteSettings())
	member.Must(frames.ReadFrame())
	victim.Signal(syscall.SIGTERM)
	for member.Must(frames.ReadFrame()).Header().Type != http2.FrameGoAway {
	}
	if _, err := net.Dial("tcp", c.endpoints[0]); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a new connection to the stopping member: %v", err)
	}
	c.checkNewConnections(g)
	if strings.Contains(g.Log(), "--cert") {
		t.Error("the log blames the certificate")
	}
}

// Goal: a member that closes each connection after its TLS handshake gets no clients.
func TestFailedHandshakes(t *testing.T) {
	t.Parallel()
	c := newCluster(t, member.Subject(t))
	g := c.gateway(t, c.endpoints, "--min-patience=2s")
	c.members[0].Stop(t)
	c.members[0].AddFlags("--client-cert-allowed-hostname=other.test")
	c.members[0].Restart(t)
	g.AwaitSum(1, "member_state", c.endpoints[0], "rejecting")
	c.checkNewConnections(g)
}

// checkNewConnections makes requests without a retry, each on a connection of its own.
func (c *cluster) checkNewConnections(g *member.Gateway) {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}}
	for range 12 {
		if response, err := client.Get("https://" + g.Address + "/version"); err != nil {
			c.t.Error(err)
		} else {
			_ = response.Body.Close()
		}
	}
}
