// Package migrate tests `kontiki migrate` with real sources, real new members and the Go client.
package migrate

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// testTimeout bounds the calls and commands of a test; generous, for loaded machines.
const testTimeout = 5 * time.Minute

// migration is a source and a new cluster that names it in --migrate-from.
type migration struct {
	t              *testing.T
	ctx            context.Context
	source, target []*member.Member
	// ca is nil without TLS and authentication.
	ca *member.Authority
	// flags connect the command to both clusters.
	flags []string
	// finishFlags let a cut-over begin however slow the machine is.
	finishFlags []string
	// auditLog is that of a single new member with TLS.
	auditLog string
}

// newMigration starts both clusters. If secure, members require certificates, and pass those of root and ann through.
func newMigration(t *testing.T, kind member.Kind, count int, secure bool, sourceFlags ...string) *migration {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	m := &migration{t: t, ctx: ctx, flags: []string{"--command-timeout=60s", "--dial-timeout=60s"}, finishFlags: []string{"--max-hold=5m"}}
	var both, own []string
	if count > 1 {
		// Long enough that a loaded machine causes no election.
		both = []string{"--election-timeout", "2500"}
	}
	if secure {
		m.ca = member.NewAuthority(t)
		root, ann, nameless := m.ca.Issue("root", ""), m.ca.Issue("ann", ""), m.ca.Issue("", "127.0.0.1")
		both = append(both, m.ca.Flags("", nameless)...)
		own = []string{"--migrate-trusted-ca-file", m.ca.CertFile,
			"--listen-client-urls", member.OwnSecureURL, "--advertise-client-urls", member.OwnSecureURL, "--listen-metrics-urls", member.OwnURL,
			"--migrate-cert-file", root.CertFile + "," + ann.CertFile, "--migrate-key-file", root.KeyFile + "," + ann.KeyFile}
		m.flags = append(m.flags, "--cacert", m.ca.CertFile, "--cert", nameless.CertFile, "--key", nameless.KeyFile, "--user=root:root")
	}
	if secure && count == 1 {
		m.auditLog = t.TempDir() + "/audit.log"
		own = append(own, "--audit-log", m.auditLog)
	}
	cluster := func(kind member.Kind, flags ...string) []*member.Member {
		return member.ClusterOf(t, kind, count, member.Options{AdvertiseOwnURL: true, Secure: secure, Flags: append(flags, both...)})
	}
	m.source = cluster(kind, sourceFlags...)
	m.target = cluster(member.Subject(t), append(own, "--migrate-from", list(m.source))...)
	if secure {
		m.enableAuth()
	}
	return m
}

// enableAuth adds root, and ann and bob who may use the keys that begin with their names. A password is its user's name.
func (m *migration) enableAuth() {
	client := m.connect(m.source, "")
	for _, name := range []string{"root", "ann", "bob"} {
		member.Must(client.UserAdd(m.ctx, name, name))
		member.Must(client.RoleAdd(m.ctx, name))
		member.Must(client.UserGrantRole(m.ctx, name, name))
		member.Must(client.RoleGrantPermission(m.ctx, name, name, clientv3.GetPrefixRangeEnd(name), clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	member.Must(client.AuthEnable(m.ctx))
}

// urls returns the client URLs, with TLS if the members have it.
func urls(members []*member.Member) (all []string) {
	for _, one := range members {
		if one.SecureAddress != "" {
			all = append(all, "https://"+one.SecureAddress)
		} else {
			all = append(all, one.URL())
		}
	}
	return all
}

func list(members []*member.Member) string { return strings.Join(urls(members), ",") }

// page returns the body of a member's HTTP path.
func page(one *member.Member, path string) string {
	response := member.Must(http.Get(one.URL() + path))
	defer response.Body.Close()
	return string(member.Must(io.ReadAll(response.Body)))
}

// certified returns the TLS settings of a client with a common name, or nil without TLS.
func (m *migration) certified(name string) *tls.Config {
	if m.ca == nil {
		return nil
	}
	return m.ca.Client(m.ca.Issue(name, ""))
}

func (m *migration) dial(config clientv3.Config) *clientv3.Client {
	config.DialTimeout, config.Logger = time.Minute, zap.NewNop()
	client, err := clientv3.New(config)
	if err != nil {
		m.t.Fatalf("connect to %v as %q: %v", config.Endpoints, config.Username, err)
	}
	m.t.Cleanup(func() { _ = client.Close() })
	return client
}

// connect logs in as a user, unless the name is empty.
func (m *migration) connect(members []*member.Member, user string, options ...grpc.DialOption) *clientv3.Client {
	return m.dial(clientv3.Config{Endpoints: urls(members), TLS: m.certified(""), Username: user, Password: user, DialOptions: options})
}

// local makes unary calls reach the new cluster itself.
var local = grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, response any, connection *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	return invoke(metadata.AppendToOutgoingContext(ctx, "kontiki-local", "true"), method, request, response, connection, options...)
})

// command is a running `kontiki migrate`.
type command struct {
	cmd *exec.Cmd
	// lines has the lines of standard error, and is closed at the exit. It drops those that do not fit.
	lines chan string
	// exited is closed when the fields below it are final.
	exited         chan struct{}
	stdout, stderr strings.Builder
	err            error
}

// spawn starts a subcommand without a terminal. A --from among the words replaces the source's URLs.
func (m *migration) spawn(words ...string) *command {
	if !slices.Contains(words, "--from") {
		words = append(words, "--from", list(m.source))
	}
	if words[0] == "finish" {
		words = append(words, m.finishFlags...)
	}
	c := &command{lines: make(chan string, 1000), exited: make(chan struct{})}
	c.cmd = exec.CommandContext(m.ctx, member.Subject(m.t).Binary, slices.Concat([]string{"migrate"}, words, []string{"--endpoints", list(m.target)}, m.flags)...)
	c.cmd.Env, c.cmd.Stdout = []string{"TMPDIR=" + m.t.TempDir()}, &c.stdout
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	lines := bufio.NewScanner(member.Must(c.cmd.StderrPipe()))
	member.Must(0, c.cmd.Start())
	go func() {
		for lines.Scan() {
			fmt.Fprintln(&c.stderr, lines.Text())
			select {
			case c.lines <- lines.Text():
			default:
			}
		}
		c.err = c.cmd.Wait()
		close(c.lines)
		close(c.exited)
	}()
	m.t.Cleanup(func() {
		if c.kill(); m.t.Failed() && words[0] != "status" {
			m.t.Logf("migrate %s: %v\n%s%s", words[0], c.err, &c.stdout, &c.stderr)
		}
	})
	return c
}

func (c *command) kill() {
	_ = c.cmd.Process.Kill()
	<-c.exited
}

// wait returns the output, and an error that includes it.
func (c *command) wait() (string, error) {
	<-c.exited
	output := c.stdout.String() + c.stderr.String()
	if c.err != nil {
		return output, fmt.Errorf("migrate %s: %w\n%s", c.cmd.Args[2], c.err, output)
	}
	return output, nil
}

func (m *migration) succeeds(c *command) string {
	m.t.Helper()
	output, err := c.wait()
	if err != nil {
		m.t.Fatal(err)
	}
	return output
}

// fails expects an exit with an error that contains a text.
func (m *migration) fails(text string, words ...string) {
	m.t.Helper()
	c := m.spawn(words...)
	if output, err := c.wait(); c.cmd.ProcessState.ExitCode() <= 0 || !strings.Contains(output, text) {
		m.t.Fatalf("migrate %v: want an error with %q, got %v\n%s", words, text, err, output)
	}
}

type status struct {
	Phase           string
	Revision, Lag   int64
	CompactRevision int64  `json:"compact_revision"`
	SourceRevision  *int64 `json:"source_revision"`
	Faults          []string
}

// awaitStatus polls until the status has a phase and satisfies a condition, which may be nil.
func (m *migration) awaitStatus(phase string, condition func(status) bool) (found status) {
	m.t.Helper()
	member.Await(m.t, func() error {
		c := m.spawn("status", "-w", "json")
		output, err := c.wait()
		found = status{}
		if invalid := json.Unmarshal([]byte(c.stdout.String()), &found); invalid != nil {
			return errors.Join(err, invalid)
		}
		if code := c.cmd.ProcessState.ExitCode(); code != min(len(found.Faults), 1) {
			m.t.Fatalf("status has the exit code %d with the faults %q", code, found.Faults)
		}
		if found.Phase != phase || condition != nil && !condition(found) {
			return fmt.Errorf("unexpected status while waiting in phase %s: %s", phase, output)
		}
		return nil
	})
	return found
}

func (m *migration) awaitRevision(revision int64) {
	m.t.Helper()
	m.awaitStatus("following", func(s status) bool { return s.Revision >= revision })
}

// start returns the running command once each new member passes calls through.
func (m *migration) start(words ...string) *command {
	m.t.Helper()
	c := m.spawn(append([]string{"start"}, words...)...)
	m.awaitStatus("following", func(status) bool {
		select {
		case <-c.exited:
			m.t.Fatal("migrate start has exited")
		default:
		}
		return true
	})
	for _, one := range m.target {
		client := m.dial(clientv3.Config{Endpoints: urls([]*member.Member{one}), TLS: m.certified("root")})
		member.Await(m.t, func() error { return errorOf(client.Get(m.ctx, "key")) })
	}
	return c
}

func errorOf[T any](_ T, err error) error { return err }

// expect compares an error, which may be nil.
func (m *migration) expect(what string, got, want error) {
	m.t.Helper()
	if !errors.Is(got, want) {
		m.t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}
