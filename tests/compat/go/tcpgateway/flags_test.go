//go:build root

package tcpgateway

import (
	"net"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

func checkRejected(t *testing.T, flags string, code int, text string) {
	t.Helper()
	cmd := exec.CommandContext(patient(t), member.Subject(t).Binary, strings.Fields("gateway start "+flags)...)
	if out, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
		t.Errorf("%q: %v, %s", flags, cmd.ProcessState, out)
	}
}

// Goal: a gateway that cannot work exits with the cause and the remedy.
func TestWrongFlags(t *testing.T) {
	t.Parallel()
	taken := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer taken.Close()
	checkRejected(t, "--endpoint a:1", 2, "'--endpoints'")
	checkRejected(t, "--endpoints a:1,b", 2, `"b" is not valid; use host:port`)
	checkRejected(t, "--endpoints=", 2, "use host:port")
	checkRejected(t, "--endpoints \xff:1", 2, "UTF-8")
	checkRejected(t, "--listen-addr 23790", 2, "use host:port")
	checkRejected(t, "--min-patience 400", 2, "with its unit")
	checkRejected(t, "--cluster-id 0", 2, "hexadecimal")
	checkRejected(t, "--cert a", 2, "--key")
	checkRejected(t, "--trusted-ca-file missing", 1, "check --trusted-ca-file")
	checkRejected(t, "--listen-addr "+taken.Addr().String(), 1, "in use; stop the process that has it, or change --listen-addr")
	checkRejected(t, "--listen-addr 127.0.0.1:0 --metrics-addr 192.0.2.9:1", 1, "not an address of this machine; change --metrics-addr")
	checkRejected(t, "--endpoints localhost:23790", 1, "own address")
	checkRejected(t, "--listen-addr :2379", 1, "own address")
}

// Goal: under the name etcd, the command has each flag of etcd's, and ignores a wrong scheme as that does.
func TestAsEtcd(t *testing.T) {
	t.Parallel()
	kind, link := member.Subject(t), t.TempDir()+"/etcd"
	member.Must(0, os.Symlink(kind.Binary, link))
	kind.Binary = link
	help := func(kind member.Kind) string {
		return string(member.Must(exec.Command(kind.Binary, "gateway", "start", "--help").Output()))
	}
	own := help(kind)
	for _, flag := range regexp.MustCompile(`--[a-z-]+`).FindAllString(help(member.Newest(t)), -1) {
		if !strings.Contains(own, flag) {
			t.Errorf("%s is missing", flag)
		}
	}
	m := member.Start(t, member.Older(t), member.Options{AdvertiseOwnURL: true})
	member.StartGateway(t, kind, []string{m.Address}, "--trusted-ca-file", member.NewAuthority(t).CertFile).AwaitSum(1, "serving")
	g := member.StartGateway(t, kind, []string{"https://" + m.Address + "/"}, "--retry-delay=0", "--insecure-discovery=false", "--discovery-srv=", "--trusted-ca-file=")
	member.Must(connect(t, nil, g.Address).Put(patient(t), "key", ""))
}

// Goal: SRV records name the members. Unless discovery is insecure, their certificates must be for the domain.
func TestDiscovery(t *testing.T) {
	t.Parallel()
	ca, kind := member.NewAuthority(t), member.Subject(t)
	m := member.Start(t, kind, member.Options{AdvertiseOwnURL: true, Secure: true, Flags: ca.Flags("", ca.Issue("member", "localhost,own.test"))})
	serveDNS(t, map[string]string{"_etcd-client-ssl._tcp.own.test.": m.SecureAddress, "_etcd-client-ssl._tcp.other.test.": m.SecureAddress,
		"_etcd-client-b._tcp.own.test.": m.Address})
	member.StartGateway(t, kind, nil, "--discovery-srv=own.test", "--trusted-ca-file", ca.CertFile).AwaitSum(1, "serving")
	member.StartGateway(t, kind, nil, "--discovery-srv=own.test", "--discovery-srv-name=b", "--insecure-discovery").AwaitSum(1, "serving")
	member.StartGateway(t, kind, []string{m.Address}, "--discovery-srv=empty.test").AwaitSum(1, "serving")
	checkRejected(t, "--discovery-srv=own.test --discovery-srv-name=b", 1, "has no SRV records; check --discovery-srv")
	misled := member.StartGateway(t, kind, nil, "--discovery-srv=other.test", "--trusted-ca-file", ca.CertFile)
	misled.AwaitLog(t, `not for \"other.test\"`, func() {})
	misled.AwaitSum(0, "serving")
}

// serveDNS becomes the name server of the tests' namespaces. It has an SRV record of localhost for the port of each address.
func serveDNS(t *testing.T, addresses map[string]string) {
	packets, config := member.Must(net.ListenPacket("udp", "127.0.0.1:53")), t.TempDir()+"/resolv.conf"
	member.Must(0, os.WriteFile(config, []byte("nameserver 127.0.0.1\n"), 0o644))
	member.Must(0, syscall.Mount(config, "/etc/resolv.conf", "", syscall.MS_BIND, ""))
	t.Cleanup(func() { _, _ = packets.Close(), syscall.Unmount("/etc/resolv.conf", syscall.MNT_DETACH) })
	go func() {
		query := make([]byte, 512)
		for size, from, err := packets.ReadFrom(query); err == nil; size, from, err = packets.ReadFrom(query) {
			var message dnsmessage.Message
			member.Must(0, message.Unpack(query[:size]))
			message.Response, message.RCode = true, dnsmessage.RCodeNameError
			if name := message.Questions[0].Name; addresses[name.String()] != "" {
				message.RCode, message.Answers = dnsmessage.RCodeSuccess, []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: name, Class: dnsmessage.ClassINET},
					Body:   &dnsmessage.SRVResource{Target: dnsmessage.MustNewName("localhost."), Port: netip.MustParseAddrPort(addresses[name.String()]).Port()},
				}}
			}
			_, _ = packets.WriteTo(member.Must(message.Pack()), from)
		}
	}()
}
