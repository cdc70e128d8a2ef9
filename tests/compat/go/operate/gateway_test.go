package operate

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

func post(t *testing.T, client *http.Client, url, token, body string, want int) *http.Response {
	t.Helper()
	request := member.Must(http.NewRequest(http.MethodPost, url, strings.NewReader(body)))
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	response := member.Must(client.Do(request))
	t.Cleanup(func() { _ = response.Body.Close() })
	if response.StatusCode != want {
		t.Fatalf("%s: %s: %s", url, response.Status, member.Must(io.ReadAll(response.Body)))
	}
	return response
}

// TestGatewayStreams: over HTTP/1.1 and HTTP/2 with TLS, a client logs in, watches, and gets large responses and a snapshot. Its
// watch ends when it leaves, and its certificate names no user.
func TestGatewayStreams(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	m := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: ca.Flags("", ca.Issue("server", "127.0.0.1"))})
	admin, ctx := connect(t, m)
	member.Must(admin.UserAdd(ctx, "root", "r"))
	member.Must(admin.UserGrantRole(ctx, "root", "root"))
	member.Must(admin.AuthEnable(ctx))
	url := "https://" + m.SecureAddress + "/v3/"
	value := strings.Repeat("dmFs", 400_000)
	for _, version := range []int{1, 2} {
		client := &http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{TLSClientConfig: ca.Client(ca.Issue("root", "")), ForceAttemptHTTP2: version == 2}}
		post(t, client, url+"kv/range", "", `{"key":"YQ=="}`, http.StatusBadRequest)
		post(t, client, url+"kv/range", "forged", `{"key":"YQ=="}`, http.StatusUnauthorized)
		post(t, client, url+"maintenance/snapshot", "", "", http.StatusBadRequest)
		var login struct{ Token string }
		ok := func(path, body string) *http.Response {
			return post(t, client, url+path, login.Token, body, http.StatusOK)
		}
		member.Must(0, json.NewDecoder(ok("auth/authenticate", `{"name":"root","password":"r"}`).Body).Decode(&login))

		watch := ok("watch", `{"create_request":{"key":"YQ=="}}`)
		if watch.ProtoMajor != version {
			t.Fatal(watch.Proto)
		}
		lines := bufio.NewReader(watch.Body)
		for _, want := range []string{`"created":true`, value, value} {
			if line := member.Must(lines.ReadString('\n')); !strings.HasPrefix(line, `{"result":{"header"`) || !strings.Contains(line, want) {
				t.Fatalf("a line of the watch: %.200s", line)
			}
			ok("kv/put", `{"key":"YQ==","value":"`+value+`"}`)
		}
		member.Must(lines.ReadString('\n'))
		awaitSeries(t, m, "etcd_debugging_mvcc_watcher_total", 1, 1)
		_ = watch.Body.Close()
		awaitSeries(t, m, "etcd_debugging_mvcc_watcher_total", 0, 0)

		var snapshot []byte
		for parts := json.NewDecoder(ok("maintenance/snapshot", "").Body); parts.More(); {
			var part struct{ Result struct{ Blob []byte } }
			member.Must(0, parts.Decode(&part))
			snapshot = append(snapshot, part.Result.Blob...)
		}
		if sum := sha256.Sum256(snapshot[:len(snapshot)-sha256.Size]); !bytes.HasSuffix(snapshot, sum[:]) {
			t.Error("the snapshot is not whole")
		}
		post(t, client, url+"kv/put", login.Token, strings.Repeat(" ", 4<<20+1), http.StatusTooManyRequests)
	}
}

// TestGatewayBytes: the counters of client bytes include each message of the gateway once. HTTP/2 counts it as JSON.
func TestGatewayBytes(t *testing.T) {
	t.Parallel()
	http2 := &http.Transport{Protocols: new(http.Protocols)}
	http2.Protocols.SetUnencryptedHTTP2(true)
	check := func(kind member.Kind, client *http.Client, size float64) {
		m := member.Start(t, kind, member.Options{})
		post(t, client, m.URL()+"/v3/kv/put", "", `{"key":"YQ==","value":"`+strings.Repeat("dmFs", 100_000)+`"}`, http.StatusOK)
		member.Must(io.ReadAll(post(t, client, m.URL()+"/v3/kv/range", "", `{"key":"YQ=="}`, http.StatusOK).Body))
		for _, direction := range []string{"received", "sent"} {
			awaitSeries(t, m, "etcd_network_client_grpc_"+direction+"_bytes_total", size, size+10_000)
		}
	}
	check(member.Newest(t), http.DefaultClient, 300_000)
	check(member.Subject(t), http.DefaultClient, 300_000)
	check(member.Subject(t), &http.Client{Transport: http2}, 400_000)
}

// TestHalfClosedRequest: a script that closed its side after a put got no response.
func TestHalfClosedRequest(t *testing.T) {
	t.Parallel()
	connection := member.Must(net.Dial("tcp", member.Start(t, member.Subject(t), member.Options{}).Address)).(*net.TCPConn)
	defer connection.Close()
	member.Must(io.WriteString(connection, "POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: 14\r\n\r\n"+`{"key":"YQ=="}`))
	member.Must(0, connection.CloseWrite())
	if response := member.Must(io.ReadAll(connection)); !bytes.Contains(response, []byte(`"revision":"2"`)) {
		t.Errorf("%q", response)
	}
}

// TestUnreadMetrics: pages of metrics that no client read took the memory of all calls.
func TestUnreadMetrics(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--cores=1", "--memory-budget-bytes=268435456"}})
	transport := &http.Transport{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 1}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	connection := member.Must(transport.NewClientConn(t.Context(), "http", m.Address))
	defer connection.Close()
	m.AwaitLog(t, "too many requests", func() {
		// The last ones are refused.
		_, _ = connection.RoundTrip(member.Must(http.NewRequest(http.MethodGet, m.URL()+"/metrics", nil)))
	})
	client, ctx := connect(t, m)
	member.Must(client.Put(ctx, "k", strings.Repeat("v", 1<<20)))
}

// TestListeners: each kind of listener offers its own requests and no others.
func TestListeners(t *testing.T) {
	t.Parallel()
	calls, probes := member.FreeAddress(t), member.FreeAddress(t)
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{
		"--listen-client-http-urls=" + member.OwnURL, "--listen-client-urls=http://" + calls, "--listen-metrics-urls=http://" + probes}})
	for address, status := range map[string]int{m.Address: http.StatusOK, calls: http.StatusNotFound, probes: http.StatusNotFound} {
		post(t, http.DefaultClient, "http://"+address+"/v3/maintenance/status", "", "", status)
		client, ctx := connect(t, &member.Member{Address: address})
		if _, err := client.Get(ctx, "k"); (err == nil) != (address == calls) {
			t.Errorf("gRPC at %s: %v", address, err)
		}
	}
	if scrape("http://" + probes).values["etcd_server_has_leader"] != 1 {
		t.Error("the listener for probes has no metrics")
	}
	without := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--enable-grpc-gateway=false"}})
	post(t, http.DefaultClient, without.URL()+"/v3/maintenance/status", "", "", http.StatusNotFound)
}
