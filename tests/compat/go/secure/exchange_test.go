package secure

import (
	"crypto/tls"
	"net"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

// TestKeyExchangeAsServer: on both ports, kontiki and etcd agree on the same key exchange with a client, without a retry.
func TestKeyExchangeAsServer(t *testing.T) {
	t.Parallel()
	client := chain(newDraft())
	etcd, kontiki := securePair(t, client.present)
	check := func(version uint16, want tls.CurveID, offered ...tls.CurveID) {
		t.Helper()
		config := client.config(version)
		config.CurvePreferences = offered
		for _, m := range []*member.Member{etcd, kontiki} {
			for _, address := range []string{m.SecureAddress, strings.TrimPrefix(m.PeerURL, "https://")} {
				checkExchange(t, m.Kind.Name, tls.Client(member.Must(net.Dial("tcp", address)), config), want)
			}
		}
	}
	check(tls.VersionTLS13, tls.X25519MLKEM768)
	check(tls.VersionTLS12, tls.X25519)
	check(tls.VersionTLS13, tls.X25519, tls.X25519, tls.CurveP256, tls.CurveP384)
	check(tls.VersionTLS13, tls.CurveP256, tls.CurveP256, tls.CurveP384)
	for _, only := range []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384} {
		check(tls.VersionTLS13, only, only)
	}
	config := client.config(tls.VersionTLS13)
	config.CurvePreferences = []tls.CurveID{tls.CurveP384}
	config.NextProtos = slices.Repeat([]string{"http/1.1"}, 1000)
	checkExchange(t, "a hello in several reads", tls.Client(member.Must(net.Dial("tcp", kontiki.SecureAddress)), config), tls.CurveP384)
}

// TestKeyExchangeAsClient: `kontiki ctl` prefers ML-KEM. A server without it, such as an older member, needs no retry.
func TestKeyExchangeAsClient(t *testing.T) {
	t.Parallel()
	for rank, want := range []tls.CurveID{tls.X25519MLKEM768, tls.X25519} {
		listener := member.Must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(loopback)}))
		defer listener.Close()
		member.Must(0, listener.SetDeadline(time.Now().Add(time.Minute)))
		ctl := exec.Command(member.Subject(t).Binary, "ctl", "--endpoints=https://"+listener.Addr().String(),
			"--insecure-skip-tls-verify", "--dial-timeout=1m", "--command-timeout=1m", "get", "k")
		member.Must(0, ctl.Start())
		defer func() { _, _ = ctl.Process.Kill(), ctl.Wait() }()
		// Like such a member, this server follows the client's order.
		choose := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			config := chain(newDraft()).config(tls.VersionTLS13)
			config.CurvePreferences = []tls.CurveID{hello.SupportedCurves[rank]}
			return config, nil
		}
		checkExchange(t, "ctl", tls.Server(member.Must(listener.Accept()), &tls.Config{GetConfigForClient: choose}), want)
	}
}

func checkExchange(t *testing.T, other string, connection *tls.Conn, want tls.CurveID) {
	t.Helper()
	defer connection.Close()
	err := connection.HandshakeContext(patient(t))
	if state := connection.ConnectionState(); err != nil || state.CurveID != want || state.HelloRetryRequest {
		t.Errorf("%s: %v, retry %t, error %v; want %v", other, state.CurveID, state.HelloRetryRequest, err, want)
	}
}
