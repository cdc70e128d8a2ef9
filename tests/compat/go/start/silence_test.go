//go:build root

package start

import (
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

// silentFor returns an endpoint that accepts connections, but passes them on to a member only after a while.
func silentFor(t *testing.T, m *member.Member, span time.Duration) string {
	listener := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = listener.Close() })
	silence, cancel := context.WithTimeout(t.Context(), span)
	t.Cleanup(cancel)
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go func() {
				defer client.Close()
				<-silence.Done()
				if server, err := net.Dial("tcp", m.Address); err == nil {
					go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
					_, _ = io.Copy(client, server)
				}
			}()
		}
	}()
	return listener.Addr().String()
}

// succeedWithoutTimeout runs the commands for which etcdctl has no timeout, with etcdctl and with kontiki ctl, and a backup.
func succeedWithoutTimeout(t *testing.T, endpoint string) {
	var all sync.WaitGroup
	for _, program := range [][]string{{member.Etcdctls(t)[0]}, {member.Subject(t).Binary, "ctl"}} {
		for _, words := range [][]string{
			{"snapshot", "save", filepath.Join(t.TempDir(), "file")}, {"lock", "name", "true"},
			{"lease", "list"}, {"lease", "timetolive", "1"}, {"user", "list"}, {"role", "list"}, {"txn"},
		} {
			command := run(t, slices.Concat(program, []string{"--endpoints", endpoint}, words))
			command.Stdin = strings.NewReader("\n\n\n")
			all.Go(func() { succeed(t, command) })
		}
	}
	backup := run(t, []string{member.Subject(t).Binary, "backup", filepath.Join(t.TempDir(), "backup"), "--endpoints", endpoint})
	all.Go(func() { succeed(t, backup) })
	all.Wait()
}

// Goal: where etcdctl has no timeout, a command outlasts a silent endpoint or name server. A refusal or its flag ends it.
func TestCommandsOutlastSilence(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	succeedWithoutTimeout(t, silentFor(t, m, 8*time.Second))
	zone{edit: func(r *response) { r.failIf(true, silent) }}.use(t, "nameserver 127.0.0.1\nnameserver 127.0.0.2\noptions timeout:6\n")
	zone{}.serve(t, "127.0.0.2")
	succeedWithoutTimeout(t, strings.Replace(m.Address, "127.0.0.1", "db.site.test", 1))

	list := []string{m.Kind.Binary, "ctl", "user", "list", "--endpoints"}
	checkFails(t, "deadline exceeded", slices.Concat(list, []string{member.FreeAddress(t)}))
	checkFails(t, "deadline exceeded", slices.Concat(list, []string{silentFor(t, m, time.Hour), "--command-timeout=1s"}))
	checkFails(t, "deadline exceeded", slices.Concat(list, []string{strings.Replace(member.FreeAddress(t), "127.0.0.1", "db.site.test", 1)}))
}

// Goal: a signal ends a command that waits for a silent endpoint.
func TestSignalDuringSilence(t *testing.T) {
	for _, words := range [][]string{{"lock", "name"}, {"elect", "name", "value"}, {"elect", "--listen", "name"}} {
		listener := member.Must(net.Listen("tcp", "127.0.0.1:0"))
		defer listener.Close()
		command := run(t, slices.Concat([]string{member.Subject(t).Binary, "ctl", "--endpoints", listener.Addr().String()}, words))
		member.Must(0, command.Start())
		defer member.Must(listener.Accept()).Close()
		member.Must(0, command.Process.Signal(os.Interrupt))
		if err := command.Wait(); err != nil && strings.Contains(err.Error(), "killed") {
			t.Errorf("%v has ignored the signal", words)
		}
	}
}

// Goal: silent endpoints do not use up the time of a command.
func TestSilentEndpointsFirst(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	for _, line := range clients(t, "--endpoints", silentFor(t, m, time.Hour)+","+silentFor(t, m, time.Hour)+","+m.Address) {
		succeed(t, run(t, line))
	}
}

// Goal: a command that makes many connections looks their name up once.
func TestOneLookupPerCommand(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	var count atomic.Int32
	var seen sync.Map
	zone{edit: func(r *response) {
		// A query that is sent again keeps its id.
		if _, isRepeated := seen.LoadOrStore(r.ID, true); !isRepeated && r.Questions[0].Type == dnsmessage.TypeA {
			count.Add(1)
		}
	}}.use(t, "nameserver 127.0.0.1\n")
	endpoint := "--endpoints=" + strings.Replace(m.Address, "127.0.0.1", "db.site.test.", 1)
	for _, line := range [][]string{{m.Kind.Binary, "explain", endpoint}, {os.Getenv("KONTIKI_LOAD_BIN"), "put", "--total=10", endpoint}} {
		succeed(t, run(t, line))
		if queries := count.Swap(0); queries != 1 {
			t.Errorf("%v: %d queries", line, queries)
		}
	}
}

// Goal: a command follows a name to its new address when the old one fails.
func TestNameThatMoves(t *testing.T) {
	address := member.FreeAddress(t)
	at := func(host string) string { return strings.Replace(address, "127.0.0.1", host, 1) }
	m := member.Cluster(t, member.Subject(t), 1)[0]
	old := member.Must(net.Listen("tcp", address))
	defer old.Close()
	var host atomic.Int32
	host.Store(1)
	zone{edit: func(r *response) {
		for _, answer := range r.Answers {
			answer.Body.(*dnsmessage.AResource).A[3] = byte(host.Load())
		}
	}}.use(t, "nameserver 127.0.0.1\n")
	moved := member.Must(net.Listen("tcp", at("127.0.0.2")))
	defer moved.Close()
	// The first address serves one connection. The name moves when the command has used it.
	pass := func(listener net.Listener) net.Conn {
		client, server := member.Must(listener.Accept()), member.Must(net.Dial("tcp", m.Address))
		go func() { _, _ = io.Copy(server, client); _ = server.Close() }()
		go func() { _, _ = io.Copy(client, server) }()
		return client
	}
	watch := exec.CommandContext(t.Context(), m.Kind.Binary, "ctl", "watch", "key", "--rev=1", "--endpoints", at("db.site.test."))
	events := member.Must(watch.StdoutPipe())
	member.Must(0, watch.Start())
	t.Cleanup(func() { _ = watch.Wait() })
	for _, listener := range []net.Listener{old, moved} {
		member.Must(0, listener.(*net.TCPListener).SetDeadline(time.Now().Add(time.Minute)))
		connection := pass(listener)
		member.Must(connect(t, m).Put(t.Context(), "key", "v"))
		member.Must(io.ReadFull(events, make([]byte, len("PUT\nkey\nv\n"))))
		host.Store(2)
		_, _ = listener.Close(), connection.Close()
	}
}
