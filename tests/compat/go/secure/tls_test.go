package secure

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// health asks for /health over a new connection. It returns the common name of the server.
func health(m *member.Member, config *tls.Config) (string, error) {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: time.Minute}
	response, err := client.Get("https://" + m.SecureAddress + "/health")
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", errors.New(response.Status)
	}
	return response.TLS.PeerCertificates[0].Subject.CommonName, nil
}

// startSecure starts a member that requires client certificates. Its own is one for servers only.
func startSecure(t *testing.T, kind member.Kind, ca *member.Authority, flags ...string) *member.Member {
	own := ca.Issue("server", loopback, x509.ExtKeyUsageServerAuth)
	return member.Start(t, kind, member.Options{Secure: true, Flags: append(ca.Flags("", own), flags...)})
}

// TestClientRules: kontiki and etcd accept the same clients, by CA, revocation, host name, version and cipher.
func TestClientRules(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	good, revoked := ca.Issue("ann", "app.test"), ca.Issue("ann", "app.test")
	changed := func(change func(*tls.Config)) *tls.Config {
		config := ca.Client(good)
		change(config)
		return config
	}
	// etcd reads the list in DER only.
	list := filepath.Join(t.TempDir(), "list.der")
	block, _ := pem.Decode(member.Must(os.ReadFile(ca.Revoke(revoked))))
	member.Must(0, os.WriteFile(list, block.Bytes, 0o600))
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		m := startSecure(t, kind, ca, "--client-crl-file", list, "--client-cert-allowed-hostname", "x.test,app.test",
			"--tls-max-version", "TLS1.2", "--cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
		member.Must(health(m, ca.Client(good)))
		for name, config := range map[string]*tls.Config{
			"no certificate": ca.Client(nil),
			"another CA":     ca.Client(member.NewAuthority(t).Issue("ann", "app.test")),
			"revoked":        ca.Client(revoked),
			"another host":   ca.Client(ca.Issue("app.test", "other.test")),
			"for servers":    ca.Client(ca.Issue("ann", "app.test", x509.ExtKeyUsageServerAuth)),
			"TLS 1.3":        changed(func(c *tls.Config) { c.MinVersion = tls.VersionTLS13 }),
			"another cipher": changed(func(c *tls.Config) { c.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384} }),
		} {
			if _, err := health(m, config); err == nil {
				t.Errorf("%s accepts: %s", kind.Name, name)
			}
		}
	}
}

// TestCommonName: the name in a certificate is the user unless there is a token, for the Go client, etcdctl and our own command.
func TestCommonName(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	ann := ca.Issue("ann", "")
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		m := startSecure(t, kind, ca)
		enableAuth(t, m)
		client := connect(t, clientv3.Config{TLS: ca.Client(ann)}, m.SecureAddress)
		checkPut(t, client, "a", nil)
		checkPut(t, client, "b", rpctypes.ErrPermissionDenied)
		checkPut(t, connect(t, clientv3.Config{TLS: ca.Client(ca.Issue("unknown", ""))}, m.SecureAddress), "a", rpctypes.ErrPermissionDenied)
		files := []string{"--cacert", ca.CertFile, "--cert", ann.CertFile, "--key", ann.KeyFile}
		root, endpoints := "--user=root:"+as("root").Password, "--endpoints=https://"+m.SecureAddress
		checkOutput(t, "OK", member.Etcdctls(t)[0], append(files, endpoints, root, "put", "b", "v")...)
		if kind.Name == "kontiki" {
			page := "https://" + m.SecureAddress + "/health"
			checkOutput(t, `"health":"true"`, "curl", append(files, "--noproxy", "*", page)...)
			checkOutput(t, "curl: (", "curl", "--cacert", ca.CertFile, "--noproxy", "*", page)
			command := append([]string{"read-mode", "lease", endpoints}, files...)
			checkOutput(t, "permission denied", kind.Binary, command...)
			checkOutput(t, "the whole cluster: lease", kind.Binary, append(command, root)...)
		}
	}
}

// TestReloadUnderLoad: a new certificate and a new list of revocations take effect, and no put and no handshake fails meanwhile.
func TestReloadUnderLoad(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	old, newer, list := ca.Issue("old", loopback), ca.Issue("new", loopback), ca.Revoke()
	stays, goes := ca.Issue("stays", ""), ca.Issue("goes", "")
	m := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: append(ca.Flags("", old), "--client-crl-file", list)})
	client := connect(t, clientv3.Config{TLS: ca.Client(goes)}, m.SecureAddress)
	load := func() string {
		for range 20 {
			checkPut(t, client, "k", nil)
		}
		return member.Must(health(m, ca.Client(stays)))
	}
	load()
	member.Must(0, os.Rename(newer.CertFile, old.CertFile))
	m.AwaitLog(t, "New connections use what was there before", func() { load() })
	member.Must(0, os.Rename(ca.Revoke(goes), list))
	member.Must(0, os.Rename(newer.KeyFile, old.KeyFile))
	m.AwaitLog(t, "the certificates have changed", func() { load() })
	if name := load(); name != "new" {
		t.Errorf("the server is %q", name)
	}
	if _, err := health(m, ca.Client(goes)); err == nil {
		t.Error("a revoked client connects")
	}
}

// TestHalfOpenHandshakes: one address that begins handshakes and ends none loses them all, and others are served meanwhile.
func TestHalfOpenHandshakes(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	m := startSecure(t, member.Subject(t), ca, "--cores", "1")
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.0.0.2")}}
	var open []net.Conn
	for range 1000 {
		connection := member.Must(dialer.Dial("tcp", m.SecureAddress))
		defer connection.Close()
		// The server may have closed it already.
		_, _ = connection.Write([]byte{22, 3, 1, 2})
		open = append(open, connection)
	}
	member.Must(health(m, ca.Client(ca.Issue("ann", ""))))
	m.AwaitLog(t, "too many connections or handshakes", func() {})
	for _, connection := range open {
		_ = connection.SetDeadline(time.Now().Add(time.Minute))
		if _, err := connection.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("a handshake has no deadline")
		}
	}
}

// Goal: a handshake may be slow, also beside many of its address. Only a member that is short of places ends it early.
func TestSlowHandshakes(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	roomy := startSecure(t, member.Subject(t), ca, "--cores", "1")
	crowded := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: []string{"--auto-tls", "--cores", "1"},
		Launcher: []string{"sh", "-c", `ulimit -n 256 && exec "$@"`, "sh"}})
	// open returns the first of its connections.
	open := func(m *member.Member, count, sources int) net.Conn {
		connections := make([]net.Conn, count)
		for i := range connections {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+i%sources))}}
			connections[i] = member.Must(dialer.Dial("tcp", m.SecureAddress))
			t.Cleanup(func() { _ = connections[i].Close() })
		}
		_ = connections[0].SetDeadline(time.Now().Add(time.Minute))
		return connections[0]
	}
	slow := open(roomy, 500, 1)
	// The slow connection is older than this one, so it outlasts the short limit.
	_, _ = open(crowded, 256, 8).Read(make([]byte, 1))
	config := ca.Client(ca.Issue("ann", ""))
	config.ServerName = "127.0.0.1"
	if err := tls.Client(slow, config).Handshake(); err != nil {
		t.Fatal(err)
	}
	crowded.AwaitLog(t, "too many other handshakes", func() {})
}

// send writes bytes to a port, with TLS if there is a configuration, and returns the response.
func send(address string, config *tls.Config, text string) string {
	connection := member.Must(net.Dial("tcp", address))
	defer connection.Close()
	_ = connection.SetDeadline(time.Now().Add(time.Minute))
	if config != nil {
		config.ServerName = loopback
		connection = tls.Client(connection, config)
	}
	// A refusal shows as an empty response.
	_, _ = io.WriteString(connection, text)
	response, _ := io.ReadAll(connection)
	return string(response)
}

// joinQuestion asks a peer port for the members.
const joinQuestion = "KTKJOIN?\x00\x00\x00\x00\x00\x00\x00\x00"

// TestPeerRules: members with TLS form a cluster, and a certificate of their CA opens the peer port only by the rules.
func TestPeerRules(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	own, ofClient, elsewhere, revoked := ca.Issue("member", loopback), ca.Issue("app", ""), ca.Issue("app", "127.0.0.9"), ca.Issue("member", loopback)
	for _, one := range []struct {
		flag              string
		accepted, refused []*member.Certificate
	}{
		{"--peer-crl-file=" + ca.Revoke(revoked), []*member.Certificate{own, ca.Issue("named", "localhost")}, []*member.Certificate{nil, ofClient, elsewhere, revoked}},
		{"--peer-cert-allowed-cn=x,member", []*member.Certificate{ca.Issue("x", "")}, []*member.Certificate{ca.Issue("app", loopback)}},
		{"--peer-skip-client-san-verification", []*member.Certificate{elsewhere}, []*member.Certificate{nil}},
	} {
		members := member.ClusterOf(t, member.Subject(t), 2, member.Options{SecurePeers: true, Flags: append(ca.Flags("peer-", own), one.flag)})
		checkOneCluster(t, members)
		for i, certificate := range slices.Concat(one.accepted, one.refused) {
			response := send(strings.TrimPrefix(members[0].PeerURL, "https://"), ca.Client(certificate), joinQuestion)
			if strings.Contains(response, members[1].PeerURL) != (i < len(one.accepted)) {
				t.Errorf("%s: certificate %d gets %q", one.flag, i, response)
			}
		}
	}
}

// TestSelfSigned: members make their certificates and keep them. Each port names the mistake of a program at the wrong one.
func TestSelfSigned(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{Secure: true, SecurePeers: true, Flags: []string{"--auto-tls", "--peer-auto-tls"}})
	checkOneCluster(t, members)
	m := members[0]
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(member.Must(os.ReadFile(filepath.Join(m.DataDir, "fixtures/client/cert.pem"))))
	m.Kill(t)
	m.Restart(t)
	member.Must(health(m, config))
	connection := member.Must(tls.Dial("tcp", m.SecureAddress, config))
	defer connection.Close()
	if curve := connection.ConnectionState().PeerCertificates[0].PublicKey.(*ecdsa.PublicKey).Params().Name; curve != "P-384" {
		t.Errorf("generated keys use %s; the manual says P-384", curve)
	}

	const request = "GET / HTTP/1.1\r\n\r\n"
	m.AwaitLog(t, "plain text where TLS is needed", func() { send(m.SecureAddress, nil, request) })
	m.AwaitLog(t, "TLS to a port without it", func() { send(m.Address, config, request) })
	m.AwaitLog(t, "as if it were a peer port", func() { send(m.Address, nil, joinQuestion) })
	peer := strings.TrimPrefix(members[1].PeerURL, "https://")
	members[1].AwaitLog(t, "plain text where TLS is needed", func() { send(peer, nil, joinQuestion) })
	members[1].AwaitLog(t, "uses the peer port instead of the client port", func() { send(peer, &tls.Config{InsecureSkipVerify: true}, request) })
	withPort := &tls.Config{InsecureSkipVerify: true, ServerName: "localhost:2379"}
	members[2].AwaitLog(t, "a host name without a port", func() { responds(members[2].SecureAddress, withPort, request, "HTTP") })
}

// TestLocalCluster: the etcdctl command that `local-cluster --tls` prints shows three members with https.
func TestLocalCluster(t *testing.T) {
	cluster := exec.CommandContext(patient(t), member.Subject(t).Binary, "local-cluster", "--tls", "--port=1411", "--data-dir", t.TempDir())
	cluster.Cancel = func() error { return cluster.Process.Signal(syscall.SIGTERM) }
	lines := bufio.NewScanner(member.Must(cluster.StdoutPipe()))
	member.Must(0, cluster.Start())
	defer func() { _, _ = cluster.Cancel(), cluster.Wait() }()
	for lines.Scan() {
		if flags, found := strings.CutSuffix(lines.Text(), "endpoint status -w table"); found {
			checkOutput(t, "m3, https://127.0.0.1:21412, https://", member.Etcdctls(t)[0], append(strings.Fields(flags)[1:], "member", "list")...)
			return
		}
		t.Log(lines.Text())
	}
	t.Fatal("the cluster did not start")
}
