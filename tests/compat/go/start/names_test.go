//go:build root

package start

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

// reach checks that etcdctl, kontiki ctl and kontiki-load all reach a member by a name.
func reach(t *testing.T, m *member.Member, name string) {
	load := os.Getenv("KONTIKI_LOAD_BIN")
	if load == "" {
		t.Fatal("KONTIKI_LOAD_BIN must name kontiki-load; `tools/test system` sets it")
	}
	_, port, _ := net.SplitHostPort(m.Address)
	words := []string{"get", "key", "--endpoints", name + ":" + port, "--dial-timeout=1s", "--command-timeout=30s"}
	for _, command := range []*exec.Cmd{
		exec.Command(member.Etcdctls(t)[0], words...),
		exec.Command(m.Kind.Binary, append([]string{"ctl"}, words...)...),
		exec.Command(load, "put", "--total=10", "--endpoints", name+":"+port),
	} {
		succeed(t, command)
	}
}

func succeed(t *testing.T, command *exec.Cmd) {
	t.Helper()
	if out, err := command.CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", command, err, out)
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

// TestHostsFileAlone: a name in the hosts file needs no resolv.conf.
func TestHostsFileAlone(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	const prepare = `mount -t tmpfs none /etc; echo 127.0.0.1 plain.test >/etc/hosts; exec "$@"`
	for _, line := range clients(t, "--endpoints", strings.Replace(m.Address, "127.0.0.1", "plain.test", 1)) {
		succeed(t, run(t, append([]string{"unshare", "--mount", "sh", "-ec", prepare, "sh"}, line...)))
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

// TestUnansweredLookup: an endpoint whose lookup hangs does not hide the next one.
func TestUnansweredLookup(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	serveNames(t, "test", func(string) dnsmessage.RCode {
		<-t.Context().Done()
		return dnsmessage.RCodeServerFailure
	})
	// The lookup would fail only after the command.
	replace(t, "/etc/resolv.conf", "nameserver 127.0.0.1\noptions timeout:30 attempts:2\n")
	words := []string{"put", "key", "value", "--endpoints", "gone.test.:2379," + m.Address, "--command-timeout=20s"}
	succeed(t, exec.Command(member.Etcdctls(t)[0], words...))
	succeed(t, exec.Command(m.Kind.Binary, append([]string{"ctl"}, words...)...))
}

// TestSlowLookupBeforeSilentEndpoints: endpoints that are tried during a lookup do not use up the command's time.
func TestSlowLookupBeforeSilentEndpoints(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	serveNames(t, "test", func(string) dnsmessage.RCode {
		time.Sleep(300 * time.Millisecond)
		return dnsmessage.RCodeSuccess
	})
	silent := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	endpoints := strings.Replace(m.Address, "127.0.0.1", "slow.test.", 1) + "," + silent.Addr().String()
	succeed(t, exec.Command(m.Kind.Binary, "ctl", "get", "key", "--endpoints", endpoints, "--dial-timeout=1m", "--command-timeout=30s"))
}

// TestNameOfSource: clients pass through to the source of a migration although its lookup is slow. After that, new clients
// need no lookup.
func TestNameOfSource(t *testing.T) {
	source := member.ClusterOf(t, member.Newest(t), 1, member.Options{AdvertiseOwnURL: true})[0]
	var isBroken atomic.Bool
	serveNames(t, "test", func(string) dnsmessage.RCode {
		if isBroken.Load() {
			return dnsmessage.RCodeServerFailure
		}
		// The server takes the two queries of a lookup in turn. A silent search domain delays a lookup as much.
		time.Sleep(5500 * time.Millisecond)
		return dnsmessage.RCodeSuccess
	})
	replace(t, "/etc/resolv.conf", "nameserver 127.0.0.1\noptions timeout:30\n")
	flags := []string{"--migrate-from", strings.Replace(source.URL(), "127.0.0.1", "source.test.", 1)}
	m := member.ClusterOf(t, member.Subject(t), 1, member.Options{AdvertiseOwnURL: true, Flags: flags})[0]
	words := []string{"--from", source.URL(), "--endpoints", m.URL()}
	copier := exec.CommandContext(t.Context(), m.Kind.Binary, append([]string{"migrate", "start"}, words...)...)
	member.Must(0, copier.Start())
	t.Cleanup(func() { _ = copier.Wait() })
	member.Await(t, func() error {
		out, _ := exec.Command(m.Kind.Binary, append([]string{"migrate", "status", "-w", "json"}, words...)...).CombinedOutput()
		if !strings.Contains(string(out), `"following"`) {
			return errors.New(string(out))
		}
		return nil
	})
	for _, key := range []string{"slow", "broken"} {
		isBroken.Store(key == "broken")
		succeed(t, exec.Command(member.Etcdctls(t)[0], "put", key, "value", "--endpoints", m.URL(), "--command-timeout=30s"))
		if member.Must(connect(t, source).Get(t.Context(), key)).Count != 1 {
			t.Errorf("the source lacks the key %q", key)
		}
	}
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
