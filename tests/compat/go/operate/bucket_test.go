package operate

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// bucket is SeaweedFS on loopback, behind a proxy with TLS that can fail on purpose.
type bucket struct {
	// flags lead a command of kontiki to it.
	flags []string
	// address is that of SeaweedFS itself.
	address string
	isDown  atomic.Bool
	// rejectsKeys makes the proxy respond as S3 does after the keys were deleted.
	rejectsKeys atomic.Bool
	// removesSingly is set by a request that removes one manifest.
	removesSingly atomic.Bool
}

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file")
	member.Must(0, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func startBucket(t *testing.T) *bucket {
	weed := os.Getenv("WEED_BIN")
	if weed == "" {
		t.Fatal("set WEED_BIN to the program weed of SeaweedFS (conda-forge: seaweedfs), or run tools/test procedures")
	}
	identities := `{"identities": [{"name": "test", "credentials": [{"accessKey": "key", "secretKey": "secret"}],
		"actions": ["Admin", "Read", "Write", "List"]}]}`
	sockets := t.TempDir()
	arguments := []string{"server", "-dir", t.TempDir(), "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.volumeSizeLimitMB=500", "-master.electionTimeout=1s", "-volume.max=20", "-volume.minFreeSpace=0",
		"-s3", "-s3.config", writeFile(t, identities), "-s3.port.iceberg=0",
		"-s3.localSocket", filepath.Join(sockets, "s3"), "-filer.localSocket", filepath.Join(sockets, "filer")}
	var s3 string
	for _, service := range []string{"master", "volume", "filer", "s3"} {
		for _, kind := range []string{"port.grpc", "port"} {
			s3 = member.FreeAddress(t)
			_, port, _ := net.SplitHostPort(s3)
			arguments = append(arguments, fmt.Sprintf("-%s.%s=%s", service, kind, port))
		}
	}
	inBackground(t, weed, arguments...)
	b, ca := &bucket{address: s3}, member.NewAuthority(t)
	b.create(t, "/backups")
	b.create(t, "/backups/ready")
	// The host stays as it is, because the signature covers it.
	forward := &httputil.ReverseProxy{Transport: &http.Transport{}, Rewrite: func(request *httputil.ProxyRequest) {
		request.SetURL(&url.URL{Scheme: "http", Host: s3})
		request.Out.Host = request.In.Host
	}}
	proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if b.isDown.Load() {
			panic(http.ErrAbortHandler)
		}
		if b.rejectsKeys.Load() {
			http.Error(w, "<Error><Code>InvalidAccessKeyId</Code></Error>", http.StatusForbidden)
			return
		}
		if request.Method == "DELETE" && strings.HasSuffix(request.URL.Path, ".manifest") {
			b.removesSingly.Store(true)
		}
		forward.ServeHTTP(w, request)
	}))
	proxy.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue("s3", "127.0.0.1").Certificate}}
	proxy.StartTLS()
	t.Cleanup(proxy.Close)
	credentials := writeFile(t, "[other]\naws_access_key_id = no\n[default]\r\naws_access_key_id = key\r\naws_secret_access_key=secret\r\n")
	b.flags = []string{"--s3-endpoint", proxy.URL, "--s3-cacert", ca.CertFile, "--s3-credentials", credentials}
	return b
}

// create makes a bucket or empty objects. The path may have a range of curl, such as [1-9].
func (b *bucket) create(t *testing.T, path string) {
	member.Await(t, func() error {
		return exec.Command("curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "20", "--aws-sigv4", "aws:amz:us-east-1:s3",
			"--user", "key:secret", "--request", "PUT", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "http://"+b.address+path).Run()
	})
}

// anonymousMiB is the resident memory of a process, without its mapped files.
func anonymousMiB(b *background) int {
	status := string(member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/status", b.cmd.Process.Pid))))
	_, rest, _ := strings.Cut(status, "RssAnon:")
	return member.Must(strconv.Atoi(strings.Fields(rest)[0])) >> 10
}

// TestBucket: a prefix is deleted by mistake, and the moment before is restored from S3. Nothing is lost while the bucket
// is down. With KONTIKI_BUCKET_OUTAGE, such as 1m, the outage lasts that long, and has more writes than the follower may hold.
func TestBucket(t *testing.T) {
	t.Parallel()
	s3, kind, metrics := startBucket(t), member.Subject(t), member.FreeAddress(t)
	source := member.Start(t, kind, member.Options{})
	client, _ := connect(t, source)
	ctx, value := t.Context(), strings.Repeat("v", 1<<20)
	// The history gives the snapshot two parts.
	for i := range 17 {
		member.Must(client.Put(ctx, fmt.Sprint("large/", i%2), value))
	}
	command := func(name string, arguments ...string) []string {
		return append(append([]string{name, "s3://backups/site/one"}, s3.flags...), arguments...)
	}
	follow := command("backup", "--follow", "--endpoints", source.Address, "--segment-interval=100ms", "--command-timeout=60s")
	wrong := writeFile(t, "[default]\naws_access_key_id = key\naws_secret_access_key = wrong\n")
	inBackground(t, kind.Binary, append(follow, "--s3-credentials", wrong)...).await(t, "SignatureDoesNotMatch")
	inBackground(t, kind.Binary, append(follow, "--s3-cacert", member.NewAuthority(t).CertFile)...).await(t, "certificate")
	for _, arguments := range [][]string{
		append(follow[:len(follow):len(follow)], "--s3-endpoint", "http://key:hidden@"+s3.address),
		append([]string{"restore", "s3://key:hidden@backups"}, s3.flags...),
	} {
		rejected := inBackground(t, kind.Binary, arguments...)
		if rejected.await(t, "contains an @"); strings.Contains(rejected.text(), "hidden") {
			t.Error("the error shows the secret")
		}
	}
	follower := inBackground(t, kind.Binary, append(follow, "--listen-metrics", metrics)...)
	follower.await(t, "saved a snapshot")
	inBackground(t, kind.Binary, follow...).await(t, "another backup process writes to this archive")

	for i := range 50 {
		member.Must(client.Put(ctx, fmt.Sprint("app/", i%20), fmt.Sprint(i)))
	}
	before := allKeys(t, client)
	awaitRestorable(t, metrics, before.Header.Revision)
	moment := time.Now().Format(time.RFC3339Nano)
	// Times have whole milliseconds, so the deletion must fall into a later one.
	<-time.After(time.Millisecond)
	awaitRestorable(t, metrics, member.Must(client.Delete(ctx, "app/", clientv3.WithPrefix())).Header.Revision)
	restored, _ := connect(t, restoredFrom(t, kind, kind.Binary, command("restore", "--to-time", moment)...))
	sameState(t, allKeys(t, restored), before)

	s3.isDown.Store(true)
	outage, _ := time.ParseDuration(os.Getenv("KONTIKI_BUCKET_OUTAGE"))
	const memoryMiBMax = 192
	writtenMiB := 3
	if outage > 0 {
		writtenMiB = 256
		// Other objects fill the first page of a listing.
		s3.create(t, "/backups/site/one/0-other-[1-1100]")
	}
	for i := range writtenMiB {
		member.Must(client.Put(ctx, fmt.Sprint("large/", i%3), value))
	}
	follower.await(t, "Warning: cannot store")
	for scrape("http://" + metrics).values["kontiki_backup_lag_seconds"] < outage.Seconds() {
		<-time.After(time.Second)
	}
	if memory := anonymousMiB(follower); memory > memoryMiBMax {
		t.Errorf("the follower has %d MiB", memory)
	} else {
		t.Logf("the follower has %d MiB", memory)
	}
	s3.isDown.Store(false)
	want := allKeys(t, client)
	awaitRestorable(t, metrics, want.Header.Revision)
	follower.stop()
	restored, _ = connect(t, restoredFrom(t, kind, kind.Binary, command("restore")...))
	sameState(t, allKeys(t, restored), want)
	if strings.Count(follower.text(), "starting timeline") != 1 {
		t.Error("the outage has ended the timeline")
	}

	// The claim was released. Retention removes objects from the bucket.
	member.Must(client.Compact(ctx, want.Header.Revision))
	follower = inBackground(t, kind.Binary, append(follow, "--snapshot-interval=1s", "--retention=1ms")...)
	follower.await(t, "expired objects")
	if s3.removesSingly.Load() {
		t.Error("the service has rejected a batch of removals")
	}
	if strings.Contains(follower.text(), "is claimed") {
		t.Error("the claim was not released")
	}
	if outage > 0 {
		// The claim of a killed follower expires.
		follower.kill()
		follower = inBackground(t, kind.Binary, follow...)
		follower.await(t, "is claimed")
		follower.await(t, "resuming timeline")
	}
	follower.stop()
	printsAlone(t, fmt.Sprintf("revisions %[1]d to %[1]d,", want.Header.Revision), kind.Binary, command("restore", "--verify")...)

	// An emptied object is noticed. Keys in variables cannot be read again, so their rejection ends the follower.
	arguments := []string{"AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret", kind.Binary, "backup", "--follow", "s3://backups/two",
		"--endpoints", source.Address, "--segment-interval=100ms", "--command-timeout=60s"}
	follower = inBackground(t, "env", append(arguments, s3.flags[:4]...)...)
	follower.await(t, "saved a snapshot")
	_, timeline, _ := strings.Cut(follower.text(), "starting timeline ")
	part := fmt.Sprintf("%[1]s-snapshot-%[1]s-shard-0-00000.part", strings.Fields(timeline)[0])
	s3.create(t, "/backups/two/"+part)
	follower.await(t, part+" is damaged")
	s3.rejectsKeys.Store(true)
	follower.await(t, "Start the backup process again")
}
