package kubernetes

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"kontiki/tests/member"
)

// TestGaps: an API server lists nothing again when all packets between the members are lost for 2 s, ten times. The election
// timeout is the shortest that a cluster adapts to.
func TestGaps(t *testing.T) {
	const gaps, gap, rest = 10, 2 * time.Second, time.Second
	const pki = "/etc/kubernetes/pki/etcd/"
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	hosts := newHosts(t, 4)
	members, control := hosts[:3], hosts[3]
	startMembers(members, sample("stacked.yaml"), "")
	control.configureExternal(members[0])
	control.kubeadm("kubeconfig", "super-admin")
	control.kubeadm("control-plane", "apiserver")
	server := control.connect()
	// The command fails until the members have agreed on their feature level.
	member.Await(t, func() error {
		out, err := members[0].command(member.Subject(t).Binary, "timeouts", "set", "--heartbeat-interval=25", "--election-timeout=250",
			"--force", "--endpoints=https://127.0.0.1:2379",
			"--cacert", pki+"ca.crt", "--cert", pki+"healthcheck-client.crt", "--key", pki+"healthcheck-client.key").CombinedOutput()
		if err != nil {
			return fmt.Errorf("timeouts set: %w\n%s", err, out)
		}
		return nil
	})
	before := cacheInitializations(ctx, server)

	for number := range gaps {
		separate(members, "on")
		created := make(chan error, 1)
		go func() {
			created <- server.create(ctx, configMaps, fmt.Sprintf(`{"metadata": {"name": "c%d"}}`, number))
		}()
		select {
		case err := <-created:
			t.Fatalf("a write has ended during gap %d: %v", number, err)
		case <-time.After(gap):
		}
		separate(members, "off")
		member.Must(0, <-created)
		for _, h := range members {
			h.awaitMember()
		}
		time.Sleep(rest)
	}

	checkNoNewLists(ctx, t, server, before)
}

// separate turns the isolation of the hosts' bridge ports on or off. The bridge drops the packets between isolated ports.
func separate(hosts []*host, state string) {
	for _, h := range hosts {
		run(h.t, exec.Command("ip", "link", "set", h.name, "type", "bridge_slave", "isolated", state))
	}
}
