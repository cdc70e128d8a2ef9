package wire

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

// fromHTTP1 are the intended differences of raw HTTP/1.1.
var fromHTTP1 = []difference{
	noOpenOrigin,
	{"http1/head-512-kib", wholeAnswer, accepted, "431", "heads have at most 64 KiB, and 1 MiB in etcd: an idle connection must not hold that much"},
	{"http1/body-chunked-with-length", "http.header.Connection", absent, "close", "two lengths that contradict each other: RFC 9112 wants the connection closed"},
	{"http1/body-chunked-with-length", "http.kept", "true", "false", "as above"},
	{"http1/malformed-header-folded", wholeAnswer, accepted, "400", "header lines that go on in the next line are obsolete since RFC 7230"},
	{"http1/empty-lines-first", wholeAnswer, "400", accepted, "RFC 9112 wants an empty line before a request ignored"},
	{"http1/expect-other", wholeAnswer, "417", "405", "an unknown expectation is ignored, as RFC 9110 allows"},
	{"http1/malformed-http2", wholeAnswer, "505", "400", "the HTTP library has one status for all malformed requests"},
	{"http1/unknown-coding", wholeAnswer, "501", "400", "as above"},
	{"http1/malformed-header-name", "http.line", "HTTP/1.1 400 Bad Request: invalid header name", "HTTP/1.1 400 Bad Request", "as above"},
	{"http1/malformed-header-name", "http.body", "400 Bad Request: invalid header name", "400 Bad Request", "as above"},
}

// exchange is a request written byte by byte, for what HTTP libraries would not send.
type exchange struct {
	id      string
	request string
	// status is the start of etcd's status line, without the version.
	status string
	// kept is set where etcd serves further requests on the connection.
	kept bool
}

// exchanges are requests for /version, unless the path matters.
func exchanges() []exchange {
	const (
		get      = "GET /version HTTP/1.1\r\nHost: h\r\n"
		post     = "POST /version HTTP/1.1\r\nHost: h\r\n"
		ok       = "200 OK"
		notGet   = "405 Method Not Allowed"
		bad      = "400 Bad Request"
		tooLarge = "431 Request Header Fields Too Large"
	)
	large := func(size int) string {
		return fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, strings.Repeat("b", size))
	}
	return []exchange{
		{"plain", get + "\r\n", ok, true},
		{"head", "HEAD /version HTTP/1.1\r\nHost: h\r\n\r\n", notGet, true},
		{"head-health", "HEAD /health HTTP/1.1\r\nHost: h\r\n\r\n", notGet, true},
		{"head-livez", "HEAD /livez HTTP/1.1\r\nHost: h\r\n\r\n", notGet, true},
		{"head-missing", "HEAD /nothing HTTP/1.1\r\nHost: h\r\n\r\n", "404 Not Found", true},
		{"head-options", "OPTIONS /version HTTP/1.1\r\nHost: h\r\n\r\n", ok, true},
		{"close", get + "Connection: close\r\n\r\n", ok, false},
		{"close-among-others", get + "Connection: foo, Close\r\n\r\n", ok, false},
		{"http10", "GET /version HTTP/1.0\r\n\r\n", ok, false},
		{"http10-keep-alive", "GET /version HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", ok, true},
		{"http10-two-hosts", "GET /version HTTP/1.0\r\nHost: a\r\nHost: b\r\n\r\n", bad, false},

		{"host-missing", "GET /version HTTP/1.1\r\n\r\n", bad, false},
		{"host-empty", "GET /version HTTP/1.1\r\nHost:\r\n\r\n", ok, true},
		{"host-twice", get + "Host: h\r\n\r\n", bad, false},
		{"host-malformed", "GET /version HTTP/1.1\r\nHost: a b\r\n\r\n", bad, false},
		{"host-missing-absolute", "GET http://h/version HTTP/1.1\r\n\r\n", bad, false},
		{"absolute", "GET http://other/version HTTP/1.1\r\nHost: h\r\n\r\n", ok, true},

		{"malformed-line", "nonsense\r\n\r\n", bad, false},
		{"malformed-method", "G(T /version HTTP/1.1\r\nHost: h\r\n\r\n", bad, false},
		{"malformed-version", "GET /version HTTP/x\r\nHost: h\r\n\r\n", bad, false},
		{"malformed-http2", "GET /version HTTP/2.0\r\nHost: h\r\n\r\n", "505", false},
		{"malformed-header", get + "no colon\r\n\r\n", bad, false},
		{"malformed-header-name", get + "a b: c\r\n\r\n", bad, false},
		{"malformed-header-value", get + "a: \x01\r\n\r\n", bad, false},
		{"malformed-header-folded", get + "a: b\r\n c\r\n\r\n", ok, true},
		{"malformed-length", post + "Content-Length: x\r\n\r\n", bad, false},
		{"malformed-lengths", post + "Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", bad, false},
		{"unknown-coding", post + "Transfer-Encoding: gzip\r\n\r\n", "501", false},
		{"connect", "CONNECT h:1 HTTP/1.1\r\nHost: h:1\r\n\r\n", "404 Not Found", false},
		{"upgrade", get + "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n\r\n", ok, true},
		{"line-feeds", "GET /version HTTP/1.1\nHost: h\n\n", ok, true},
		{"empty-lines-first", "\r\n" + get + "\r\n", bad, false},

		{"head-60-kib", get + "a: " + strings.Repeat("b", 60<<10) + "\r\n\r\n", ok, true},
		{"head-many", get + strings.Repeat("a: "+strings.Repeat("b", 120)+"\r\n", 499) + "\r\n", ok, true},
		{"head-512-kib", get + "a: " + strings.Repeat("b", 512<<10) + "\r\n\r\n", ok, true},
		{"head-2-mib", get + "a: " + strings.Repeat("b", 2<<20) + "\r\n\r\n", tooLarge, false},

		{"body", post + large(5), notGet, true},
		{"body-get", get + large(5), ok, true},
		{"body-200-kib", post + large(200<<10), notGet, true},
		{"body-256-kib", post + large(256<<10), notGet, false},
		{"body-257-kib", post + large(257<<10), notGet, false},
		{"body-close", post + "Connection: close\r\n" + large(5), notGet, false},
		{"body-chunked", post + "Transfer-Encoding: chunked\r\n\r\n5\r\nabcde\r\n0\r\n\r\n", notGet, true},
		{"body-chunked-trailer", post + "Transfer-Encoding: chunked\r\n\r\n5;x=y\r\nabcde\r\n0\r\na: b\r\n\r\n", notGet, true},
		{"body-chunked-malformed", post + "Transfer-Encoding: chunked\r\n\r\nx\r\n", notGet, false},
		{"body-chunked-with-length", post + "Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nabcde\r\n0\r\n\r\n", notGet, true},
		{"body-options", "OPTIONS /version HTTP/1.1\r\nHost: h\r\n" + large(5), ok, true},
		{"body-missing", "PUT /nothing HTTP/1.1\r\nHost: h\r\n" + large(5), "404 Not Found", true},
		{"expect-continue", post + "Expect: 100-continue\r\nContent-Length: 5\r\n\r\n", notGet, false},
		{"expect-continue-without-body", get + "Expect: 100-continue\r\n\r\n", ok, true},
		{"expect-other", post + "Expect: more\r\n\r\n", "417", false},
	}
}

// TestHTTP1: raw HTTP/1.1 requests get etcd's status line, headers and body, and connections end where etcd's do.
func TestHTTP1(t *testing.T) {
	subject, newest := member.Subject(t), member.Newest(t)
	rows := newLedger(fromHTTP1, member.Same(t, newest, subject))
	servers := member.Group(t, member.Options{}, subject, newest)
	for _, one := range exchanges() {
		kontiki, etcd := one.ask(t, servers[0]), one.ask(t, servers[1])
		_, status, _ := strings.Cut(etcd["http.line"], " ")
		if !strings.HasPrefix(status, one.status) || etcd["http.kept"] != fmt.Sprint(one.kept) {
			t.Errorf("%s: the script expects %q and kept %v of etcd, and gets %q", one.id, one.status, one.kept, etcd)
		}
		for _, report := range rows.compare("http1/"+one.id, etcd, kontiki) {
			t.Errorf("%s: %s", one.id, report)
		}
	}
	for _, row := range rows.unused() {
		t.Error(row)
	}
}

// ask sends the request between two usual ones on one connection: etcd looks at the first request of a connection to
// choose a protocol, and the last one shows whether the connection is kept.
func (e exchange) ask(t *testing.T, m *member.Member) outcome {
	t.Helper()
	connection, err := net.DialTimeout("tcp", m.Address, callTimeout)
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()
	_ = connection.SetDeadline(time.Now().Add(callTimeout))
	reader := bufio.NewReader(connection)
	const usual = "GET /version HTTP/1.1\r\nHost: h\r\n\r\n"
	if first := send(connection, reader, usual); first["http.status"] != "200" {
		t.Fatalf("%s: the first request got %q", m.Kind.Name, first)
	}
	result := send(connection, reader, e.request)
	result["http.kept"] = fmt.Sprint(send(connection, reader, usual)["http.status"] == "200")
	return result
}

// send writes a request and reads the response, with header names as they are written.
func send(connection net.Conn, reader *bufio.Reader, request string) outcome {
	// A server may respond before it has read the request.
	go func() { _, _ = io.WriteString(connection, request) }()
	line, err := reader.ReadString('\n')
	if err != nil {
		return outcome{"http.status": "closed"}
	}
	result := outcome{"http.line": strings.TrimSuffix(line, "\r\n")}
	_, status, _ := strings.Cut(line, " ")
	result["http.status"], _, _ = strings.Cut(status, " ")
	for {
		line, err := reader.ReadString('\n')
		if err != nil {
			return outcome{"http.status": "closed within the headers"}
		}
		if line == "\r\n" {
			break
		}
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\r\n"), ": ")
		if name != "Date" {
			result["http.header."+name] = value
		}
	}
	if strings.HasPrefix(request, "HEAD ") {
		return result
	}
	body := io.Reader(reader)
	if length, err := strconv.ParseInt(result["http.header.Content-Length"], 10, 64); err == nil {
		body = io.LimitReader(reader, length)
	}
	// Without a length the body ends with the connection. etcd resets it when the client is still sending.
	content, _ := io.ReadAll(body)
	result["http.body"] = string(content)
	return result
}
