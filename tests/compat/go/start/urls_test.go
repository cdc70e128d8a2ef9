//go:build root

package start

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const hosts = "127.0.0.1 one.test alias.test\n127.0.0.2 two.test\n"

func connect(t *testing.T, m *member.Member) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Logger: zap.NewNop()}))
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func peerFlags(listed, advertised string) []string {
	return []string{"--initial-cluster=default=http://" + listed, "--initial-advertise-peer-urls=http://" + advertised}
}

// TestSpellings: a member may be listed under another spelling of its socket. It gets the same ids and URLs as in etcd.
func TestSpellings(t *testing.T) {
	useHosts(t, hosts)
	for listed, advertised := range map[string]string{
		"one.test:1": "127.0.0.1:1", "[::ffff:127.0.0.1]:1": "one.test:1", "ALIAS.test:1": "one.test.:1", "[0:0::1]:1": "[::1]:01",
	} {
		t.Run(listed, func(t *testing.T) {
			var lists []string
			for _, m := range member.Group(t, member.Options{Flags: peerFlags(listed, advertised)}, member.Newest(t), member.Subject(t)) {
				list := member.Must(connect(t, m).MemberList(t.Context()))
				lists = append(lists, fmt.Sprint(list.Header.ClusterId, list.Members))
			}
			if lists[0] != lists[1] {
				t.Error(lists)
			}
		})
	}
}

// TestOtherSocket: a member that is listed at another socket does not start.
func TestOtherSocket(t *testing.T) {
	useHosts(t, hosts)
	withBoth(t, func(t *testing.T, kind member.Kind) {
		for _, flags := range [][]string{
			peerFlags("two.test:1", "one.test:1"),
			peerFlags("one.test:2", "127.0.0.1:1"),
			append(peerFlags("192.0.2.9:2380", "localhost:2380"), "--listen-peer-urls=http://0.0.0.0:2380"),
		} {
			m := member.Start(t, kind, member.Options{Flags: flags, MayFail: true})
			member.Await(t, func() error {
				if !m.HasEnded() || !strings.Contains(m.Log(), "--initial-advertise-peer-urls") {
					return errors.New("the URLs were not rejected")
				}
				return nil
			})
		}
	})
}

// TestLateName: the start waits for a name that does not resolve yet.
func TestLateName(t *testing.T) {
	file := useHosts(t, "")
	m := member.Start(t, member.Subject(t), member.Options{Flags: peerFlags("one.test:1", "127.0.0.1:1"), MayFail: true})
	m.AwaitLog(t, "cannot resolve one.test", func() {})
	member.Must(0, os.WriteFile(file, []byte(hosts), 0o644))
	m.AwaitReadyLine(t)
}

// TestAddressOfHost: a member that listens on all interfaces need not advertise the address of its host.
func TestAddressOfHost(t *testing.T) {
	useHosts(t, "")
	member.Must(exec.Command("sh", "-ec", "ip address replace 192.0.2.1/32 dev lo; ip route add default dev lo src 192.0.2.1").Output())
	t.Cleanup(func() { member.Must(exec.Command("ip", "route", "delete", "default").Output()) })
	withBoth(t, func(t *testing.T, kind member.Kind) {
		member.Start(t, kind, member.Options{Flags: append(peerFlags("192.0.2.1:2380", "localhost:2380"), "--listen-peer-urls=http://0.0.0.0:2380")})
	})
}

// TestJoinByAddress: a member that was added by its name joins by its address, whatever it advertises.
func TestJoinByAddress(t *testing.T) {
	useHosts(t, hosts)
	withBoth(t, func(t *testing.T, kind member.Kind) {
		first, url := member.Cluster(t, kind, 1)[0], "http://"+member.FreeAddress(t)
		client, named := connect(t, first), strings.Replace(url, "127.0.0.1", "one.test", 1)
		added := member.Must(client.MemberAdd(t.Context(), []string{named})).Member
		first.Join(t, url, member.Options{Flags: []string{"--initial-advertise-peer-urls=" + member.FixedPeerURL}})
		member.Await(t, func() error {
			list, err := client.MemberList(t.Context())
			if err != nil {
				return err
			}
			for _, one := range list.Members {
				if one.ID == added.ID && one.Name == "m1" && one.PeerURLs[0] == named {
					return nil
				}
			}
			return fmt.Errorf("the members are %v", list.Members)
		})
	})
}
