//go:build guest

package guest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// clientPort is that of member 0. The other members have the following ones.
const clientPort = 3000

// cluster has all its members in one guest. Member N keeps its data below /data/N.
type cluster struct {
	*guest
	size               int
	environment, flags string
	// clients has a client for each member, while they run.
	clients []*clientv3.Client
}

// newCluster returns stopped members. The end of the test kills them.
func (g *guest) newCluster(t *testing.T, size int, flags string) *cluster {
	c := &cluster{guest: g, size: size, flags: flags}
	t.Cleanup(func() {
		c.kill(t)
		if t.Failed() {
			t.Log(g.run(t, "tail -n 12 /tmp/*.log"))
		}
	})
	return c
}

// start returns once all members serve.
func (c *cluster) start(t *testing.T) {
	t.Helper()
	peerURL := func(number int) string { return "http://" + net.JoinHostPort(c.peerAddress, fmt.Sprint(4000+number)) }
	var all []string
	for number := range c.size {
		all = append(all, fmt.Sprintf("m%d=%s", number, peerURL(number)))
	}
	script := "rm -f /tmp/*.log"
	for number := range c.size {
		script += fmt.Sprintf("\n: >/tmp/%[1]d.log; %[2]s kontiki --name m%[1]d --data-dir /data/%[1]d/member "+
			"--heartbeat-interval 200 "+
			"--listen-client-urls http://0.0.0.0:%[3]d --advertise-client-urls http://127.0.0.1:%[3]d "+
			"--listen-peer-urls %[4]s --initial-advertise-peer-urls %[4]s --initial-cluster %[5]s %[6]s >/tmp/%[1]d.log 2>&1 &"+
			"\necho $! >/tmp/%[1]d.pid", number, c.environment, clientPort+number, peerURL(number), strings.Join(all, ","), c.flags)
	}
	c.run(t, script)
	for number := range c.size {
		await(t, func(context.Context) error {
			// A member that has exited fails the test at once.
			if c.run(t, fmt.Sprintf(`for file in /tmp/*.pid; do read pid <$file; kill -0 $pid; done
				grep -c 'ready to serve' /tmp/%d.log || true`, number)) == "0" {
				return errors.New("a member does not become ready")
			}
			return nil
		})
		c.clients = append(c.clients, member.Must(clientv3.New(clientv3.Config{Endpoints: c.endpoints[number:][:1], Logger: zap.NewNop()})))
	}
}

// kill returns once the members have exited.
func (c *cluster) kill(t *testing.T) {
	t.Helper()
	c.run(t, `pids=$(cat /tmp/*.pid 2>/dev/null) || exit 0
		rm /tmp/*.pid; kill -9 $pids || true
		for pid in $pids; do while [ -e /proc/$pid ]; do sleep 0.05; done; done`)
	for _, client := range c.clients {
		_ = client.Close()
	}
	c.clients = nil
}

// awaitMetric waits until member 0 has this value of a series.
func (c *cluster) awaitMetric(t *testing.T, series string, value int) {
	t.Helper()
	c.await(t, fmt.Sprintf(`line=$(wget -qO- http://127.0.0.1:%d/metrics | grep '^%s '); echo "$line"; [ "${line##* }" = %d ]`,
		clientPort, series, value))
}
