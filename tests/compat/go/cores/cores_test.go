// Package cores runs members with more cores than this machine has. Counts of wakes and messages are true there, and the
// CPU times of threads can be compared. Latencies and rates mean nothing.
package cores

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// server is a member with a TLS port.
type server struct {
	*member.Member
	t         *testing.T
	authority *member.Authority
}

func start(t *testing.T, cores int, flags ...string) server {
	kind, directory := member.Subject(t), t.TempDir()
	library := filepath.Join(directory, "cpus.so")
	compile := exec.Command("gcc", "-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", "-fanalyzer",
		fmt.Sprint("-DCPU_TOTAL=", cores), "-o", library, "testdata/cpus.c")
	if output, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("gcc: %v\n%s", err, output)
	}
	authority := member.NewAuthority(t)
	own := authority.Issue("server", "127.0.0.1")
	flags = append(flags, fmt.Sprint("--cores=", cores), "--cert-file", own.CertFile, "--key-file", own.KeyFile)
	options := member.Options{Secure: true, Flags: flags, Launcher: []string{"env", "LD_PRELOAD=" + library}}
	return server{member.Start(t, kind, options), t, authority}
}

func (s server) connect() *clientv3.Client {
	config := clientv3.Config{Endpoints: []string{s.SecureAddress}, TLS: s.authority.Client(nil), Logger: zap.NewNop()}
	client := member.Must(clientv3.New(config))
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (s server) page(path string) []byte {
	response := member.Must(http.Get(s.URL() + path))
	defer response.Body.Close()
	return member.Must(io.ReadAll(response.Body))
}

// byCore returns the values of a metric, in the order of the cores.
func (s server) byCore(name string) []float64 {
	rows := regexp.MustCompile(name+`\{core="(\d+)"\} (\S+)`).FindAllSubmatch(s.page("/metrics"), -1)
	if len(rows) == 0 {
		s.t.Fatalf("there is no metric %s", name)
	}
	values := make([]float64, len(rows))
	for _, row := range rows {
		values[member.Must(strconv.Atoi(string(row[1])))] = member.Must(strconv.ParseFloat(string(row[2]), 64))
	}
	return values
}

// fromProc returns the sum of a field in the member's files below /proc.
func (s server) fromProc(files, field string) (total float64) {
	pattern := regexp.MustCompile(`\n` + field + `:\s*(\d+)`)
	for _, path := range member.Must(filepath.Glob(fmt.Sprintf("/proc/%d/%s", s.Pid(), files))) {
		// The thread may have exited.
		if text, err := os.ReadFile(path); err == nil {
			total += member.Must(strconv.ParseFloat(string(pattern.FindSubmatch(text)[1]), 64))
		}
	}
	return total
}

func sum(values []float64) (total float64) {
	for _, value := range values {
		total += value
	}
	return total
}
