//go:build root

package tcpgateway

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"kontiki/tests/member"
)

// replayed is a connection whose first bytes were read already.
type replayed struct {
	net.Conn
	reader io.Reader
}

func (r replayed) Read(buffer []byte) (int, error) { return r.reader.Read(buffer) }

// startEcho returns the URL of a server that probes take for a member with mutual TLS. After a zero byte, it echoes.
func startEcho(t *testing.T) string {
	listener := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = listener.Close() })
	own := member.NewAuthority(t).Issue("echo", "127.0.0.1")
	config := &tls.Config{Certificates: []tls.Certificate{own.Certificate}, ClientAuth: tls.RequireAnyClientCert, MaxVersion: tls.VersionTLS12}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				first := make([]byte, 1)
				if _, _ = conn.Read(first); first[0] == 0 {
					_, _ = io.Copy(conn, conn)
				} else {
					_ = tls.Server(replayed{conn, io.MultiReader(bytes.NewReader(first), conn)}, config).Handshake()
				}
			}()
		}
	}()
	return "https://" + listener.Addr().String()
}

func dial(t *testing.T, g *member.Gateway) *net.TCPConn {
	conn := member.Must(net.Dial("tcp", g.Address))
	t.Cleanup(func() { _ = conn.Close() })
	member.Must(0, conn.SetDeadline(time.Now().Add(2*time.Minute)))
	return conn.(*net.TCPConn)
}

func heapKiB(g *member.Gateway) (size int) {
	_, rest, _ := strings.Cut(threadFiles(g.Member, "status")[0], "RssAnon:")
	member.Must(fmt.Sscan(rest, &size))
	return size
}

// Goal: while neither client nor member reads, memory and connections stay bounded. Then each byte arrives once, also after the
// client has closed its half.
func TestBackPressure(t *testing.T) {
	t.Parallel()
	const count, offered = 8, 256 << 20
	g := member.StartGateway(t, member.Subject(t), []string{startEcho(t)}, fmt.Sprint("--max-connections=", count))
	g.AwaitSum(1, "serving")
	before := heapKiB(g)
	var writers sync.WaitGroup
	var conns [count]*net.TCPConn
	var sums [count][]byte
	for i := range conns {
		conns[i] = dial(t, g)
		writers.Go(func() {
			member.Must(conns[i].Write([]byte{0}))
			random, sum, chunk := rand.NewChaCha8([32]byte{byte(i)}), sha256.New(), make([]byte, 100_000)
			for range offered / len(chunk) {
				member.Must(random.Read(chunk[:1000]))
				member.Must(0, conns[i].SetWriteDeadline(time.Now().Add(time.Second)))
				size, err := conns[i].Write(chunk)
				if sum.Write(chunk[:size]); errors.Is(err, os.ErrDeadlineExceeded) {
					sums[i] = sum.Sum(nil)
					return
				}
			}
			t.Error("the gateway takes bytes without end")
		})
	}
	writers.Wait()
	g.AwaitSum(0, "held_connections")
	if grown := heapKiB(g) - before; grown > 16<<10 {
		t.Errorf("the gateway has grown by %d KiB", grown)
	}
	member.Must(io.ReadAll(dial(t, g)))
	g.AwaitSum(1, "rejected_connections_total")
	for i, conn := range conns {
		member.Must(0, conn.CloseWrite())
		sum := sha256.New()
		if member.Must(io.Copy(sum, conn)); !bytes.Equal(sum.Sum(nil), sums[i]) {
			t.Errorf("connection %d has returned other bytes", i)
		}
	}
	g.AwaitSum(0, "connections")
}

// Goal: a client whose connection ends at once gets another member at its next attempt.
func TestMembersTakeTurns(t *testing.T) {
	t.Parallel()
	g := member.StartGateway(t, member.Subject(t), []string{startEcho(t), startEcho(t)}, "--min-patience=20s")
	g.AwaitSum(2, "member_state", "serving")
	signatures := map[string]bool{}
	for range 2 {
		conn := dial(t, g)
		var rejected *tls.CertificateVerificationError
		if err := tls.Client(conn, &tls.Config{ServerName: "other"}).Handshake(); !errors.As(err, &rejected) {
			t.Fatal(err)
		}
		signatures[string(rejected.UnverifiedCertificates[0].Signature)] = true
		_ = conn.Close()
		g.AwaitSum(0, "connections")
	}
	if len(signatures) != 2 {
		t.Error("both attempts have reached the same member")
	}
}

// Goal: without a member, the gateway says why, and holds connections. The request of a client that gives up never runs.
func TestHeldConnections(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{AdvertiseOwnURL: true})
	m.Kill(t)
	g := member.StartGateway(t, member.Subject(t), []string{m.Address})
	waiting, leaving := dial(t, g), dial(t, g)
	for _, conn := range []net.Conn{waiting, leaving} {
		member.Must(io.WriteString(conn, "POST /v3/kv/put HTTP/1.0\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n"+`{"key":"a2V5"}`))
	}
	g.AwaitSum(2, "held_connections")
	_ = leaving.Close()
	g.AwaitSum(1, "held_connections")
	g.AwaitLog(t, "cannot reach the member: Connection refused", func() {})
	g.AwaitLog(t, m.Address+": unreachable); check --endpoints", func() {})
	m.Restart(t)
	response := member.Must(io.ReadAll(waiting))
	if kvs := member.Must(connect(t, nil, g.Address).Get(patient(t), "key")).Kvs; len(kvs) != 1 || kvs[0].Version != 1 {
		t.Errorf("the member has %v after the response %s", kvs, response)
	}
	await(t, "good health", func() bool {
		code, _ := g.Page("/health")
		return code == http.StatusOK
	})
}
