//go:build root

package start

import (
	"context"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

// reach checks that etcdctl, kontiki ctl and kontiki-load all reach a member by a name.
func reach(t *testing.T, m *member.Member, name string) {
	load := os.Getenv("KONTIKI_LOAD_BIN")
	if load == "" {
		t.Fatal("KONTIKI_LOAD_BIN must name kontiki-load; `tools/test root` sets it")
	}
	_, port, _ := net.SplitHostPort(m.Address)
	words := []string{"get", "key", "--endpoints", name + ":" + port, "--dial-timeout=1s", "--command-timeout=30s"}
	for _, command := range []*exec.Cmd{
		exec.Command(member.Etcdctls(t)[0], words...),
		exec.Command(m.Kind.Binary, append([]string{"ctl"}, words...)...),
		exec.Command(load, "put", "--total=10", "--endpoints", name+":"+port),
	} {
		if out, err := command.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
}

// TestNamesInHostsFile: a trailing dot does not matter, and neither does a first address that refuses or is silent.
func TestNamesInHostsFile(t *testing.T) {
	useHosts(t, "127.0.0.2 refusing.test\n192.0.2.9 silent.test\n127.0.0.1 plain.test dotted.test. refusing.test silent.test\n")
	replace(t, "/etc/host.conf", "")
	member.Must(exec.Command("ip", "route", "add", "192.0.2.9", "dev", "lo").Output())
	t.Cleanup(func() { member.Must(exec.Command("ip", "route", "delete", "192.0.2.9").Output()) })
	m := member.Cluster(t, member.Subject(t), 1)[0]
	for _, name := range []string{"plain.test.", "dotted.test", "refusing.test", "silent.test"} {
		t.Run(name, func(t *testing.T) { reach(t, m, name) })
	}
}

// TestSlowNameServer: a lookup may take longer than --dial-timeout.
func TestSlowNameServer(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	serveNames(t, "test", func(string) dnsmessage.RCode {
		time.Sleep(600 * time.Millisecond)
		return dnsmessage.RCodeSuccess
	})
	reach(t, m, "slow.test.")
}

// TestPeerNamesInHostsFile: members that know each other by names with a trailing dot form a cluster.
func TestPeerNamesInHostsFile(t *testing.T) {
	useHosts(t, "127.0.0.1 peer.test\n")
	withBoth(t, func(t *testing.T, kind member.Kind) {
		addresses := map[string]string{"a": member.FreeAddress(t), "b": member.FreeAddress(t)}
		url := func(name string) string { return strings.Replace(addresses[name], "127.0.0.1", "http://peer.test.", 1) }
		var members []*member.Member
		for name, address := range addresses {
			m := member.Start(t, kind, member.Options{MayFail: true, Flags: []string{"--name=" + name, "--listen-peer-urls=http://" + address,
				"--initial-advertise-peer-urls=" + url(name), "--initial-cluster=a=" + url("a") + ",b=" + url("b")}})
			members = append(members, m)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, m := range members {
			m.AwaitReadyLine(t)
			if _, err := connect(t, m).Put(ctx, "key", ""); err != nil {
				t.Fatal(err)
			}
		}
	})
}
