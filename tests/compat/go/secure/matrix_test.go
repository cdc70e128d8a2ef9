package secure

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// securePair starts an etcd and a kontiki, each alone, with TLS on both ports.
func securePair(t *testing.T, trusted [][]byte, flags ...string) (etcd, kontiki *member.Member) {
	own, file := chain(newDraft()), writeCertificates(t, trusted)
	flags = slices.Concat(flags, own.flags(t, ""), own.flags(t, "peer-"), []string{"--trusted-ca-file", file, "--peer-trusted-ca-file", file})
	options := member.Options{Secure: true, SecurePeers: true, Flags: flags}
	return member.ClusterOf(t, member.Newest(t), 1, options)[0], member.ClusterOf(t, member.Subject(t), 1, options)[0]
}

const versionRequest = "GET /version HTTP/1.0\r\n\r\n"

// responds reports whether the response to a request has a text. It does not await the end of the connection, which the
// peer port of etcd may delay for seconds.
func responds(address string, config *tls.Config, request, want string) bool {
	socket := member.Must(net.Dial("tcp", address))
	defer socket.Close()
	_ = socket.SetDeadline(time.Now().Add(time.Minute))
	connection := tls.Client(socket, config)
	_, err := io.WriteString(connection, request)
	var response []byte
	for chunk := make([]byte, 4096); err == nil && !bytes.Contains(response, []byte(want)); {
		var count int
		count, err = connection.Read(chunk)
		response = append(response, chunk[:count]...)
	}
	return bytes.Contains(response, []byte(want))
}

func acceptsClient(m *member.Member, config *tls.Config) bool {
	return responds(m.SecureAddress, config, versionRequest, "etcdserver")
}

func acceptsPeer(m *member.Member, config *tls.Config) bool {
	address := strings.TrimPrefix(m.PeerURL, "https://")
	if m.Kind.Name == "kontiki" {
		return responds(address, config, joinQuestion, m.PeerURL)
	}
	return responds(address, config, versionRequest, "etcdserver")
}

// serveOnce accepts one connection, and reports whether its handshake succeeds.
func serveOnce(t *testing.T, s setup) (string, <-chan bool) {
	listener := member.Must(net.Listen("tcp", loopback+":0"))
	t.Cleanup(func() { _ = listener.Close() })
	accepted := make(chan bool, 1)
	go func() {
		if connection, err := listener.Accept(); err == nil {
			accepted <- tls.Server(connection, s.config(tls.VersionTLS13)).HandshakeContext(t.Context()) == nil
			<-t.Context().Done()
			_ = connection.Close()
		}
	}()
	return listener.Addr().String(), accepted
}

// etcdAcceptsServer connects with the configuration that etcdctl builds from --cacert.
func etcdAcceptsServer(t *testing.T, s setup, caFile string) bool {
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{Secure: &clientv3.SecureConfig{Cacert: caFile}}, zap.NewNop())
	if err != nil {
		return false
	}
	address, _ := serveOnce(t, s)
	connection, err := tls.Dial("tcp", address, config.TLS)
	if err == nil {
		_ = connection.Close()
	}
	return err == nil
}

// serverRejection returns the error of `kontiki ctl`, or "" if it accepts the server.
func serverRejection(t *testing.T, s setup, caFile string) string {
	address, accepted := serveOnce(t, s)
	ctl := exec.CommandContext(patient(t), member.Subject(t).Binary, "ctl", "--endpoints=https://"+address, "--cacert", caFile,
		"--dial-timeout=1m", "--command-timeout=1m", "get", "k")
	output := bufio.NewReader(member.Must(ctl.StderrPipe()))
	member.Must(0, ctl.Start())
	defer func() { _, _ = ctl.Process.Kill(), ctl.Wait() }()
	line := make(chan string, 1)
	go func() {
		text, err := output.ReadString('\n')
		if err != nil {
			text += err.Error()
		}
		line <- text
	}()
	for {
		select {
		case ok := <-accepted:
			if ok {
				return ""
			}
		case text := <-line:
			return strings.ReplaceAll(text, caFile, "FILE")
		}
	}
}

// rustValue matches Debug output, such as `Other(OtherError(UnsupportedCertVersion))`, `UnknownIssuer` or `[6, 8, 42]`.
var rustValue = regexp.MustCompile(`\b[A-Z][a-z]+[A-Z][a-z]+|\[\d+, `)

// TestCertificateMatrix: we accept no chain that etcd rejects, as that of a client, a peer or a server. Those that only
// we reject are known, and each error has a cause and a remedy.
func TestCertificateMatrix(t *testing.T) {
	t.Parallel()
	old := newDraft(isCA)
	cases := matrixCases(old)
	// No member starts with a malformed CA, so only the clients get those.
	isMalformed := func(der []byte) bool { _, err := x509.ParseCertificate(der); return err != nil }
	trusted := chain(old).trusted
	for name, s := range cases {
		if stricter[name] != invalidString {
			trusted = append(trusted, slices.DeleteFunc(slices.Clone(s.trusted), isMalformed)...)
		}
	}
	list := writeFile(t, old.revoke(2, revokedSerial))
	etcd, kontiki := securePair(t, trusted, "--client-crl-file", list, "--peer-crl-file", list)
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, caFile := cases[name], writeCertificates(t, cases[name].trusted)
			cause, isStricter := stricter[name]
			compare := func(role string, byEtcd, byUs, isStricter bool) {
				t.Helper()
				if byUs != (byEtcd && !isStricter) || strings.HasSuffix(name, ": plain") && !byUs {
					t.Errorf("as %s: accepted by etcd %v, by kontiki %v", role, byEtcd, byUs)
				}
			}
			for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
				config := s.config(version)
				compare("client with "+tls.VersionName(version), acceptsClient(etcd, config), acceptsClient(kontiki, config), isStricter)
			}
			config, lacksHost := s.config(tls.VersionTLS13), s.leaf.extensions[altNames] == nil
			compare("peer", acceptsPeer(etcd, config), acceptsPeer(kontiki, config), isStricter || lacksHost)
			byEtcd, text := etcdAcceptsServer(t, s, caFile), serverRejection(t, s, caFile)
			compare("server", byEtcd, text == "", isStricter)
			if isStricter && !byEtcd {
				t.Error("etcd rejects this too")
			}
			if text != "" && (!strings.Contains(text, cause) || !strings.Contains(text, "; ") || rustValue.MatchString(text)) {
				t.Errorf("no cause %q, or no remedy, in %s", cause, text)
			}
		})
	}
}

// TestAllowedNames: host names and common names match as in etcd, in each form and encoding.
func TestAllowedNames(t *testing.T) {
	t.Parallel()
	root := newDraft(isCA)
	etcd, kontiki := securePair(t, chain(root).trusted, "--peer-cert-allowed-cn", "Zoë,a_b,123",
		"--client-cert-allowed-hostname", "a.b.test,one.local,Upper.test,under_score.test,dot.test.,dash-.test,etcd.1,*.as.is,bare,10.0.0.1,[::1]")
	check := func(accepts func(*member.Member, *tls.Config) bool, want bool, apply change) {
		t.Helper()
		leaf := newDraft(apply)
		config := chain(leaf, root).config(tls.VersionTLS13)
		if byEtcd, byUs := accepts(etcd, config), accepts(kontiki, config); byEtcd != want || byUs != want {
			t.Errorf("%q with %q: accepted by etcd %v, by kontiki %v", leaf.subject, leaf.extensions[altNames], byEtcd, byUs)
		}
	}
	for name, want := range map[string]bool{
		"A.B.test": true, "*.b.test": true, "*.local": true, "upper.test": true, "under_score.test": true, "dot.test": true,
		"dot.test.": true, "dash-.test": true, "etcd.1": true, "*.as.is": true, "bare": true,
		"a.b.test.": false, "*.*.test": false, "a*.b.test": false, "a.*.test": false, "*.a.b.test": false, "b.test": false,
		"*": false, "": false, "x.as.is": false, "*.is": false, "10.0.0.1": false, "*.0.0.1": false, "a.b.test\x00.x": false,
	} {
		check(acceptsClient, want, hosts(dns("!"), dns(name)))
	}
	for address, want := range map[string]bool{"10.0.0.1": true, "::1": true, "10.0.0.2": false, "::10.0.0.1": false} {
		check(acceptsClient, want, hosts(ip(address)))
	}
	// Whether etcd parses this form depends on the Go that has built it.
	if mapped := chain(newDraft(hosts(ip("::ffff:10.0.0.1"))), root); !acceptsClient(kontiki, mapped.config(tls.VersionTLS13)) {
		t.Error("an IPv4 address in the form of IPv6 does not match")
	}
	check(acceptsClient, false, both(without(altNames), subject(commonName(asn1.TagUTF8String, "a.b.test"))))
	check(acceptsClient, false, hosts(uri("https://a.b.test"), email("a.b.test")))
	for name, want := range map[string]bool{
		"\x0cZoë": true, "\x14Zo\xeb": true, "\x1e\x00Z\x00o\x00\xeb": true, "\x1e\x00Z\x00o\x00\xeb\x00\x00": true,
		"\x14a_b": true, "\x16a_b": true, "\x12123": true, "\x13123": true,
		"\x0czoë": false, "\x14Zoë": false, "\x13a_b": false, "\x1aa_b": false, "\x0ca_b\x00": false, "\x0c": false,
	} {
		// The first byte is the type of the string.
		check(acceptsPeer, want, subject(commonName(name[0], name[1:])))
	}
	check(acceptsPeer, false, subject(commonName(asn1.TagUTF8String, "a_b"), commonName(asn1.TagUTF8String, "last")))
}

// TestListFormats: we also read the revocation lists with which etcd rejects every client.
func TestListFormats(t *testing.T) {
	t.Parallel()
	root := newDraft(isCA, keyOf("P-521"))
	good, revoked := chain(newDraft(), root), chain(newDraft(variations()["revoked"]), root)
	list := writeFile(t, block("X509 CRL", root.revoke(1, revokedSerial)))
	flags := append(good.flags(t, ""), "--trusted-ca-file", writeCertificates(t, good.trusted), "--client-crl-file", list)
	m := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: flags})
	if !acceptsClient(m, good.config(0)) || acceptsClient(m, revoked.config(0)) || strings.Contains(m.Log(), "matches no CA") {
		t.Error("a list of version 1 in PEM does not work")
	}
	m.AwaitLog(t, "is revoked; replace it", func() { acceptsClient(m, revoked.config(0)) })
}

// TestOneCertificateForAll: a cluster works with a self-signed CA as every member's certificate and as the trusted one.
func TestOneCertificateForAll(t *testing.T) {
	t.Parallel()
	s := chain(newDraft(isCA, keyOf("P-521")))
	flags := append(s.flags(t, "peer-"), "--peer-trusted-ca-file", writeCertificates(t, s.trusted))
	checkOneCluster(t, member.ClusterOf(t, member.Subject(t), 2, member.Options{SecurePeers: true, Flags: flags}))
}

// TestSystemCAs: without a CA file, members verify each other with the system's CAs, and only --peer-client-cert-auth
// makes them ask for a certificate.
func TestSystemCAs(t *testing.T) {
	root := newDraft(isCA)
	own, foreign := chain(newDraft(), root), chain(newDraft(), newDraft(isCA))
	t.Setenv("SSL_CERT_FILE", writeCertificates(t, slices.Concat(chain(newDraft(variations()["negative serial"])).trusted, own.trusted)))
	t.Setenv("SSL_CERT_DIR", t.TempDir())
	options := func(s setup, flags ...string) member.Options {
		return member.Options{SecurePeers: true, Flags: append(s.flags(t, "peer-"), flags...)}
	}
	for flag, warning := range map[string]string{"true": "every CA of the system", "false": "requires no certificate"} {
		with := options(own, "--peer-client-cert-auth="+flag)
		members := member.ClusterOf(t, member.Subject(t), 2, with)
		checkOneCluster(t, members)
		members[0].AwaitLog(t, warning, func() {})
		for _, m := range []*member.Member{members[0], member.ClusterOf(t, member.Newest(t), 1, with)[0]} {
			if !acceptsPeer(m, own.config(0)) || acceptsPeer(m, foreign.config(0)) != (flag == "false") {
				t.Errorf("%s accepts the wrong peers with --peer-client-cert-auth=%s", m.Kind.Name, flag)
			}
		}
	}
	untrusted := options(foreign)
	untrusted.MayFail = true
	member.ClusterOf(t, member.Subject(t), 2, untrusted)[0].AwaitLog(t, "not signed by a trusted CA", func() {})
	checkNoStart(t, "--peer-cert-allowed-cn=a needs --peer-trusted-ca-file",
		options(own, "--listen-peer-urls=https://127.0.0.1:0", "--peer-cert-allowed-cn=a").Flags...)
	t.Setenv("SSL_CERT_FILE", os.DevNull)
	checkNoStart(t, "found no CA certificates on this system", options(own, "--listen-peer-urls=https://127.0.0.1:0").Flags...)
}
