// Most other clients send their first key for X25519, as Go does with this setting.
//go:debug tlsdemote256ecc=0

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

var exchanges = []tls.CurveID{tls.X25519MLKEM768, tls.CurveP384, tls.X25519, tls.CurveP256, tls.SecP256r1MLKEM768, tls.SecP384r1MLKEM1024}

// TestKeyExchangeAsServer: both ports accept these key exchanges, as in etcd. Without ML-KEM, kontiki prefers P-384.
func TestKeyExchangeAsServer(t *testing.T) {
	t.Parallel()
	client := chain(newDraft())
	etcd, kontiki := securePair(t, client.present)
	check := func(m *member.Member, version uint16, want tls.CurveID, retries bool, offered ...tls.CurveID) {
		t.Helper()
		config := client.config(version)
		config.CurvePreferences = offered
		for _, address := range []string{m.SecureAddress, strings.TrimPrefix(m.PeerURL, "https://")} {
			checkExchange(t, m.Kind.Name, tls.Client(member.Must(net.Dial("tcp", address)), config), want, retries)
		}
	}
	for _, m := range []*member.Member{etcd, kontiki} {
		check(m, tls.VersionTLS13, tls.X25519MLKEM768, false)
		for _, only := range exchanges {
			check(m, tls.VersionTLS13, only, false, only)
		}
	}
	check(kontiki, tls.VersionTLS12, tls.CurveP384, false)
	check(kontiki, tls.VersionTLS13, tls.CurveP384, true, tls.X25519, tls.CurveP256, tls.CurveP384)
	config := client.config(tls.VersionTLS13)
	config.CurvePreferences = []tls.CurveID{tls.CurveP384}
	config.NextProtos = slices.Repeat([]string{"http/1.1"}, 1000)
	checkExchange(t, "a hello in several reads", tls.Client(member.Must(net.Dial("tcp", kontiki.SecureAddress)), config), tls.CurveP384, false)
}

// TestKeyExchangeAsClient: `kontiki ctl` offers each key exchange in this order. It sends keys for the first two.
func TestKeyExchangeAsClient(t *testing.T) {
	t.Parallel()
	for rank, want := range exchanges {
		listener := member.Must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(loopback)}))
		defer listener.Close()
		member.Must(0, listener.SetDeadline(time.Now().Add(time.Minute)))
		ctl := exec.Command(member.Subject(t).Binary, "ctl", "--endpoints=https://"+listener.Addr().String(),
			"--insecure-skip-tls-verify", "--dial-timeout=1m", "--command-timeout=1m", "get", "k")
		member.Must(0, ctl.Start())
		defer func() { _, _ = ctl.Process.Kill(), ctl.Wait() }()
		choose := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			config := chain(newDraft()).config(tls.VersionTLS13)
			config.CurvePreferences = []tls.CurveID{hello.SupportedCurves[rank%len(hello.SupportedCurves)]}
			return config, nil
		}
		retries := rank >= 2
		checkExchange(t, "ctl", tls.Server(member.Must(listener.Accept()), &tls.Config{GetConfigForClient: choose}), want, retries)
	}
}

func checkExchange(t *testing.T, other string, connection *tls.Conn, want tls.CurveID, retries bool) {
	t.Helper()
	defer connection.Close()
	err := connection.HandshakeContext(patient(t))
	if state := connection.ConnectionState(); err != nil || state.CurveID != want || state.HelloRetryRequest != retries {
		t.Errorf("%s: %v, retry %t, error %v; want %v", other, state.CurveID, state.HelloRetryRequest, err, want)
	}
}
