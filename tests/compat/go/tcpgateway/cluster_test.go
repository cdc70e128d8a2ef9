//go:build root

// Package tcpgateway tests `kontiki gateway start` in front of Kontiki and of etcd. It needs root, because all addresses are in
// namespaces that end with the tests. The tag limits adds the measurements.
package tcpgateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// clientHost is the number of a further host beside the three members.
const clientHost = 3

func TestMain(m *testing.M) { member.RunIsolated(m) }

// withBoth runs a test in front of Kontiki and of etcd.
func withBoth(t *testing.T, test func(*testing.T, member.Kind)) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Subject(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			test(t, kind)
		})
	}
}

// cluster has three members on hosts of their own, with mutual TLS at their endpoints.
type cluster struct {
	t         *testing.T
	links     *member.Links
	members   []*member.Member
	endpoints []string
	tls       *tls.Config
	// credentials are flags of a gateway.
	credentials []string
}

func newCluster(t *testing.T, kind member.Kind, flags ...string) *cluster {
	ca := member.NewAuthority(t)
	own := ca.Issue("application", "")
	c := &cluster{t: t, links: member.NewLinks(t, clientHost+1), tls: ca.Client(own), credentials: credentials(ca)}
	_, gatewayIP := c.links.Addresses(clientHost)
	c.members = member.ClusterOf(t, kind, 3, member.Options{Links: c.links, Flags: flags, FlagsOf: func(number int) []string {
		peerIP, clientIP := c.links.Addresses(number)
		c.endpoints = append(c.endpoints, clientIP+":2381")
		return append(ca.Flags("", ca.Issue("member", strings.Join([]string{"127.0.0.1", gatewayIP, peerIP, clientIP}, ","))),
			"--listen-client-urls="+member.OwnURL+",https://0.0.0.0:2381", "--advertise-client-urls=https://"+c.endpoints[number])
	}})
	t.Cleanup(func() {
		for _, m := range c.members {
			m.Kill(t)
		}
	})
	return c
}

func credentials(ca *member.Authority) []string {
	own := ca.Issue("gateway", "")
	return []string{"--trusted-ca-file", ca.CertFile, "--cert", own.CertFile, "--key", own.KeyFile}
}

// gateway returns a gateway with credentials, for which all members serve.
func (c *cluster) gateway(t *testing.T, endpoints []string, flags ...string) *member.Gateway {
	g := member.StartGateway(t, member.Subject(t), endpoints, append(flags, c.credentials...)...)
	g.AwaitSum(3, "member_state", "serving")
	return g
}

// find returns the number of the leader, or of a follower.
func (c *cluster) find(role string) (found int) {
	member.Await(c.t, func() error {
		for number, m := range c.members {
			if (metric(m, "etcd_server_is_leader") == 1) == (role == "leader") {
				found = number
				return nil
			}
		}
		return errors.New("no " + role)
	})
	return found
}

func (c *cluster) inflict(fault string, victim int) (heal func()) {
	switch fault {
	case "frozen":
		return freeze(c.t, c.members[victim])
	case "unplugged":
		return c.links.Unplug(victim)
	default:
		return c.links.Isolate(victim)
	}
}

// freeze returns when all threads of the process have stopped.
func freeze(t *testing.T, m *member.Member) (thaw func()) {
	m.Signal(syscall.SIGSTOP)
	member.Await(t, func() error {
		for _, stat := range threadFiles(m, "stat") {
			if !strings.Contains(stat, ") T ") {
				return errors.New("a thread still runs: " + stat)
			}
		}
		return nil
	})
	return func() { m.Signal(syscall.SIGCONT) }
}

func threadFiles(m *member.Member, name string) (texts []string) {
	directory := fmt.Sprintf("/proc/%d/task/", m.Pid())
	for _, thread := range member.Must(os.ReadDir(directory)) {
		if text, err := os.ReadFile(directory + thread.Name() + "/" + name); err == nil {
			texts = append(texts, string(text))
		}
	}
	return texts
}

func metrics(m *member.Member) string {
	response := member.Must(http.Get(m.URL() + "/metrics"))
	defer response.Body.Close()
	return string(member.Must(io.ReadAll(response.Body)))
}

func metric(m *member.Member, name string, values ...string) float64 {
	return member.SumSamples(metrics(m), name, values...)
}

// connect returns the official client with its default settings.
func connect(t *testing.T, config *tls.Config, endpoints ...string) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config, Logger: zap.NewNop()}))
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// patient has a deadline that is generous, for loaded machines.
func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func await(t *testing.T, event string, hasHappened func() bool) {
	t.Helper()
	member.Await(t, func() error {
		if !hasHappened() {
			return errors.New("timed out waiting for " + event)
		}
		return nil
	})
}
