package v2

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"kontiki/tests/member"
)

// tree returns all visible keys, without the remaining times.
func tree(t *testing.T, url string) string {
	t.Helper()
	return regexp.MustCompile(`"ttl":\d+`).ReplaceAllString(expect(t, 200, url, "GET /?recursive=true&quorum=true").body, "")
}

// fill writes keys from several connections.
func fill(t *testing.T, url string, count int, form string) {
	var writers sync.WaitGroup
	for writer := range 32 {
		writers.Go(func() {
			for key := writer; key < count; key += 32 {
				if r, err := try(client, url, fmt.Sprintf("PUT /fill/%d/%d %s", key%7, key, form)); err != nil || r.status/100 != 2 {
					t.Errorf("key %d: %v %s", key, err, r.body)
				}
			}
		})
	}
	writers.Wait()
}

// TestOff: without the flag the routes are missing, and the log names the flag once.
func TestOff(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{})
	m.AwaitLog(t, "--enable-v2", func() { expect(t, 404, m.URL(), "PUT /a value=1") })
	expect(t, 404, m.URL(), "GET /v2/members")
	m.Stop(t)
	if count := strings.Count(m.Log(), "--enable-v2"); count != 1 {
		t.Errorf("the log names the flag %d times", count)
	}
}

// TestLimits: long listings, the end of the history, HTTP/2, and requests above the limits and the quota.
func TestLimits(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--enable-v2", "--quota-backend-bytes=4000000"}})
	url, v3 := m.URL(), ctl(t, m, "endpoint", "hashkv", "-w", "fields")
	fill(t, url, 1100, "value="+strings.Repeat("v", 500))
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	second := &http.Client{Timeout: patience, Transport: &http.Transport{Protocols: protocols}}
	for _, with := range []*http.Client{client, second} {
		count := 0
		for _, directory := range member.Must(try(with, url, "GET /fill?recursive=true")).Node.Nodes {
			count += len(directory.Nodes)
		}
		if posted := member.Must(try(with, url, "POST /queue?ttl=100 value=v")).Node; count != 1100 || posted.Value != "v" || posted.TTL == 0 {
			t.Errorf("%d keys, and %+v", count, posted)
		}
	}
	if r := expect(t, 400, url, "GET /fill?wait=true&waitIndex=5"); r.ErrorCode != 401 || !strings.Contains(r.body, fmt.Sprintf("[%d/5]", r.index()-999)) {
		t.Error(r.body)
	}
	// etcd 3.4 does this too.
	if r := expect(t, 200, url, "PUT /queue prevExist=true&dir=true&ttl=1000"); r.Node.TTL == 0 || len(expect(t, 200, url, "GET /queue").Node.Nodes) != 2 {
		t.Error(r.body)
	}
	before := tree(t, url)
	expect(t, 400, url, "PUT %s", strings.Repeat("/a", 65))
	expect(t, 400, url, "PUT /%s", strings.Repeat("a", 4096))
	expect(t, 400, url, "PUT /a value=%s", strings.Repeat("v", 1_600_000))
	if tree(t, url) != before || ctl(t, m, "endpoint", "hashkv", "-w", "fields") != v3 {
		t.Error("a rejected request has changed the tree, or the v2 API the keys of v3")
	}
	large := strings.Repeat("v", 1_200_000)
	expect(t, 201, url, "PUT /a value=%s", large)
	if expect(t, 200, url, "PUT /a value=%s", large).PrevNode.Value != large {
		t.Error("the large value has changed")
	}
	expect(t, 201, url, "PUT /b value=%s", large)
	if r := expect(t, 500, url, "PUT /c value=%s", large); !strings.Contains(r.body, "space exceeded") {
		t.Error(r.body)
	}
	expect(t, 500, url, "PUT /c refresh=true&ttl=1000&prevExist=false")
	expect(t, 200, url, "PUT /b refresh=true&ttl=1000&noValueOnSuccess=true")
	expect(t, 200, url, "DELETE /fill?recursive=true")
}

// TestManyListings: clients that list a large value at once take turns, and stay within the memory of clients.
func TestManyListings(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--enable-v2", "--memory-budget-bytes=130000000", "--election-timeout=30000"}})
	expect(t, 201, m.URL(), "PUT /list/large value=%s", strings.Repeat("v", 1_000_000))
	expect(t, 201, m.URL(), "PUT /list/small value=v")
	peakMiB := func() int {
		status := member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/status", m.Pid())))
		return member.Must(strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]))) >> 10
	}
	before := peakMiB()
	var readers sync.WaitGroup
	// Only one listing is decoded: with the race detector, decoding all of them would slow the test down.
	digests := make([][]byte, 100)
	for reader := range digests {
		readers.Go(func() {
			r, err := open(client, m.URL(), "GET /list")
			if err != nil {
				t.Error(err)
				return
			}
			defer r.Body.Close()
			digest := sha256.New()
			if _, err := io.Copy(digest, r.Body); err != nil || r.StatusCode != 200 {
				t.Errorf("%s: %v", r.Status, err)
			}
			digests[reader] = digest.Sum(nil)
		})
	}
	readers.Wait()
	if grown := peakMiB() - before; grown > 48 {
		t.Errorf("the member has grown by %d MiB", grown)
	}
	listing := expect(t, 200, m.URL(), "GET /list")
	if len(listing.Node.Nodes) != 2 {
		t.Fatalf("the listing is %.200s", listing.body)
	}
	want := sha256.Sum256([]byte(listing.body))
	for reader, digest := range digests {
		if !bytes.Equal(digest, want[:]) {
			t.Fatalf("reader %d got a different listing", reader)
		}
	}
}

// TestKills: while each member is killed in turn, a counter loses no acknowledged swap, and a waiter that resumes by index gets
// every value. Then etcdctl works, and each member starts from a checkpoint with the tree.
func TestKills(t *testing.T) {
	t.Parallel()
	options := member.Options{AdvertiseOwnURL: true, Flags: []string{"--enable-v2", "--checkpoint-payload-bytes=1048576"}}
	members := member.ClusterOf(t, member.Subject(t), 3, options)
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.URL())
	}
	etcdctl := func(arguments ...string) string {
		flags := []string{"--total-timeout=1m", "--timeout=30s", "--endpoints", strings.Join(endpoints, ",")}
		return run(t, "2", member.Etcdctls(t)[1], append(flags, arguments...)...)
	}
	member.Await(t, func() error { return succeeds(members[0].URL(), "PUT /counter value=0") })
	value, from := 0, expect(t, 200, members[0].URL(), "GET /counter").Node.ModifiedIndex+1
	for place, victim := range members {
		victim.Kill(t)
		for round := range 6 {
			url := members[(place+1+round%2)%3].URL()
			member.Await(t, func() error {
				// After an unknown outcome, the next attempt finds the new value.
				if succeeds(url, fmt.Sprintf("PUT /counter value=%d&prevValue=%d", value+1, value)) == nil {
					return nil
				}
				if r, _ := try(client, url, "GET /counter?quorum=true"); r.Node.Value != strconv.Itoa(value+1) {
					return fmt.Errorf("no swap from %d: %s", value, r.body)
				}
				return nil
			})
			value++
			seen := expect(t, 200, url, "GET /counter?wait=true&waitIndex=%d", from).Node
			if from = seen.ModifiedIndex + 1; seen.Value != strconv.Itoa(value) {
				t.Fatalf("the waiter gets %+v, want %d", seen, value)
			}
		}
		etcdctl("set", "/ctl/key", fmt.Sprint("round ", place), "--ttl", "1000")
		if got := etcdctl("get", "--quorum", "/ctl/key"); got != fmt.Sprintln("round", place) {
			t.Errorf("etcdctl gets %q", got)
		}
		victim.Restart(t)
	}
	for _, words := range []string{"mkdir /ctl/d", "mk /ctl/d/k 1", "update /ctl/d/k 2", "updatedir /ctl/d --ttl 1000", "rm /ctl/key"} {
		etcdctl(strings.Fields(words)...)
	}
	if got := etcdctl("ls", "--quorum", "--recursive", "/ctl"); got != "/ctl/d\n/ctl/d/k\n" {
		t.Errorf("etcdctl lists %q", got)
	}
	if got := etcdctl("member", "list"); strings.Count(got, "isLeader=true") != 1 || strings.Count(got, "clientURLs=http") != 3 {
		t.Errorf("etcdctl lists %q", got)
	}
	fill(t, members[0].URL(), 300, "ttl=1000&value="+strings.Repeat("v", 4000))
	want := tree(t, members[0].URL())
	for place, m := range members {
		member.Await(t, func() error {
			if len(member.Must(filepath.Glob(m.DataDir+"/shard-0/checkpoints/checkpoint-????????????????"))) == 0 {
				return fmt.Errorf("no checkpoint in %s", m.DataDir)
			}
			return nil
		})
		m.Kill(t)
		m.Restart(t)
		member.Await(t, func() error { return succeeds(m.URL(), "GET /?quorum=true") })
		if tree(t, m.URL()) != want {
			t.Errorf("member %d has another tree after its restart", place)
		}
	}
}

func succeeds(url, line string) error {
	r, err := try(client, url, line)
	if err == nil && r.status/100 != 2 {
		return fmt.Errorf("%s: %s", line, r.body)
	}
	return err
}

// TestMembersAndStatistics: changes of members, and statistics with the fields of etcd.
func TestMembersAndStatistics(t *testing.T) {
	t.Parallel()
	options := member.Options{Flags: []string{"--enable-v2", "--strict-reconfig-check=false"}}
	for _, kind := range []member.Kind{member.Older(t), member.Subject(t)} {
		members := member.ClusterOf(t, kind, 3, options)
		url := members[0].URL()
		object := func(r response) (found map[string]any) {
			member.Must(0, json.Unmarshal([]byte(r.body), &found))
			return found
		}
		body := func() string { return `{"peerURLs":["http://` + member.FreeAddress(t) + `"]}` }
		change := func(status int, format string, arguments ...any) response {
			t.Helper()
			members[0].AwaitReconfigurable()
			return expect(t, status, url, format, arguments...)
		}
		first := body()
		id := object(change(201, "POST /v2/members %s", first))["id"]
		change(409, "POST /v2/members %s", first)
		change(400, `POST /v2/members {"peerURLs":["nonsense"]}`)
		change(204, "PUT /v2/members/%s %s", id, body())
		change(204, "DELETE /v2/members/%s", id)
		change(410, "DELETE /v2/members/%s", id)
		expect(t, 412, url, "PUT /a?prevExist=false&x=%d", expect(t, 201, url, "PUT /a").index())
		expect(t, 404, url, "DELETE /b")
		if store := object(expect(t, 200, url, "GET /v2/stats/store")); len(store) != 16 || store["deleteFail"] == 0.0 || store["setsSuccess"] == 0.0 {
			t.Errorf("%s: %v", kind.Name, store)
		}
		member.Await(t, func() error {
			leader := object(member.Must(try(client, url, "GET /v2/members/leader")))["id"]
			for _, m := range members {
				own := object(expect(t, 200, m.URL(), "GET /v2/stats/self"))
				of := member.Must(try(client, m.URL(), "GET /v2/stats/leader"))
				leads := own["id"] == leader
				followers, _ := object(of)["followers"].(map[string]any)
				if own["leaderInfo"].(map[string]any)["leader"] != leader || leads != (own["state"] == "StateLeader") || leads != (of.status == 200) ||
					leads && (len(followers) < 2 || own["sendAppendRequestCnt"] == 0.0) || !leads && own["recvAppendRequestCnt"] == 0.0 {
					return fmt.Errorf("%s: the leader is %v, and a member says %v and %s", kind.Name, leader, own, of.body)
				}
			}
			return nil
		})
	}
}

// TestPermissions: with authentication on, a call needs the password or the certificate of a v3 user with permission.
func TestPermissions(t *testing.T) {
	t.Parallel()
	ca, audit := member.NewAuthority(t), filepath.Join(t.TempDir(), "audit")
	flags := append(ca.Flags("", ca.Issue("host", "127.0.0.1")), "--enable-v2", "--audit-log", audit)
	m := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: flags})
	as := func(login string) string { return "http://" + login + "@" + m.Address }
	expect(t, 201, as("any:thing"), "PUT /single/secret value=s")
	for _, words := range []string{
		"user add root:r", "user add ann:a", "role add app", "user grant-role ann app", "role grant-permission app readwrite /app/ --prefix",
		"role grant-permission app readwrite /single", "role grant-permission app read /file", "auth enable",
	} {
		ctl(t, m, strings.Fields(words)...)
	}
	if body := expect(t, 200, m.URL(), "GET /v2/auth/enable").body; !strings.Contains(body, "true") {
		t.Error(body)
	}
	expect(t, 403, as("root:r"), "DELETE /v2/auth/enable")
	expect(t, 201, as("root:r"), "PUT /file value=f")
	for _, line := range []string{"PUT /app/k", "POST /app", "GET /app?recursive=true", "GET /file", "GET /v2/members", "GET /v2/stats/store"} {
		member.Must(0, succeeds(as("ann:a"), line))
		for _, url := range []string{m.URL(), as("ann:wrong"), as("nobody:a")} {
			expect(t, 401, url, "%s", line)
		}
	}
	for _, line := range []string{
		"GET /", "PUT /apple", "PUT /file", "GET /single", "GET /single?wait=true&recursive=true", "DELETE /single?recursive=true",
		"PUT /single prevExist=true&ttl=1", "POST /single", "PUT /app/k?kontikiMinIndex=99", "DELETE /v2/members/1",
	} {
		expect(t, 401, as("ann:a"), "%s", line)
	}
	certified := &http.Client{Transport: &http.Transport{TLSClientConfig: ca.Client(ca.Issue("ann", ""))}}
	for line, status := range map[string]int{"GET /app/k": 200, "GET /": 401} {
		if r := member.Must(try(certified, "https://"+m.SecureAddress, line)); r.status != status {
			t.Errorf("%s with a certificate: %s", line, r.body)
		}
	}
	lines := stream(t, as("ann:a"), "/file?wait=true&stream=true")
	ctl(t, m, "--user=root:r", "role", "revoke-permission", "app", "/file")
	expect(t, 200, as("root:r"), "PUT /file value=new")
	if lines.Scan() {
		t.Errorf("an event arrives after the revocation: %s", lines.Text())
	}
	ctl(t, m, "--user=root:r", "user", "delete", "ann")
	ctl(t, m, "--user=root:r", "user", "add", "ann:b")
	ctl(t, m, "--user=root:r", "user", "grant-role", "ann", "app")
	expect(t, 401, as("ann:a"), "GET /app/k")
	expect(t, 200, as("ann:b"), "GET /app/k")
	m.Stop(t)
	log := string(member.Must(os.ReadFile(audit)))
	for _, line := range []string{`"ann".*"/v2/keys".*"put","key":"/app/k".*"index":\d+,"outcome":"ok"`, `"ann".*"/apple".*"denied"`} {
		if count := len(regexp.MustCompile(line).FindAllString(log, -1)); count != 1 {
			t.Errorf("the audit log has %d lines with %s", count, line)
		}
	}
}

// TestCopyAndRestore: etcd's tree is copied with its TTLs and its order, survives a snapshot, and etcd starts on that snapshot.
func TestCopyAndRestore(t *testing.T) {
	t.Parallel()
	members := member.Group(t, enabled, member.Older(t), member.Subject(t))
	etcd, ours := members[0], members[1]
	fill(t, etcd.URL(), 40, "value=a%26b+%C3%A4")
	for _, line := range []string{"PUT /d dir=true&ttl=2000", "PUT /d/a%20%3F value=v&ttl=1000", "PUT /empty dir=true", "POST /_queue value=first"} {
		expect(t, 201, etcd.URL(), "%s", line)
	}
	withoutIndexes := func(url string) string {
		body := expect(t, 200, url, "GET /?recursive=true&quorum=true").body
		return normalBody(regexp.MustCompile(`Index":\d+`).ReplaceAllString(body, `Index":0`))
	}
	// The second copy meets the first.
	for range 2 {
		ctl(t, etcd, "copy-v2", ours.URL())
		if got, want := withoutIndexes(ours.URL()), withoutIndexes(etcd.URL()); got != want {
			t.Fatalf("\n got %s\nwant %s", got, want)
		}
	}
	expect(t, 201, ours.URL(), "POST /_queue value=second")
	file := filepath.Join(t.TempDir(), "snapshot.db")
	ctl(t, ours, "put", "key", "of v3")
	ctl(t, ours, "snapshot", "save", file)
	restore := func(kind member.Kind, program string, words ...string) *member.Member {
		return member.Start(t, kind, member.Options{Flags: []string{"--enable-v2"}, Prepare: func(directory string, cluster []string) {
			run(t, "3", program, append(append(words, file, "--data-dir", directory), cluster...)...)
		}})
	}
	restored := restore(ours.Kind, ours.Kind.Binary, "restore")
	if got, want := tree(t, restored.URL()), tree(t, ours.URL()); got != want {
		t.Errorf("\n got %s\nwant %s", got, want)
	}
	expect(t, 201, restored.URL(), "POST /_queue value=third")
	if queue := expect(t, 200, restored.URL(), "GET /_queue").Node.Nodes; len(queue) != 3 || queue[0].Value != "first" || queue[2].Value != "third" {
		t.Errorf("the queue is %+v", queue)
	}
	back := restore(etcd.Kind, filepath.Join(filepath.Dir(etcd.Kind.Binary), "etcdutl"), "snapshot", "restore")
	if got := ctl(t, back, "get", "key"); got != "key\nof v3\n" {
		t.Errorf("etcd has %q", got)
	}
}

// TestCopyIsExactOrFails: the hidden keys of an etcd are found in its history. If a key may be missing or changed, nothing is
// copied until a flag accepts that.
func TestCopyIsExactOrFails(t *testing.T) {
	t.Parallel()
	members := member.Group(t, enabled, member.Older(t), member.Subject(t))
	etcd, ours := members[0], members[1]
	fails := func(flag string, given ...string) {
		t.Helper()
		before := tree(t, ours.URL())
		output, err := exec.Command(ours.Kind.Binary, append([]string{"ctl", "--command-timeout=1m", "--endpoints", etcd.URL(), "copy-v2", ours.URL()}, given...)...).CombinedOutput()
		if err == nil || !strings.Contains(string(output), flag) || tree(t, ours.URL()) != before {
			t.Fatalf("want an error with %s, and no write: %v\n%s", flag, err, output)
		}
	}
	for _, path := range []string{"/a/_b/c/_d", "/a/_b/e", "/_other", "/a/_deleted"} {
		expect(t, 201, etcd.URL(), "PUT %s value=v", path)
	}
	expect(t, 200, etcd.URL(), "DELETE /a/_deleted")
	ctl(t, etcd, "copy-v2", ours.URL(), "--path=/a")
	for path, status := range map[string]int{"/a/_b/c/_d": 200, "/a/_b/e": 200, "/_other": 404, "/a/_deleted": 404} {
		expect(t, status, ours.URL(), "GET %s", path)
	}

	expect(t, 201, etcd.URL(), "PUT /binary value=%%FF")
	fails("--accept-replaced-bytes")
	ctl(t, etcd, "copy-v2", ours.URL(), "--accept-replaced-bytes")
	expect(t, 200, etcd.URL(), "DELETE /binary")
	expect(t, 201, etcd.URL(), "PUT %s value=v", "/_%FF")
	fails("cannot read the hidden key", "--accept-replaced-bytes")

	fill(t, etcd.URL(), 1000, "value=v")
	expect(t, 200, ours.URL(), "DELETE /_other")
	fails("--without-hidden")
	ctl(t, etcd, "copy-v2", ours.URL(), "--path=/fill/0", "--path=/_other", "--without-hidden")
	expect(t, 200, ours.URL(), "GET /_other")
}
