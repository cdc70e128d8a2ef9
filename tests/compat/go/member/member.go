// Package member starts one-member clusters of kontiki and of two real etcds, all with the same flags, so that a test
// can send the same requests to each.
//
// A process ends with the test that started it. Its log is printed if that test failed.
package member

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

const (
	// readyTimeout bounds the wait for a member to serve; generous, for loaded machines.
	readyTimeout = 60 * time.Second
	// stopTimeout is the time within which Kontiki must exit after SIGTERM.
	stopTimeout = 15 * time.Second
	// etcdStopTimeout bounds the wait for a real etcd after SIGTERM. Its shutdown is not under test.
	etcdStopTimeout = 45 * time.Second
	// ReadyLine is the log message of etcd that other tools wait for, too.
	ReadyLine = "ready to serve client requests"
	// FixedClientURL is advertised by all kinds where a test compares responses that hold the URL.
	FixedClientURL = "http://127.0.0.1:2379"
	// OwnURL stands in a flag for the URL of the member.
	OwnURL = "{url}"
	// OwnSecureURL stands in a flag for the URL of its listener with TLS.
	OwnSecureURL = "{secure-url}"
	// FixedPeerURL decides the member id and the cluster id, together with the cluster token.
	FixedPeerURL = "http://localhost:2380"
	// olderName is the name of the kind that Older returns.
	olderName = "older etcd"
)

// Kind is one of the servers that tests compare.
type Kind struct {
	// Name is "etcd", "older etcd" or "kontiki".
	Name string
	// Binary is the path of the server's program.
	Binary string
}

// Newest is the etcd whose behaviour counts: ETCD_BIN, or the newest release as built by tools/fetch-etcd.
func Newest(t testing.TB) Kind {
	t.Helper()
	return Kind{Name: "etcd", Binary: program(t, "ETCD_BIN", "newest/etcd")}
}

// Older is an etcd of an earlier minor version: ETCD_OLDER_BIN, or Debian's.
func Older(t testing.TB) Kind {
	t.Helper()
	return Kind{Name: olderName, Binary: program(t, "ETCD_OLDER_BIN", "usr/bin/etcd")}
}

// Subject is the server under test: KONTIKI_BIN, or the debug build of this checkout.
func Subject(t testing.TB) Kind {
	t.Helper()
	path := os.Getenv("KONTIKI_BIN")
	if path == "" {
		path = filepath.Join(repository(t), "target", "debug", "kontiki")
	}
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("no server to test at %s: run `cargo build` first, or set KONTIKI_BIN", path)
	}
	return Kind{Name: "kontiki", Binary: path}
}

func (k Kind) isEtcd() bool { return k.Name != "kontiki" }

// Same reports whether two kinds are the same program. With an etcd as the server under test, the tests check
// themselves: no difference is allowed.
func Same(t testing.TB, a, b Kind) bool {
	t.Helper()
	return a.version(t) == b.version(t)
}

func (k Kind) version(t testing.TB) string {
	t.Helper()
	out, err := exec.Command(k.Binary, "--version").CombinedOutput()
	if err != nil {
		t.Fatalf("%s --version: %v\n%s", k.Binary, err, out)
	}
	return string(out)
}

// Etcdctls are the etcdctl of the newest release and Debian's: ETCDCTL_BIN and ETCDCTL_OLDER_BIN, or those of
// tools/fetch-etcd.
func Etcdctls(t testing.TB) []string {
	t.Helper()
	return []string{program(t, "ETCDCTL_BIN", "newest/etcdctl"), program(t, "ETCDCTL_OLDER_BIN", "usr/bin/etcdctl")}
}

// Etcdutl is the etcdutl of the newest release: ETCDUTL_BIN, or that of tools/fetch-etcd.
func Etcdutl(t testing.TB) string {
	t.Helper()
	return program(t, "ETCDUTL_BIN", "newest/etcdutl")
}

// program is the path in an environment variable, or else a file below target/etcd, built or fetched on first use.
func program(t testing.TB, variable, name string) string {
	t.Helper()
	if path := os.Getenv(variable); path != "" {
		return path
	}
	root := repository(t)
	path := filepath.Join(root, "target", "etcd", name)
	if _, err := os.Stat(path); err == nil {
		return path
	}
	out, err := exec.Command(filepath.Join(root, "tools", "fetch-etcd")).CombinedOutput()
	if err != nil {
		t.Fatalf("tools/fetch-etcd: %v\n%s", err, out)
	}
	return path
}

// repository is the root of the checkout: the directory above that holds tools/fetch-etcd.
func repository(t testing.TB) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "tools", "fetch-etcd")); err == nil {
			return dir
		}
	}
	t.Fatal("these tests run inside a checkout: tools/fetch-etcd was not found above the working directory")
	return ""
}

// Options of one start. Most tests use the zero value.
type Options struct {
	// AdvertiseOwnURL advertises the URL that the member listens on, for clients that follow the member list.
	// Otherwise FixedClientURL is advertised, so that responses agree.
	AdvertiseOwnURL bool
	// Secure adds a client listener with TLS, beside the plain one.
	Secure bool
	// SecurePeers gives the members of a cluster https URLs.
	SecurePeers bool
	// Discover returns the flags by which a cluster with these peer URLs is found, in place of --initial-cluster.
	Discover func(peerURLs []string) []string
	// Relay returns the URL by which the other members reach a peer URL.
	Relay func(peerURL string) string
	// Links gives each member of a cluster a network namespace of its own.
	Links *Links
	// Flags are added to the command line.
	Flags []string
	// Launcher is a command that replaces itself with the server.
	Launcher []string
	// MayFail lets starts return before the member serves.
	MayFail bool
	// FlagsOf returns further flags for one member of a cluster.
	FlagsOf func(number int) []string
	// Prepare makes the data directory before the first start, with the flags that name the member and its cluster. Without
	// it, the member begins empty.
	Prepare func(directory string, cluster []string)
	// BeforeLast runs before the last member of a cluster starts, when all other members serve.
	BeforeLast func(others []*Member)
}

// Member is one running server.
type Member struct {
	// Kind is the member's program.
	Kind Kind
	// Address is host:port of the client listener.
	Address string
	// SecureAddress is that of the listener with TLS, and PeerURL that for other members.
	SecureAddress, PeerURL string
	// DataDir is its data directory.
	DataDir string
	process *process
}

// URL is the client URL.
func (m *Member) URL() string { return "http://" + m.Address }

// Group starts one empty member of each kind at the same time.
func Group(t testing.TB, options Options, kinds ...Kind) []*Member {
	t.Helper()
	processes := make([]*process, len(kinds))
	for i, kind := range kinds {
		processes[i] = launch(t, kind, alone(t), options)
	}
	return allReady(t, processes)
}

// Cluster starts empty members of one kind as one cluster.
func Cluster(t testing.TB, kind Kind, count int) []*Member {
	t.Helper()
	return ClusterOf(t, kind, count, Options{AdvertiseOwnURL: true})
}

// ClusterOf starts members of one kind as one cluster, each with these options.
func ClusterOf(t testing.TB, kind Kind, count int, options Options) []*Member {
	t.Helper()
	places := make([]place, count)
	var all, urls []string
	for i := range places {
		var own *host
		var url string
		if options.Links != nil {
			own = options.Links.hosts[i]
			url = "http://" + own.peerIP + ":2380"
		} else {
			url = "http://" + FreeAddress(t)
		}
		if options.SecurePeers {
			url = strings.Replace(url, "http", "https", 1)
		}
		urls = append(urls, url)
		places[i] = place{name: fmt.Sprintf("m%d", i), listenURL: url, advertisedURL: url, host: own}
		if options.Relay != nil {
			places[i].advertisedURL = options.Relay(url)
		}
		all = append(all, places[i].name+"="+places[i].advertisedURL)
	}
	if options.Discover != nil {
		options.Flags, all = append(options.Discover(urls), options.Flags...), nil
	}
	processes := make([]*process, count)
	for i, one := range places {
		one.cluster = strings.Join(all, ",")
		own := options
		if options.FlagsOf != nil {
			own.Flags = append(options.FlagsOf(i), options.Flags...)
		}
		if options.BeforeLast != nil && i == count-1 {
			options.BeforeLast(allReady(t, processes[:i]))
		}
		processes[i] = launch(t, kind, one, own)
	}
	return allReady(t, processes)
}

func allReady(t testing.TB, processes []*process) []*Member {
	t.Helper()
	members := make([]*Member, len(processes))
	for i, p := range processes {
		p.awaitReady(t)
		members[i] = p.member
	}
	return members
}

// Await repeats a check until it succeeds, and ends the test with its error if it never does.
func Await(t testing.TB, check func() error) {
	t.Helper()
	late := time.After(readyTimeout)
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for err := check(); err != nil; err = check() {
		select {
		case <-tick.C:
		case <-late:
			t.Fatal(err)
		}
	}
}

// AwaitReconfigurable waits until the older etcd accepts another membership change. Other kinds get no request.
//
// etcd 3.5 responds to a change, even a rejected one, before Raft counts its entry as applied. Until then Raft silently
// drops the next change. A linearizable read ends only in a later round of Raft's loop.
func (m *Member) AwaitReconfigurable() {
	if m.Kind.Name != olderName {
		return
	}
	client := http.Client{Timeout: readyTimeout}
	// The status does not matter: etcd checks permissions after that round.
	response := Must(client.Post(m.URL()+"/v3/kv/range", "application/json", strings.NewReader(`{"key":"AA=="}`)))
	_ = response.Body.Close()
}

// SeparateTerms moves the leadership of the root shard until its term is well above those of the prefix shards.
func SeparateTerms(t testing.TB, members []*Member) {
	t.Helper()
	const moves = 6
	type status struct {
		Header struct {
			MemberID string `json:"member_id"`
		}
		Leader string
	}
	call := func(m *Member, path, body string, into any) error {
		response, err := http.Post(m.URL()+"/v3/maintenance/"+path, "application/json", strings.NewReader(body))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s", path, response.Status)
		}
		return json.NewDecoder(response.Body).Decode(into)
	}
	for move := range moves {
		Await(t, func() error {
			var target status
			if err := call(members[move%len(members)], "status", "", &target); err != nil || target.Leader == target.Header.MemberID {
				return err
			}
			for _, m := range members {
				// Only the leader accepts it.
				_ = call(m, "transfer-leadership", `{"targetID":"`+target.Header.MemberID+`"}`, new(any))
			}
			return fmt.Errorf("member %s does not become the leader", target.Header.MemberID)
		})
	}
}

// AwaitLog repeats an action until the log has a text. Lines about refusals are written at a limited rate.
func (m *Member) AwaitLog(t testing.TB, text string, action func()) {
	t.Helper()
	Await(t, func() error {
		action()
		if !strings.Contains(m.process.log.tail(), text) {
			return fmt.Errorf("no line of the log has %q", text)
		}
		return nil
	})
}

// Log is the end of the member's log.
func (m *Member) Log() string { return m.process.log.tail() }

// Checkpoint makes Kontiki write a checkpoint of its root shard.
func (m *Member) Checkpoint(t testing.TB) {
	t.Helper()
	command := exec.Command(m.Kind.Binary, "ctl", "defrag", "--checkpoint", "--command-timeout=1h", "--endpoints", m.Address)
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("no checkpoint: %v\n%s", err, out)
	}
}

// LogPath is the file with the whole log, of all starts.
func (m *Member) LogPath() string { return filepath.Join(m.process.dir, "log") }

// Signal sends a signal to the process, unless it has exited.
func (m *Member) Signal(signal syscall.Signal) { _ = m.process.cmd.Process.Signal(signal) }

// HasEnded reports whether the process is gone.
func (m *Member) HasEnded() bool {
	select {
	case <-m.process.exited:
		return true
	default:
		return false
	}
}

// Pid is the id of the running process.
func (m *Member) Pid() int { return m.process.cmd.Process.Pid }

// Stop ends the member before its test does.
func (m *Member) Stop(t testing.TB) {
	t.Helper()
	m.process.stop(t)
}

// Kill ends the member without warning. Its data stays for Restart.
func (m *Member) Kill(t testing.TB) {
	t.Helper()
	_ = m.process.cmd.Process.Kill()
	<-m.process.exited
}

// AddFlags extends the command line of later starts.
func (m *Member) AddFlags(flags ...string) {
	m.process.arguments = append(m.process.arguments, flags...)
}

// Restart starts a killed member on its data, and waits until it serves.
func (m *Member) Restart(t testing.TB) {
	t.Helper()
	m.Relaunch(t)
	m.process.awaitReady(t)
}

// Relaunch starts a killed member on its data, and does not wait. A member with an alarm never reports good health.
func (m *Member) Relaunch(t testing.TB) {
	t.Helper()
	m.process.log.close()
	m.process.start(t)
}

// AwaitReadyLine waits until the running process has logged ReadyLine. It allows for the recovery of large data.
func (m *Member) AwaitReadyLine(t testing.TB) {
	t.Helper()
	select {
	case <-m.process.log.ready:
	case <-m.process.exited:
		t.Fatalf("%s exited before it was ready: %v", m.Kind.Name, m.process.exit)
	case <-time.After(15 * time.Minute):
		t.Fatalf("%s did not become ready", m.Kind.Name)
	}
}

// Start starts one empty member of a kind and waits until it serves.
func Start(t testing.TB, kind Kind, options Options) *Member {
	t.Helper()
	return Group(t, options, kind)[0]
}

// Join starts an empty member beside the only one of a cluster from ClusterOf, which has added the peer URL.
func (m *Member) Join(t testing.TB, peerURL string, options Options) *Member {
	t.Helper()
	options.Flags = append([]string{"--initial-cluster-state=existing"}, options.Flags...)
	p := launch(t, m.Kind, place{name: "m1", listenURL: peerURL, advertisedURL: peerURL, cluster: "m0=" + m.PeerURL + ",m1=" + peerURL}, options)
	p.awaitReady(t)
	return p.member
}

// place is a member's part in its cluster.
type place struct {
	name string
	// listenURL and advertisedURL are peer URLs.
	listenURL, advertisedURL string
	// cluster lists the names and peer URLs of all members.
	cluster string
	// host is nil for a member on the loopback interface.
	host *host
}

// alone is the place of a cluster's only member. All of them have the same ids.
func alone(t testing.TB) place {
	t.Helper()
	return place{name: "default", listenURL: "http://" + FreeAddress(t), advertisedURL: FixedPeerURL, cluster: "default=" + FixedPeerURL}
}

type process struct {
	member *Member
	// dir has the data directory and the log.
	dir string
	// launcher is a command that replaces itself with the server. It may be empty.
	launcher  []string
	arguments []string
	cmd       *exec.Cmd
	log       *logFile
	exited    chan struct{}
	mayFail   bool
	// exit is set before exited is closed.
	exit error
}

func launch(t testing.TB, kind Kind, at place, options Options) *process {
	t.Helper()
	dir, err := os.MkdirTemp("", "kontiki-tests-")
	if err != nil {
		t.Fatal(err)
	}
	member := &Member{PeerURL: at.listenURL, Kind: kind, DataDir: filepath.Join(dir, "data")}
	launcher := options.Launcher
	if at.host != nil {
		member.Address, launcher = at.host.clientIP+":2379", append(at.host.launcher(), launcher...)
	} else {
		member.Address = FreeAddress(t)
	}
	advertised := FixedClientURL
	if options.AdvertiseOwnURL {
		advertised = member.URL()
	}
	listened := member.URL()
	if options.Secure {
		member.SecureAddress = FreeAddress(t)
		listened += ",https://" + member.SecureAddress
	}
	founding := []string{
		"--name", at.name,
		"--initial-advertise-peer-urls", at.advertisedURL,
		"--initial-cluster", at.cluster,
	}
	arguments := append([]string{
		"--data-dir", member.DataDir,
		"--listen-client-urls", listened,
		"--advertise-client-urls", advertised,
		"--listen-peer-urls", at.listenURL,
		// At the default cost, a login at a debug build on a busy machine outlasts the patience of etcdctl.
		"--bcrypt-cost", "4",
	}, founding...)
	for _, flag := range options.Flags {
		arguments = append(arguments, strings.NewReplacer(OwnURL, member.URL(), OwnSecureURL, "https://"+member.SecureAddress).Replace(flag))
	}
	p := &process{member: member, dir: dir, launcher: launcher, arguments: arguments, mayFail: options.MayFail}
	member.process = p
	if options.Prepare != nil {
		options.Prepare(member.DataDir, founding)
	}
	p.start(t)
	t.Cleanup(func() {
		if kind.isEtcd() {
			member.Kill(t)
		}
		p.stop(t)
		if t.Failed() {
			t.Logf("%s %s\n%s", kind.Binary, strings.Join(arguments, " "), p.log.tail())
		}
		_ = os.RemoveAll(dir)
	})
	return p
}

// start begins the process.
func (p *process) start(t testing.TB) {
	t.Helper()
	words := slices.Concat(p.launcher, []string{p.member.Kind.Binary}, p.arguments)
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Dir = p.dir
	cmd.Env = withoutEtcdVariables(os.Environ())
	log, err := newLogFile(filepath.Join(p.dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = log, log
	// The server must not outlive a test process that was killed.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatalf("%s: %v", p.member.Kind.Binary, err)
	}
	exited := make(chan struct{})
	p.cmd, p.log, p.exited = cmd, log, exited
	go func() {
		p.exit = cmd.Wait()
		close(exited)
	}()
}

// stop ends the process by its id: SIGTERM, then SIGKILL after a timeout. The timeout fails the test only for Kontiki.
func (p *process) stop(t testing.TB) {
	timeout, report := stopTimeout, t.Errorf
	if p.member.Kind.isEtcd() {
		timeout, report = etcdStopTimeout, t.Logf
		select {
		case <-p.exited:
		default:
			// A connection that has not sent a request yet can block etcd's shutdown. Go's pool keeps such connections.
			http.DefaultClient.CloseIdleConnections()
		}
	}
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.exited:
	case <-time.After(timeout):
		report("%s did not stop within %v of SIGTERM", p.member.Kind.Name, timeout)
		_ = p.cmd.Process.Kill()
		<-p.exited
	}
	p.log.close()
}

// awaitReady waits for the log line, for /health, and for the versions of cluster and storage to be decided. From then on
// the member's responses do not change by themselves.
func (p *process) awaitReady(t testing.TB) {
	t.Helper()
	if p.mayFail {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	select {
	case <-p.log.ready:
	case <-p.exited:
		t.Fatalf("%s exited before it was ready: %v", p.member.Kind.Name, p.exit)
	case <-ctx.Done():
		t.Fatalf("%s did not log %q within %v", p.member.Kind.Name, ReadyLine, readyTimeout)
	}
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !p.member.settled(ctx) {
		select {
		case <-tick.C:
		case <-p.exited:
			t.Fatalf("%s exited before it was healthy: %v", p.member.Kind.Name, p.exit)
		case <-ctx.Done():
			t.Fatalf("%s was not healthy within %v", p.member.Kind.Name, readyTimeout)
		}
	}
}

// settled reports whether the member is healthy and all its versions are decided.
func (m *Member) settled(ctx context.Context) bool {
	var health struct {
		Health string `json:"health"`
	}
	if m.getJSON(ctx, "/health", &health) != nil || health.Health != "true" {
		return false
	}
	var version struct {
		Cluster string `json:"etcdcluster"`
		// Storage starts as an older version, and is missing from an older etcd.
		Storage string `json:"storage"`
	}
	return m.getJSON(ctx, "/version", &version) == nil && version.Cluster != "not_decided" &&
		(version.Storage == "" || version.Storage == version.Cluster)
}

func (m *Member) getJSON(ctx context.Context, path string, into any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.URL()+path, nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, 1<<20))
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: status %d", path, response.StatusCode)
	}
	return json.Unmarshal(body, into)
}

// claims keeps an abstract socket open for each result of FreeAddress. Packages are tested side by side, and the socket
// tells their processes too that the address is taken.
var claims sync.Map

// FreeAddress is a free loopback address. Its port is in the range of KONTIKI_TEST_PORTS, such as 46000-46999, or else
// below the ports that the kernel gives to outgoing connections.
func FreeAddress(t testing.TB) string {
	t.Helper()
	first, last := 12_000, 29_999
	if ports := os.Getenv("KONTIKI_TEST_PORTS"); ports != "" {
		if _, err := fmt.Sscanf(ports, "%d-%d", &first, &last); err != nil || first > last {
			t.Fatalf("KONTIKI_TEST_PORTS=%s is no range of ports such as 46000-46999", ports)
		}
	}
	for range 100 {
		address := fmt.Sprintf("127.0.0.1:%d", first+rand.IntN(last-first+1))
		// The port of a member that is down looks free, and belongs to it all the same.
		claim, err := net.Listen("unix", "@kontiki-tests/"+address)
		if err != nil {
			continue
		}
		claims.Store(claim, address)
		if listener, err := net.Listen("tcp", address); err == nil {
			_ = listener.Close()
			return address
		}
	}
	t.Fatalf("no free port between %d and %d", first, last)
	return ""
}

// withoutEtcdVariables keeps the machine's own settings for etcd and etcdctl out of the tests.
func withoutEtcdVariables(environment []string) []string {
	var kept []string
	for _, entry := range environment {
		if !strings.HasPrefix(entry, "ETCD_") && !strings.HasPrefix(entry, "ETCDCTL_") && !strings.HasPrefix(entry, "KONTIKI_") {
			kept = append(kept, entry)
		}
	}
	return kept
}

// logFile keeps a server's output and signals its ready line.
type logFile struct {
	mutex sync.Mutex
	file  *os.File
	line  []byte
	seen  bool
	// ready is closed at the ready line.
	ready chan struct{}
}

func newLogFile(path string) (*logFile, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	return &logFile{file: file, ready: make(chan struct{})}, nil
}

// Write implements io.Writer for the process's output.
func (l *logFile) Write(chunk []byte) (int, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	// Before the signal, so that a test finds the ready line in the file.
	written, err := l.file.Write(chunk)
	if !l.seen {
		// The ready line may arrive in pieces.
		l.line = append(l.line, chunk...)
		if bytes.Contains(l.line, []byte(ReadyLine)) {
			l.seen, l.line = true, nil
			close(l.ready)
		} else if last := bytes.LastIndexByte(l.line, '\n'); last >= 0 {
			l.line = append([]byte(nil), l.line[last+1:]...)
		}
	}
	return written, err
}

// tail is the end of the log.
func (l *logFile) tail() string {
	const size = 32 << 10
	content, err := os.ReadFile(l.file.Name())
	if err != nil {
		return err.Error()
	}
	if len(content) > size {
		content = content[len(content)-size:]
	}
	return string(content)
}

func (l *logFile) close() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	_ = l.file.Close()
}
