package v2

import (
	"bufio"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// pair is an etcd and a kontiki with equal trees and equal indexes.
type pair struct {
	t          *testing.T
	etcdMember *member.Member
	etcd, ours string
	index      uint64
}

func startPair(t *testing.T) *pair {
	t.Parallel()
	members := member.Group(t, member.Options{Flags: []string{"--enable-v2", "--unsafe-no-fsync"}}, member.Older(t), member.Subject(t))
	p := &pair{t: t, etcdMember: members[0], etcd: members[0].URL(), ours: members[1].URL()}
	// etcd has its members and its version in the same store. A write after its start comes after those.
	expect(t, 201, p.etcd, "PUT /_first")
	p.index = expect(t, 201, p.etcd, "PUT /_start").index()
	expect(t, 201, p.ours, "PUT /_start?kontikiMinIndex=%d", p.index)
	return p
}

// normalize sorts listings, and rounds times: the TTLs in these tests are multiples of 1,000 seconds.
func normalize(value any) any {
	object, _ := value.(map[string]any)
	for name, field := range object {
		switch name {
		case "expiration":
			object[name] = regexp.MustCompile(`^[\d-]{10}T[\d:]{8}(\.\d+)?Z$`).MatchString(field.(string))
		case "ttl":
			object[name] = int(field.(float64)+500) / 1000
		case "nodes":
			nodes := field.([]any)
			key := func(node any) string { return node.(map[string]any)["key"].(string) }
			slices.SortFunc(nodes, func(a, b any) int { return strings.Compare(key(a), key(b)) })
			for _, node := range nodes {
				normalize(node)
			}
		default:
			normalize(field)
		}
	}
	return value
}

func normalBody(body string) string {
	var value any
	if json.Unmarshal([]byte(body), &value) != nil {
		return body
	}
	return fmt.Sprint(string(member.Must(json.Marshal(normalize(value)))), strings.HasSuffix(body, "\n"))
}

func describe(r response) string {
	text := fmt.Sprint(r.status, " at ", r.header.Get("Location"))
	if r.status == 301 {
		return text
	}
	for _, name := range []string{"Content-Type", "X-Etcd-Index", "Allow"} {
		text += fmt.Sprintf(", %s=%s", name, r.header.Get(name))
	}
	for _, name := range []string{"X-Raft-Index", "X-Raft-Term"} {
		text += fmt.Sprintf(", %s=%t", name, r.header.Get(name) != "")
	}
	return text + " " + normalBody(r.body)
}

// same makes a request of both. @ stands for the index of the last change.
func (p *pair) same(line string) response {
	p.t.Helper()
	line = strings.ReplaceAll(line, "@", fmt.Sprint(p.index))
	if strings.Contains(line, "/v2/members") {
		p.etcdMember.AwaitReconfigurable()
	}
	want := member.Must(try(client, p.etcd, line))
	// etcd 3.5 cannot update a directory.
	if want.ErrorCode == 300 && strings.Contains(want.body, "Not a file") {
		return want
	}
	if got := member.Must(try(client, p.ours, line)); describe(got) != describe(want) {
		p.t.Errorf("%s\n got %s\nwant %s", line, describe(got), describe(want))
	}
	if want.status/100 == 2 && want.header.Get("X-Etcd-Index") != "" {
		p.index = want.index()
	}
	return want
}

// TestScenarios: each kind of request meets each kind of target, and leaves the same tree.
func TestScenarios(t *testing.T) {
	p := startPair(t)
	states := []string{
		"GET /d",
		"PUT /d/other value=1",
		"PUT /d value=file",
		"PUT /d/k value=old",
		"PUT /d/k value=old&ttl=1000",
		"PUT /d/k dir=true&ttl=2000",
		"PUT /d/k/sub/leaf value=old",
		"PUT /d/k/_hidden value=old",
	}
	requests := []string{
		"GET /d/k", "GET /d/k/?recursive=true&sorted=true", "GET /d/k?quorum=true&wait=true", "HEAD /d/k",
		"PUT /d/k", "PUT /d/k value=new", "PUT /d/k value=new&ttl=3000", "PUT /d/k dir=true", "PUT /d/k dir=true&value=x&ttl=3000",
		"PUT /d/k?prevExist=false value=new", "PUT /d/k?prevExist=false&prevValue=wrong dir=1", "PUT /d/k?prevExist=true value=new",
		"PUT /d/k?prevValue=old value=new", "PUT /d/k?prevValue=wrong value=new", "PUT /d/k?prevIndex=@&prevExist=true value=new&dir=true",
		"PUT /d/k?prevIndex=1&prevValue=wrong", "PUT /d/k?prevIndex=1&prevValue=old", "PUT /d/k?prevIndex=0 value=new&noValueOnSuccess=true",
		"PUT /d/k refresh=true&ttl=3000", "PUT /d/k refresh=true&ttl=3000&prevExist=true", "PUT /d/k refresh=true&ttl=3000&prevValue=old",
		"PUT /d/k refresh=true&ttl=3000&prevExist=false", "POST /d/k value=new", "POST /d/k dir=true&ttl=3000",
		"DELETE /d/k", "DELETE /d/k?dir=true", "DELETE /d/k?recursive=true&noValueOnSuccess=true",
		"DELETE /d/k?prevValue=old", "DELETE /d/k?prevIndex=1&recursive=true",
	}
	for s, state := range states {
		for r, request := range requests {
			for _, line := range []string{state, request, "GET /d?recursive=true"} {
				p.same(strings.Replace(line, "/d", fmt.Sprintf("/s%d-%d", s, r), 1))
			}
		}
	}
}

// TestForms: the root, odd paths and values, and malformed requests. Those change nothing.
func TestForms(t *testing.T) {
	p := startPair(t)
	for _, line := range []string{
		"GET /v2/keys", "GET /", "PUT /", "PUT /?prevExist=true", "PUT /?prevValue=a", "DELETE /?recursive=true", "DELETE /?prevValue=a",
		"POST / value=ordered", "PUT /a?value=query value=body", "PUT /a?value=first&value=second", "PUT /a {value=json",
		"PUT /a%20b/%C3%A4%3F value=%3C%22%26%0A%00+%FF%E2%82", "PUT /%FF value=", "PUT /a ttl=&value", "GET /?recursive=T", "GET /",
		"GET //v2/keys/g", `PUT /json?value={"a":["<b>"]}`,
		"GET //a", "GET /a/../b?x=1", "GET /a/./", "PATCH /a", "GET /v2/nothing", "DELETE /a?refresh=true&ttl=1",
		"PUT /a prevValue=", "PUT /a ttl=x", "PUT /a ttl=-1", "PUT /a ttl=%2B1", "PUT /a prevIndex=x", "PUT /a prevIndex=", "GET /a?waitIndex=-1",
		"PUT /a prevIndex=18446744073709551616", "GET /a?recursive=yes", "GET /a?sorted=", "GET /a?wait=2", "PUT /a dir=x", "GET /a?quorum=x",
		"GET /a?stream=x", "PUT /a noValueOnSuccess=x", "PUT /a prevExist=x", "PUT /a refresh=x", "PUT /a?wait=true", "HEAD /a?wait=true",
		"PUT /a refresh=true", "PUT /a refresh=true&value=v&ttl=1", "PUT /a value=%zz", "PUT /a value=%", "PUT /a value=a;b", "GET /?recursive=1",
		"GET /v2/members/other", "PATCH /v2/members", "DELETE /v2/members/zz", "DELETE /v2/members/1", "POST /v2/members peerURLs=x",
		`PUT /v2/members/1 {"peerURLs":["http://127.0.0.1:1"]}`, "POST /v2/machines", "GET /v2/machines", "POST /v2/stats/self", "GET /v2/auth/enable",
	} {
		p.same(line)
	}
}

// TestRandomCalls: seeded sequences on few paths get equal responses, and waits from their indexes get equal events.
func TestRandomCalls(t *testing.T) {
	p := startPair(t)
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	for range 2000 {
		path := pick("/a", "/b") + pick("", "/c", "/c", "/_d") + pick("", "", "/e", "/_f")
		compare := pick("", "", "", "prevValue=1&", "prevIndex=@&", "prevExist=true&", "prevExist=false&")
		content := pick("value=1", "value=2", "value=1&ttl=1000", "dir=true", "dir=true&ttl=2000", "refresh=true&ttl=3000")
		line := pick(
			"PUT "+path+" "+compare+content, "PUT "+path+" "+compare+content, "POST "+path+" "+content,
			"DELETE "+path+"?"+compare+pick("", "dir=true", "recursive=true"), "GET "+path+pick("", "?recursive=true"),
		)
		changed := p.same(line)
		if changed.status/100 == 2 && line[0] != 'G' && !strings.Contains(line, "refresh") {
			p.same("GET " + changed.Node.Key + "?wait=true&waitIndex=@")
		}
		if t.Failed() {
			return
		}
	}
}

// TestWaits: streams get the same events, with hidden keys, refreshes, expiry and the removal of an ancestor.
func TestWaits(t *testing.T) {
	p := startPair(t)
	p.same("PUT /w/d/k value=0")
	p.same("PUT /w/_h value=0")
	first := p.index
	targets := []string{"/?recursive=true", "/w?recursive=true", "/w?", "/w/d?", "/w/d/k?", "/w/_h?", fmt.Sprint("/w/d/k?waitIndex=", first+3)}
	var streams [][2]*bufio.Scanner
	for _, target := range targets {
		target += "&wait=true&stream=true"
		streams = append(streams, [2]*bufio.Scanner{stream(t, p.etcd, target), stream(t, p.ours, target)})
	}
	for _, line := range []string{
		"PUT /w/d/k value=1&ttl=1000", "PUT /w/d/k refresh=true&ttl=2000", "PUT /w/d/k value=2&prevValue=1", "PUT /w/_h value=1",
		"PUT /w/d/_h/k value=1", "PUT /wide value=1", "POST /w/d value=1", "DELETE /w/d/k", "PUT /w/d/k value=3", "DELETE /w?recursive=true",
	} {
		p.same(line)
	}
	for place, both := range streams {
		for last := (event{}); last.Node.Key != "/w"; {
			// etcd sends the deletion of the watched key twice.
			for before := last.Node.ModifiedIndex; last.Node.ModifiedIndex == before; {
				last = next(t, both[0])
			}
			next(t, both[1])
			if want, got := normalBody(both[0].Text()), normalBody(both[1].Text()); got != want {
				t.Fatalf("%s\n got %s\nwant %s", targets[place], got, want)
			}
		}
	}
	var expired [2]event
	for side, url := range []string{p.etcd, p.ours} {
		lines := stream(t, url, "/e/k?wait=true")
		expect(t, 201, url, "PUT /e/k dir=true")
		if next(t, lines); lines.Scan() {
			t.Errorf("a wait without stream has a second line: %s", lines.Text())
		}
		lines = stream(t, url, fmt.Sprint("/e/gone?wait=true&waitIndex=", p.index+3))
		expect(t, 201, url, "PUT /e/gone value=v&ttl=1")
		expired[side] = next(t, lines)
		expired[side].PrevNode.Expiration, expired[side].PrevNode.TTL = "", 0
	}
	if want, got := fmt.Sprint(expired[0]), fmt.Sprint(expired[1]); got != want || expired[1].Action != "expire" {
		t.Errorf("expiry\n got %s\nwant %s", got, want)
	}
	p.same("GET /e?recursive=true")
}
