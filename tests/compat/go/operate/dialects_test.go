package operate

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/md5"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kontiki/tests/member"
)

const awsNamespace = ` xmlns="http://s3.amazonaws.com/doc/2006-03-01/"`

// dialect is how a service differs from a plain bucket.
type dialect struct {
	namespace string
	// versions is "kept", "locked" for Object Lock, or "ignored" if the service returns ids but takes none.
	versions  string
	isVirtual bool
	// isFlaky makes one request in twenty fail.
	isFlaky bool
	// batches is "removed" if the service has DeleteObjects, or "denied" if that reports an error for each key.
	batches string
}

// mockBucket is the bucket "backups", in memory. It checks no signatures: TestBucket does.
type mockBucket struct {
	dialect
	sync.Mutex
	// current has the id of each key's current version, and contents the bytes of each version.
	current                                       map[string]string
	contents                                      map[string][]byte
	requestCount, claimCount, removedVersionCount int
	// slowMethod is the method whose next request begins ten seconds of SlowDown.
	slowMethod string
	slowUntil  time.Time
}

func newMockBucket(d dialect) *mockBucket {
	return &mockBucket{dialect: d, current: map[string]string{}, contents: map[string][]byte{}}
}

func s3Error(w http.ResponseWriter, status int, code, message string) {
	http.Error(w, fmt.Sprintf("<Error><Code>%s</Code><Message>%s</Message></Error>", code, message), status)
}

func (b *mockBucket) with(action func()) {
	b.Lock()
	defer b.Unlock()
	action()
}

func (b *mockBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	b.Lock()
	defer b.Unlock()
	if b.requestCount++; r.Method == b.slowMethod {
		b.slowMethod, b.slowUntil = "", time.Now().Add(10*time.Second)
	}
	switch {
	case time.Now().Before(b.slowUntil), b.isFlaky && b.requestCount%60 == 0:
		s3Error(w, 503, "SlowDown", "Please reduce your request rate.")
	case b.isFlaky && b.requestCount%60 == 20:
		s3Error(w, 500, "InternalError", "Please try again.")
	case b.isFlaky && b.requestCount%60 == 40:
		// The request takes effect, and its response is lost.
		b.respond(httptest.NewRecorder(), r, body)
		panic(http.ErrAbortHandler)
	case b.isVirtual != strings.HasPrefix(r.Host, "backups."):
		s3Error(w, 403, "SecondLevelDomainForbidden", "Please use virtual hosted style to access.")
	default:
		b.respond(w, r, body)
	}
}

func (b *mockBucket) respond(w http.ResponseWriter, r *http.Request, body []byte) {
	key, query, digest := strings.TrimPrefix(r.URL.Path[1:], "backups/"), r.URL.Query(), md5.Sum(body)
	id, hasID := b.current[key], query.Has("versionId") && b.versions != "ignored"
	if hasID {
		id = query.Get("versionId")
	} else if r.Method == "PUT" {
		id = fmt.Sprint("v+", b.requestCount)
	}
	if b.versions != "" {
		w.Header().Set("x-amz-version-id", id)
	}
	switch {
	case r.Method == "POST" && b.batches == "":
		s3Error(w, 501, "NotImplemented", "A header or query you provided requested a function that is not implemented.")
	case r.Method == "POST" && r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(digest[:]):
		s3Error(w, 400, "InvalidRequest", "Missing required header for this request: Content-MD5")
	case r.Method == "POST":
		b.removeBatch(w, body)
	case key == "":
		b.list(w, query.Get("continuation-token"))
	case r.Method == "PUT" && b.versions == "locked" && r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(digest[:]):
		s3Error(w, 400, "InvalidRequest", "Content-MD5 HTTP header is required for Put Object requests with Object Lock parameters")
	case r.Method == "PUT":
		if b.current[key], b.contents[id] = id, body; strings.HasSuffix(key, ".lock") {
			b.claimCount++
		}
	case r.Method == "DELETE" && hasID && b.versions == "locked":
		s3Error(w, 403, "AccessDenied", "Access Denied because object protected by object lock.")
	case r.Method == "DELETE":
		if query.Has("versionId") {
			b.removedVersionCount++
		}
		if delete(b.contents, id); id == b.current[key] {
			delete(b.current, key)
		}
	case b.contents[id] == nil:
		s3Error(w, 404, "NoSuchKey", "The specified key does not exist.")
	default:
		_, _ = w.Write(b.contents[id])
	}
}

func (b *mockBucket) removeBatch(w http.ResponseWriter, body []byte) {
	var request struct {
		Keys []string `xml:"Object>Key"`
	}
	if xml.Unmarshal(body, &request) != nil || len(request.Keys) > 1000 {
		s3Error(w, 400, "MalformedXML", "")
		return
	}
	fmt.Fprintf(w, "<DeleteResult%s>", b.namespace)
	for _, key := range request.Keys {
		if b.batches == "denied" {
			fmt.Fprintf(w, "<Error><Key>%s</Key><Code>AccessDenied</Code></Error>", key)
		} else {
			delete(b.contents, b.current[key])
			delete(b.current, key)
		}
	}
	fmt.Fprint(w, "</DeleteResult>")
}

// list writes a page with one key.
func (b *mockBucket) list(w io.Writer, after string) {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(b.current)), func(key string) bool { return key <= after })
	fmt.Fprintf(w, "<?xml version='1.0' encoding='UTF-8'?><ListBucketResult%s><Name>backups</Name><IsTruncated>%t</IsTruncated>", b.namespace, len(keys) > 1)
	if len(keys) > 1 {
		fmt.Fprintf(w, "<NextContinuationToken>%s</NextContinuationToken>", keys[0])
	}
	if len(keys) > 0 {
		fmt.Fprintf(w, `<Contents><Key>%s</Key><Generation>1</Generation><ETag>"%s"</ETag></Contents>`, keys[0], b.current[keys[0]])
	}
	fmt.Fprint(w, "</ListBucketResult>")
}

func serveHTTP(t *testing.T, handler http.HandlerFunc) *httptest.Server {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server
}

// proxyTo returns the variable for a proxy that connects every host to one server, so that no name is looked up.
func proxyTo(t *testing.T, server *httptest.Server) string {
	return "ALL_PROXY=" + serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
		to := member.Must(net.Dial("tcp", server.Listener.Addr().String()))
		from, _, _ := http.NewResponseController(w).Hijack()
		fmt.Fprint(from, "HTTP/1.1 200 OK\r\n\r\n")
		pipe := func(a, b net.Conn) { _, _ = io.Copy(a, b); a.Close() }
		go pipe(to, from)
		pipe(from, to)
	}).URL
}

// s3Command returns the arguments of env for a command on the archive at an endpoint.
func s3Command(t *testing.T, endpoint, line string, variables ...string) []string {
	return slices.Concat([]string{"-i", "TMPDIR=" + t.TempDir(), "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret"}, variables,
		[]string{member.Subject(t).Binary}, strings.Fields(line), []string{"s3://backups/one", "--s3-endpoint", endpoint})
}

// TestS3Dialects: backup, retention and restore work with each kind of service. With the flaky one, each of the three
// also meets ten seconds of SlowDown.
func TestS3Dialects(t *testing.T) {
	t.Parallel()
	for name, d := range map[string]dialect{
		"Google":          {namespace: " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"},
		"Alibaba":         {isVirtual: true, batches: "removed"},
		"DeniedBatches":   {namespace: awsNamespace, batches: "denied"},
		"Versioned":       {namespace: awsNamespace, versions: "kept"},
		"ObjectLock":      {namespace: awsNamespace, versions: "locked"},
		"IgnoredVersions": {namespace: awsNamespace, versions: "ignored"},
		"Flaky":           {namespace: awsNamespace, isFlaky: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			backUpAndRestore(t, newMockBucket(d))
		})
	}
}

func backUpAndRestore(t *testing.T, b *mockBucket) {
	server, kind, metrics := serveHTTP(t, b.ServeHTTP), member.Subject(t), member.FreeAddress(t)
	command := func(line string) []string {
		if b.isVirtual {
			return s3Command(t, strings.Replace(server.URL, "127.0.0.1", "localhost", 1), line+" --s3-url-style=virtual", proxyTo(t, server))
		}
		return s3Command(t, server.URL, line)
	}
	slowDown := func(method string) {
		if b.isFlaky {
			b.with(func() { b.slowMethod = method })
		}
	}
	source := member.Start(t, kind, member.Options{})
	client, _ := connect(t, source)
	follow := "backup --follow --segment-interval=20ms --command-timeout=60s --endpoints " + source.Address
	slowDown("PUT")
	first := inBackground(t, "env", command(follow+" --listen-metrics "+metrics)...)
	first.await(t, "saved a snapshot")
	// A listing and a removal of the flaky bucket need more than twenty requests each.
	for i := 0; i < 2 || b.isFlaky && i < 25; i++ {
		awaitRestorable(t, metrics, member.Must(client.Put(t.Context(), fmt.Sprint(i), "v")).Header.Revision)
	}
	member.Await(t, func() (err error) {
		b.with(func() {
			if b.versions != "" && b.claimCount < 2 {
				err = fmt.Errorf("the claim was not renewed")
			}
		})
		return err
	})
	first.stop()
	b.with(func() {
		if b.versions == "kept" && len(b.contents) > len(b.current)+1 || b.versions == "ignored" && b.removedVersionCount > 0 {
			t.Errorf("%d objects have %d versions after %d removals; only the index may have two", len(b.current), len(b.contents), b.removedVersionCount)
		}
	})
	if strings.Contains(first.text(), "lifecycle rule") != (b.versions == "locked") {
		t.Error("only Object Lock must cause a warning about versions")
	}

	slowDown("GET")
	want := allKeys(t, client)
	restored, _ := connect(t, restoredFrom(t, kind, "env", command("restore")...))
	sameState(t, allKeys(t, restored), want)

	slowDown("DELETE")
	second := inBackground(t, "env", command(follow+" --snapshot-interval=1s --retention=1ms")...)
	second.await(t, "expired objects\n")
	second.stop()
	if strings.Contains(first.text()+second.text(), "will retry") {
		t.Error("a failed request has ended its operation")
	}
	prints(t, fmt.Sprintf("revisions %[1]d to %[1]d,", want.Header.Revision), "env", command("restore --verify")...)
}

// TestRemovalDelaysNoWrite: a start with many expired objects stores writes while their removal hangs. The removal uses
// batches, with the manifests first, and single requests only where batches fail.
func TestRemovalDelaysNoWrite(t *testing.T) {
	t.Parallel()
	const segmentCount = 20
	for _, batches := range []string{"removed", "denied", ""} {
		b, metrics := newMockBucket(dialect{batches: batches}), member.FreeAddress(t)
		var removals []string
		released := make(chan struct{})
		server := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Method == "POST" || r.Method == "DELETE" && !strings.HasSuffix(r.URL.Path, ".lock") {
				select {
				case <-released:
				case <-t.Context().Done():
				}
				b.with(func() { removals = append(removals, r.Method) })
			}
			b.ServeHTTP(w, r)
		})
		source := member.Start(t, member.Subject(t), member.Options{})
		client, _ := connect(t, source)
		follow := func(flags string) *background {
			line := "backup --follow --segment-interval=20ms --endpoints " + source.Address + " --listen-metrics " + metrics + flags
			return inBackground(t, "env", s3Command(t, server.URL, line)...)
		}
		write := func() { awaitRestorable(t, metrics, member.Must(client.Put(t.Context(), "key", "v")).Header.Revision) }
		first := follow("")
		first.await(t, "saved a snapshot")
		for range segmentCount {
			write()
		}
		first.stop()
		second := follow(" --snapshot-interval=1ms")
		second.await(t, "saved a snapshot")
		second.stop()

		third := follow(" --retention=1ms")
		third.await(t, "resuming timeline")
		write()
		close(released)
		third.await(t, "expired objects\n")
		third.stop()
		b.with(func() {
			// One request each removes the manifests, the parts and the segments.
			if batches == "removed" && !slices.Equal(removals, []string{"POST", "POST", "POST"}) || batches != "removed" && slices.Contains(removals[1:], "POST") {
				t.Errorf("batches %q: the requests were %v", batches, removals)
			}
			if len(b.current) >= segmentCount {
				t.Errorf("batches %q: %d objects are left", batches, len(b.current))
			}
		})
		prints(t, "revisions", "env", s3Command(t, server.URL, "restore --verify")...)
	}
}

// listingFails expects an error that is not retried and shows no secret.
func listingFails(t *testing.T, want, endpoint string, variables ...string) {
	t.Helper()
	out, err := output(t, "env", s3Command(t, endpoint, "restore --list", append(variables, "AWS_SESSION_TOKEN=private/token")...)...)
	if err == nil || !strings.Contains(out, want) || strings.Contains(out, "private") || strings.Contains(out, "retrying") {
		t.Errorf("%v: want %q: %s", variables, want, out)
	}
}

// TestS3Errors: an error has the service's message and a remedy. A page that is no whole listing is not an empty one.
func TestS3Errors(t *testing.T) {
	t.Parallel()
	for want, handler := range map[string]http.HandlerFunc{
		"style to access. Pass --s3-url-style virtual": newMockBucket(dialect{isVirtual: true}).ServeHTTP,
		"--s3-region eu-west-1": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("x-amz-bucket-region", "eu-west-1")
			s3Error(w, 301, "PermanentRedirect", "")
		},
		"--s3-region eu-west-2": func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "<Error><Code>AuthorizationQueryParametersError</Code><Region>eu-west-2</Region></Error>", 400)
		},
		"InvalidToken: Rejected": func(w http.ResponseWriter, r *http.Request) {
			s3Error(w, 400, "InvalidToken", "Rejected 'private/token' in "+r.URL.RawQuery)
		},
		"invalid listing": func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<html></html>") },
	} {
		listingFails(t, want, serveHTTP(t, handler).URL)
	}
}

// TestS3Connections: the certificates that a member accepts work for S3, also through a proxy. NO_PROXY bypasses that.
func TestS3Connections(t *testing.T) {
	t.Parallel()
	respond := func(code string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { s3Error(w, 404, code, "") }
	}
	key, caKey := member.Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), member.Must(ecdsa.GenerateKey(elliptic.P521(), rand.Reader))
	template := func(isCA bool) *x509.Certificate {
		return &x509.Certificate{Subject: pkix.Name{CommonName: fmt.Sprint(isCA)}, IsCA: isCA, BasicConstraintsValid: true,
			NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	}
	sign := func(own, signer *ecdsa.PrivateKey) []byte {
		return member.Must(x509.CreateCertificate(rand.Reader, template(own == signer), template(true), own.Public(), signer))
	}
	// As from `openssl req -x509`, it is marked as a CA.
	selfSigned := sign(key, key)
	for _, chain := range [][2][]byte{{selfSigned, selfSigned}, {sign(key, caKey), sign(caKey, caKey)}} {
		server := httptest.NewUnstartedServer(respond("Reached"))
		server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: chain[:1], PrivateKey: key}}}
		server.StartTLS()
		t.Cleanup(server.Close)
		trust := "AWS_CA_BUNDLE=" + member.WritePEM(t, "CERTIFICATE", chain[1])
		listingFails(t, "Reached", server.URL, trust)
		listingFails(t, "Reached", server.URL, trust, proxyTo(t, server))
		listingFails(t, "invalid peer certificate", strings.Replace(server.URL, "127.0.0.1", "localhost", 1), trust, proxyTo(t, server))
		listingFails(t, "invalid peer certificate", server.URL, "AWS_CA_BUNDLE="+member.NewAuthority(t).CertFile)
	}
	direct, proxy := serveHTTP(t, respond("Direct")).URL, proxyTo(t, serveHTTP(t, respond("Proxied")))
	listingFails(t, "Direct", direct, proxy, "NO_PROXY=a, 127.0.0.1")
	listingFails(t, "Direct", direct, proxy, "no_proxy=127.0.0.0/8")
	listingFails(t, "Direct", direct, proxy, "NO_PROXY=127.*")
	listingFails(t, "Direct", direct, proxy, "NO_PROXY=a,127.")
	listingFails(t, "Proxied", direct, proxy, "NO_PROXY=127.0.1.0/24")
}
