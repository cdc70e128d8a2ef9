//go:build root

package tcpgateway

import (
	"crypto/tls"
	"net/http"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"kontiki/tests/member"
)

// Goal: applications leave a failed member while its fault lasts, and lose no read, session or event. For silence, the gateway
// needs no credentials.
func TestFailover(t *testing.T) {
	withBoth(t, func(t *testing.T, kind member.Kind) {
		c := newCluster(t, kind)
		known, anonymous := c.gateway(t, c.endpoints), member.StartGateway(t, member.Subject(t), c.endpoints)
		for _, trial := range []struct {
			fault, role string
			gateway     *member.Gateway
		}{{"frozen", "follower", anonymous}, {"isolated", "follower", known}, {"unplugged", "leader", known}} {
			known.AwaitSum(3, "member_state", "serving")
			g, victim := trial.gateway, c.find(trial.role)
			before := g.Sum("resets_total", c.endpoints[victim])
			applications := c.occupy(g, 120, c.endpoints[victim])
			heal := c.inflict(trial.fault, victim)
			if lost := finish(applications...); lost.failedGets+lost.endedSessions > 0 || g.Sum("resets_total", c.endpoints[victim]) == before {
				t.Errorf("%s %s: no reset, or the losses %+v", trial.fault, trial.role, lost)
			}
			heal()
		}
	})
}

// Goal: see each subtest. Their gateways list only a follower, so they prefer it to the members that they learn of.
func TestFrozenMember(t *testing.T) {
	t.Parallel()
	c := newCluster(t, member.Subject(t))
	number := c.find("follower")
	victim, listed := c.members[number], c.endpoints[number:number+1]
	pinned := func(t *testing.T, g *member.Gateway) (client *clientv3.Client) {
		await(t, "a connection to the listed member", func() bool {
			client = connect(t, c.tls, g.Address)
			member.Must(client.Get(patient(t), "key"))
			return g.Sum("connections", listed[0]) > 0
		})
		return client
	}

	// A reset fails writes, transactions and range streams, but no Get. A longer patience avoids that.
	t.Run("price of a reset", func(t *testing.T) {
		quick, slow := pinned(t, c.gateway(t, listed, "--min-patience=3s")), pinned(t, c.gateway(t, listed, "--min-patience=30s"))
		call := func(client *clientv3.Client, op clientv3.Op) chan error {
			ctx, result := patient(t), make(chan error, 1)
			go func() {
				_, err := client.Do(ctx, op)
				result <- err
			}()
			return result
		}
		thaw := freeze(t, victim)
		get, put := clientv3.OpGet("key"), clientv3.OpPut("key", "")
		read, waiting := call(quick, get), call(slow, put)
		streamed := make(chan error, 1)
		go func() {
			stream, err := clientv3.RetryKVClient(quick).RangeStream(patient(t), &pb.RangeRequest{Key: []byte("key")})
			if err == nil {
				_, err = stream.Recv()
			}
			streamed <- err
		}()
		for _, result := range []chan error{streamed, call(quick, put), call(quick, clientv3.OpTxn(nil, []clientv3.Op{get}, nil))} {
			if err := <-result; status.Code(err) != codes.Unavailable {
				t.Errorf("a call in flight has ended with %v", err)
			}
		}
		member.Must(0, <-read)
		thaw()
		member.Must(0, <-waiting)
	})

	// The member is not suspect yet, but the first handshake succeeds at another member.
	t.Run("new connection", func(t *testing.T) {
		g := c.gateway(t, listed, "--min-patience=4s")
		defer freeze(t, victim)()
		time.Sleep(500 * time.Millisecond)
		member.Must((&tls.Dialer{Config: c.tls}).DialContext(patient(t), "tcp", g.Address)).Close()
	})

	t.Run("no reset without a witness", func(t *testing.T) {
		g := c.gateway(t, listed, "--min-patience=2s")
		client := pinned(t, g)
		thawGateway := freeze(t, g.Member)
		time.Sleep(3 * time.Second)
		for _, m := range c.members {
			if m != victim {
				defer freeze(t, m)()
			}
		}
		thaw := freeze(t, victim)
		thawGateway()
		g.AwaitLog(t, "no member serves", func() {})
		g.AwaitSum(3, "member_state", "silent")
		if code, _ := g.Page("/health"); code != http.StatusServiceUnavailable {
			t.Errorf("/health responds with %d", code)
		}
		thaw()
		member.Must(client.Get(patient(t), "key", clientv3.WithSerializable()))
		g.AwaitSum(0, "resets_total")
	})
}
