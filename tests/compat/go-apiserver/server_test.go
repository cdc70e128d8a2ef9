package apiserver

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/client-go/rest"
	"k8s.io/component-base/cli"
	"k8s.io/sample-apiserver/pkg/cmd/server"
	"k8s.io/sample-apiserver/pkg/generated/clientset/versioned"

	"kontiki/tests/member"
)

// serveVariable is set in the environment of a process that is an API server.
const serveVariable = "KONTIKI_TESTS_APISERVER"

// TestMain runs the tests, or the API server in a process that startAPIServer began. So there is one program to build.
func TestMain(m *testing.M) {
	if os.Getenv(serveVariable) != "" {
		os.Exit(serve())
	}
	os.Exit(m.Run())
}

// serve is the main function of k8s.io/sample-apiserver, with a listener from the parent process.
func serve() int {
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	options := server.NewWardleServerOptions(os.Stdout, os.Stderr)
	options.RecommendedOptions.SecureServing.Listener = listener
	return cli.Run(server.NewCommandStartWardleServer(genericapiserver.SetupSignalContext(), options, false))
}

// apiServer is a running API server.
type apiServer struct {
	clients  *versioned.Clientset
	flunders flunders
}

// startAPIServer starts an API server that keeps its objects in the members.
func startAPIServer(t *testing.T, core string, members []*member.Member, flags ...string) *apiServer {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	inherited, err := listener.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer inherited.Close()

	// Its certificate is written to the working directory.
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, "https://"+m.SecureAddress)
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(program, append([]string{
		"--etcd-servers=" + strings.Join(endpoints, ","),
		"--kubeconfig=" + core,
		"--authentication-kubeconfig=" + core,
		"--authorization-kubeconfig=" + core,
		"--authentication-skip-lookup",
		"--authorization-always-allow-paths=*",
		"--enable-priority-and-fairness=false",
		"--disable-admission-plugins=NamespaceLifecycle,MutatingAdmissionWebhook,ValidatingAdmissionWebhook," +
			"ValidatingAdmissionPolicy,MutatingAdmissionPolicy,BanFlunder",
	}, flags...)...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), serveVariable+"=1")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{inherited}
	// The server must not outlive a test process that was killed.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = log.Close()
		if t.Failed() {
			t.Logf("API server %s\n%s", strings.Join(flags, " "), tail(log.Name()))
		}
	})

	clients, err := versioned.NewForConfig(&rest.Config{
		Host:            "https://" + listener.Addr().String(),
		TLSClientConfig: rest.TLSClientConfig{Insecure: true},
		// No limit.
		QPS: -1,
		// The version of the objects is deprecated.
		WarningHandler: rest.NoWarnings{},
	})
	if err != nil {
		t.Fatal(err)
	}
	return &apiServer{clients: clients, flunders: clients.WardleV1alpha1().Flunders("default")}
}

func (s *apiServer) awaitReady(ctx context.Context, t *testing.T) {
	t.Helper()
	client := s.clients.WardleV1alpha1().RESTClient()
	if err := settle(ctx, func() error { return client.Get().AbsPath("/readyz").Do(ctx).Error() }); err != nil {
		t.Fatalf("the API server is not ready: %v", err)
	}
}

// standIn starts a stand-in for the API server of the cluster's own objects, such as namespaces, and returns the path of a
// kubeconfig for it. Every list is empty, and stays so. Every request is allowed.
func standIn(t *testing.T) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch {
		case r.Method == http.MethodPost:
			_, _ = io.WriteString(w, `{"kind":"SubjectAccessReview","apiVersion":"authorization.k8s.io/v1","status":{"allowed":true}}`)
		case r.URL.Query().Has("watch"):
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		default:
			_, _ = io.WriteString(w, `{"kind":"List","apiVersion":"v1","metadata":{"resourceVersion":"1"},"items":[]}`)
		}
	}))
	t.Cleanup(server.Close)
	path := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf(`{"kind": "Config", "apiVersion": "v1", "current-context": "core",
		"clusters": [{"name": "core", "cluster": {"server": %q}}],
		"contexts": [{"name": "core", "context": {"cluster": "core"}}]}`, server.URL)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// tail is the end of a log.
func tail(path string) string {
	const size = 32 << 10
	content, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(content[max(0, len(content)-size):])
}
