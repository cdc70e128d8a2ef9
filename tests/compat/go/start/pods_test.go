//go:build root

package start

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

// referral is a code for which serveNames sends an empty response, as a server without recursion does.
const referral dnsmessage.RCode = 14

// referralForIPv4 is the same, but an SOA record proves that the name has no IPv6 address.
const referralForIPv4 dnsmessage.RCode = 13

// serveNames is the name server until the test ends. Each name whose code is a success has the loopback address.
func serveNames(t *testing.T, search string, codeOf func(name string) dnsmessage.RCode) {
	socket := member.Must(net.ListenPacket("udp", "127.0.0.1:53"))
	t.Cleanup(func() { _ = socket.Close() })
	replace(t, "/etc/nsswitch.conf", "hosts: dns\n")
	replace(t, "/etc/resolv.conf", "nameserver 127.0.0.1\noptions ndots:5\nsearch "+search+"\n")
	go func() {
		buffer := make([]byte, 1500)
		for size, from, err := socket.ReadFrom(buffer); err == nil; size, from, err = socket.ReadFrom(buffer) {
			var message dnsmessage.Message
			member.Must(0, message.Unpack(buffer[:size]))
			question := message.Questions[0]
			message.Response, message.RecursionAvailable, message.RCode = true, true, codeOf(question.Name.String())
			if message.RCode == referralForIPv4 && question.Type == dnsmessage.TypeAAAA {
				message.RCode, message.Authorities = dnsmessage.RCodeSuccess, []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: dnsmessage.MustNewName("test."), Class: dnsmessage.ClassINET},
					Body:   &dnsmessage.SOAResource{NS: question.Name, MBox: question.Name},
				}}
			} else if message.RCode == referral || message.RCode == referralForIPv4 {
				message.RCode, message.RecursionAvailable, message.Additionals = dnsmessage.RCodeSuccess, false, nil
			} else if message.RCode == dnsmessage.RCodeSuccess && question.Type == dnsmessage.TypeA {
				message.Answers = []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class},
					Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}},
				}}
			}
			_, _ = socket.WriteTo(member.Must(message.Pack()), from)
		}
	}()
}

// TestShortPodNames: while the lookup of a pod fails, that pod may have the data, so no new cluster is bootstrapped.
func TestShortPodNames(t *testing.T) {
	for _, failure := range []dnsmessage.RCode{dnsmessage.RCodeRefused, dnsmessage.RCodeServerFailure, referral, referralForIPv4} {
		t.Run(failure.String(), func(t *testing.T) {
			var isFixed atomic.Bool
			serveNames(t, "pods.test other.test", func(name string) dnsmessage.RCode {
				if name == "a-0.b.pods.test." {
					return dnsmessage.RCodeSuccess
				} else if name == "a-1.b.pods.test." && !isFixed.Load() {
					return failure
				}
				return dnsmessage.RCodeNameError
			})
			replicas, authority := filepath.Join(t.TempDir(), "replicas"), member.NewAuthority(t)
			member.Must(0, os.WriteFile(replicas, []byte("1"), 0o644))
			flags := append(authority.Flags("peer-", authority.Issue("pod", "a-0.b")), "--replicas-file="+replicas, "--initial-cluster=",
				"--initial-advertise-peer-urls=https://a-0.b:2380", "--listen-peer-urls=https://127.0.0.1:2380")
			m := member.Start(t, member.Subject(t), member.Options{Flags: flags, MayFail: true})
			m.AwaitLog(t, "pod 1 does not respond", func() {
				if strings.Contains(m.Log(), "bootstrapping a new cluster") {
					t.Fatal("the failed lookup counted as an absent pod")
				}
			})
			isFixed.Store(true)
			m.AwaitLog(t, member.ReadyLine, func() {})
		})
	}
}
