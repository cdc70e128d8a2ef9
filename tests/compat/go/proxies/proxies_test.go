//go:build proxies

// Package proxies sends bursts through real HTTP/2 proxies: `tools/test proxies`.
//
// Flow control covers one hop. A proxy may keep the bytes of all streams in one buffer, so a stream that the member does
// not read can block the other streams of its client.
package proxies

import (
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// manual has the configurations of HAProxy and nginx.
const manual = "../../../../docs/operating/proxies.md"

// route has the addresses of a proxy and of its member.
type route struct{ front, back string }

type proxy struct {
	name string
	// start returns once the proxy listens. The proxy ends with the test.
	start func(*testing.T, route)
	// isForPutsOnly marks a proxy that truncates large responses or hangs on them, in front of etcd too.
	isForPutsOnly bool
}

var proxies = []proxy{
	{name: "haproxy", start: startHAProxy},
	{name: "haproxy-shared", start: startSharedHAProxy, isForPutsOnly: true},
	{name: "nginx", start: startNginx},
	{name: "go", start: startReverseProxy},
}

func startHAProxy(t *testing.T, r route) {
	r.run(t, r.configuration(t, "haproxy"), "haproxy", "-db", "-f")
}

// startSharedHAProxy sends the calls of all clients over one connection, as Go's proxy does.
func startSharedHAProxy(t *testing.T, r route) {
	text := strings.Replace(r.configuration(t, "haproxy"), " max-reuse 0", "", 1)
	r.run(t, text+"http-reuse always\nglobal\nnbthread 1\n", "haproxy", "-db", "-f")
}

func startNginx(t *testing.T, r route) {
	// The default paths exist only after an installation.
	paths := "http {"
	for _, module := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		paths += module + "_temp_path .;"
	}
	text := "daemon off; master_process off; pid pid;\n" + strings.Replace(r.configuration(t, "nginx"), "http {", paths, 1)
	r.run(t, text, "nginx", "-e", "stderr", "-p", ".", "-c")
}

func startReverseProxy(t *testing.T, r route) {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: &protocols}
	handler := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: r.back})
	handler.Transport, handler.ErrorLog = transport, log.New(createLog(t), "", log.Lmicroseconds)
	server := &http.Server{Handler: handler, Protocols: &protocols, HTTP2: &http.HTTP2Config{MaxConcurrentStreams: 1000}}
	listener := member.Must(net.Listen("tcp", r.front))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() {
		_ = server.Close()
		transport.CloseIdleConnections()
	})
}

// configuration returns the manual's code block for a proxy, with the addresses of the route.
func (r route) configuration(t *testing.T, name string) string {
	_, text, _ := strings.Cut(string(member.Must(os.ReadFile(manual))), "```"+name+"\n")
	text, _, _ = strings.Cut(text, "```")
	const front, back = "127.0.0.1:23790", "10.0.0.1:2379"
	if !strings.Contains(text, front) || !strings.Contains(text, back) {
		t.Fatalf("%s has no configuration of %s from %s to %s", manual, name, front, back)
	}
	return strings.NewReplacer(front, r.front, back, r.back).Replace(text)
}

// run starts a program with the path of its configuration as the last argument, and waits until it listens.
func (r route) run(t *testing.T, configuration, program string, arguments ...string) {
	path, output := filepath.Join(t.TempDir(), "configuration"), createLog(t)
	member.Must(0, os.WriteFile(path, []byte(configuration), 0o600))
	cmd := exec.Command(program, append(arguments, path)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = filepath.Dir(path), output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v: run `tools/test proxies`", err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	member.Await(t, func() error {
		connection, err := net.Dial("tcp", r.front)
		if err != nil {
			return err
		}
		return connection.Close()
	})
}

// createLog returns a file whose beginning is printed if the test fails.
func createLog(t *testing.T) *os.File {
	file := member.Must(os.Create(filepath.Join(t.TempDir(), "log")))
	t.Cleanup(func() {
		if _ = file.Close(); t.Failed() {
			t.Logf("log of the proxy:\n%.2000s", member.Must(os.ReadFile(file.Name())))
		}
	})
	return file
}
