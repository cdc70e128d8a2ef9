// Package v2 tests the v2 API. Debian's etcd 3.5 with --enable-v2 shows what is right.
package v2

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

const patience = 2 * time.Minute

var enabled = member.Options{AdvertiseOwnURL: true, Flags: []string{"--enable-v2"}}

// client follows no redirections.
var client = &http.Client{
	Timeout:       patience,
	Transport:     &http.Transport{MaxIdleConnsPerHost: 256},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

type node struct {
	Key, Value, Expiration      string
	Dir                         bool
	TTL                         int64
	Nodes                       []node
	ModifiedIndex, CreatedIndex uint64
}

// event is the body of a response of /v2/keys.
type event struct {
	Action         string
	Node, PrevNode node
	ErrorCode      int
}

type response struct {
	event
	status int
	header http.Header
	body   string
}

func (r response) index() uint64 {
	return member.Must(strconv.ParseUint(r.header.Get("X-Etcd-Index"), 10, 64))
}

// open begins the request "VERB TARGET [BODY]". A target without /v2/ is a key.
func open(with *http.Client, url, line string) (*http.Response, error) {
	parts := append(strings.SplitN(line, " ", 3), "")
	if !strings.Contains(parts[1], "/v2/") {
		parts[1] = "/v2/keys" + parts[1]
	}
	request := member.Must(http.NewRequest(parts[0], url+parts[1], strings.NewReader(parts[2])))
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if strings.HasPrefix(parts[2], "{") {
		request.Header.Set("Content-Type", "application/json")
	}
	return with.Do(request)
}

func try(with *http.Client, url, line string) (response, error) {
	opened, err := open(with, url, line)
	if err != nil {
		return response{}, err
	}
	defer opened.Body.Close()
	body, err := io.ReadAll(opened.Body)
	result := response{status: opened.StatusCode, header: opened.Header, body: string(body)}
	// Some responses are not JSON.
	_ = json.Unmarshal(body, &result.event)
	return result, err
}

// expect makes a request that must get a status.
func expect(t testing.TB, status int, url, format string, arguments ...any) response {
	t.Helper()
	line := fmt.Sprintf(format, arguments...)
	result := member.Must(try(client, url, line))
	if result.status != status {
		t.Fatalf("%.200s: status %d, want %d: %.200s", line, result.status, status, result.body)
	}
	return result
}

// stream begins a wait. The member has registered it when this returns.
func stream(t testing.TB, url, target string) *bufio.Scanner {
	opened := member.Must(open(client, url, "GET "+target))
	t.Cleanup(func() { opened.Body.Close() })
	return bufio.NewScanner(opened.Body)
}

func next(t testing.TB, lines *bufio.Scanner) (found event) {
	t.Helper()
	if !lines.Scan() {
		t.Fatalf("the wait has ended: %v", lines.Err())
	}
	member.Must(0, json.Unmarshal(lines.Bytes(), &found))
	return found
}

// run runs a program with ETCDCTL_API set to `api`, and returns its output.
func run(t testing.TB, api, program string, arguments ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, arguments...)
	cmd.Env = append(os.Environ(), "ETCDCTL_API="+api)
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", arguments, err, output)
	}
	return string(output)
}

func ctl(t testing.TB, m *member.Member, arguments ...string) string {
	t.Helper()
	flags := []string{"ctl", "--command-timeout=1m", "--endpoints", m.URL()}
	return run(t, "3", member.Subject(t).Binary, append(flags, arguments...)...)
}
