package secure

import (
	"encoding/binary"
	"io"
	"net"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

// serveDNS answers for one name with SRV records of localhost at the ports of these URLs. If they are truncated, they are to
// be had over TCP only. It returns the flag that names this server.
func serveDNS(t *testing.T, name string, urls []string, isTruncated bool) string {
	respond := func(bytes []byte, isTruncated bool) []byte {
		var message dnsmessage.Message
		member.Must(0, message.Unpack(bytes))
		message.Response = true
		switch asked := message.Questions[0].Name; {
		case strings.HasSuffix(asked.String(), "broken.test."):
			message.RCode = dnsmessage.RCodeServerFailure
		case asked.String() != name && strings.HasSuffix(asked.String(), "refusing.test."):
			message.RCode = dnsmessage.RCodeRefused
		case asked.String() != name:
			message.RCode = dnsmessage.RCodeNameError
		case isTruncated:
			message.Truncated = true
		default:
			for _, one := range urls {
				port := member.Must(strconv.Atoi(member.Must(url.Parse(one)).Port()))
				message.Answers = append(message.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: asked, Class: dnsmessage.ClassINET},
					Body:   &dnsmessage.SRVResource{Target: dnsmessage.MustNewName("localhost."), Port: uint16(port)},
				})
			}
		}
		return member.Must(message.Pack())
	}
	address := member.FreeAddress(t)
	packets, streams := member.Must(net.ListenPacket("udp", address)), member.Must(net.Listen("tcp", address))
	t.Cleanup(func() { _, _ = packets.Close(), streams.Close() })
	go func() {
		question := make([]byte, 512)
		for size, from, err := packets.ReadFrom(question); err == nil; size, from, err = packets.ReadFrom(question) {
			_, _ = packets.WriteTo(respond(question[:size], isTruncated), from)
		}
	}()
	go func() {
		for stream, err := streams.Accept(); err == nil; stream, err = streams.Accept() {
			var size uint16
			member.Must(0, binary.Read(stream, binary.BigEndian, &size))
			response := respond(member.Must(io.ReadAll(io.LimitReader(stream, int64(size)))), false)
			_, _ = stream.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
			_ = stream.Close()
		}
	}()
	return "--discovery-dns-server=" + address
}

// TestSRV: three members find each other by records, with and without TLS. The name of the other scheme may be
// refused. Errors name what was looked up.
func TestSRV(t *testing.T) {
	t.Parallel()
	for _, options := range []member.Options{
		{Discover: func(urls []string) []string {
			return []string{serveDNS(t, "_etcd-server._tcp.refusing.test.", urls, false), "--discovery-srv=refusing.test"}
		}},
		{SecurePeers: true, Discover: func(urls []string) []string {
			return []string{serveDNS(t, "_etcd-server-ssl-b._tcp.cluster.test.", urls, true), "--discovery-srv=cluster.test",
				"--discovery-srv-name=b", "--peer-auto-tls"}
		}},
	} {
		checkOneCluster(t, member.ClusterOf(t, member.Subject(t), 3, options))
	}
	server := serveDNS(t, "_etcd-server._tcp.cluster.test.", []string{"http://localhost:1"}, false)
	checkNoStart(t, "_etcd-server._tcp.cluster.test name [http://localhost:1]", server, "--discovery-srv=cluster.test")
	checkNoStart(t, "cannot look up the SRV records _etcd-server-ssl._tcp.broken.test", server, "--discovery-srv=broken.test")
	checkNoStart(t, "cannot look up the SRV records _etcd-server._tcp.refusing.test", server, "--discovery-srv=refusing.test")
	checkNoStart(t, "choose one of", server, "--discovery-srv=cluster.test", "--initial-cluster=default="+member.FixedPeerURL)
}

// TestDiscoveryService: three members of kontiki find each other at an etcd with TLS and users, and three of etcd at a kontiki.
// A fourth is refused, and a restart needs no service.
func TestDiscoveryService(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	own := ca.Issue("member", "")
	for _, kinds := range [][2]member.Kind{{member.Newest(t), member.Subject(t)}, {member.Subject(t), member.Newest(t)}} {
		service := startSecure(t, kinds[0], ca)
		enableAuth(t, service)
		flags := []string{"--discovery-token=t", "--discovery-endpoints=https://" + service.SecureAddress,
			"--discovery-cacert", ca.CertFile, "--discovery-cert", own.CertFile, "--discovery-key", own.KeyFile,
			"--discovery-user=root", "--discovery-password", as("root").Password, "--discovery-dial-timeout=30s", "--discovery-request-timeout=30s"}
		checkNoStart(t, "etcdctl put /_etcd/registry/t/_config/size", flags...)
		member.Must(connect(t, as("root"), service.Address).Put(patient(t), "/_etcd/registry/t/_config/size", "3"))
		members := member.ClusterOf(t, kinds[1], 3, member.Options{Discover: func([]string) []string { return flags }})
		checkNoStart(t, "has its 3 members already", flags...)
		service.Kill(t)
		members[0].Kill(t)
		members[0].Restart(t)
		checkOneCluster(t, members)
	}
}
