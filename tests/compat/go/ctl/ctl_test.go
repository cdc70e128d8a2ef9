// Package ctl runs etcdctl, as users do, against two real etcds and against kontiki, and compares the output. Only
// sizes and positions in the log may differ.
package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kontiki/tests/member"
)

// commandTimeout bounds one etcdctl; its own default is five seconds for a request.
const commandTimeout = 20 * time.Second

// command is one call of etcdctl.
type command struct {
	// id names it in reports and in the table.
	id string
	// arguments follow the global flags.
	arguments []string
	stdin     string
	// fails is set where etcdctl must end with an error.
	fails bool
	// newest is set for flags that an older etcdctl or etcd lacks.
	newest bool
	// versioned is set where an older etcd prints its version, and lacks fields.
	versioned bool
	// until is the end of the output of a command that does not end by itself.
	until string
	// background is set for a command that runs beside the ones after it.
	background bool
	// variables are added to the environment.
	variables []string
}

func ok(id string, arguments ...string) command { return command{id: id, arguments: arguments} }

func fails(id string, arguments ...string) command {
	return command{id: id, arguments: arguments, fails: true}
}

// addedMember stands in arguments and output for the id of the added member. Each server chooses its own.
const addedMember = "ADDED"

// server is a running member with the id of the member that was added to it.
type server struct {
	*member.Member
	added string
	// granted is the lease that was granted last.
	granted string
	// ids are all that were printed, each with the numbers that its digits may mean.
	ids [][]uint64
	// words come before all flags, for a program that has more than etcdctl's commands.
	words []string
}

// onNewest limits a command to the newest etcdctl and etcd.
func (c command) onNewest() command {
	c.newest = true
	return c
}

// onNewestEtcd compares only with the newest etcd, with every etcdctl.
func (c command) onNewestEtcd() command {
	c.versioned = true
	return c
}

// runs a command until it has printed a text.
func runs(id, until string, arguments ...string) command {
	return command{id: id, until: until, arguments: arguments}
}

func watches(id, until string, arguments ...string) command {
	return runs(id, until, append([]string{"watch"}, arguments...)...)
}

func interactive(id, stdin string, arguments ...string) command {
	return command{id: id, arguments: arguments, stdin: stdin}
}

// commands run in this order on one pair of empty servers.
var commands = []command{
	ok("get-nothing", "get", "missing"),
	ok("put", "put", "a", "1"),
	ok("put-prev", "put", "a", "2", "--prev-kv"),
	ok("put-json", "put", "b", "3", "-w", "json"),
	ok("put-prev-json", "put", "b", "4", "--prev-kv", "-w", "json"),
	ok("put-fields", "put", "b", "5", "--prev-kv", "-w", "fields"),
	ok("put-protobuf", "put", "b", "5", "--prev-kv", "-w", "protobuf"),
	interactive("put-stdin", "from stdin", "put", "c"),
	ok("put-empty", "put", "empty", ""),
	ok("put-nested", "put", "dir/x", "x"),
	ok("put-nested-2", "put", "dir/y", "y"),
	ok("put-ignore-value", "put", "a", "--ignore-value"),
	fails("put-ignore-value-missing", "put", "missing", "--ignore-value"),
	fails("put-lease-missing", "put", "a", "1", "--lease", "abc"),
	ok("get", "get", "a"),
	ok("get-json", "get", "a", "-w", "json"),
	ok("get-fields", "get", "a", "-w", "fields"),
	ok("get-protobuf", "get", "a", "-w", "protobuf"),
	ok("get-hex", "get", "a", "--hex"),
	ok("get-print-value", "get", "a", "--print-value-only"),
	ok("get-prefix", "get", "dir/", "--prefix"),
	ok("get-everything", "get", "", "--prefix"),
	ok("get-everything-json", "get", "", "--prefix", "-w", "json"),
	ok("get-from-key", "get", "b", "--from-key"),
	ok("get-range", "get", "a", "c"),
	ok("get-keys-only", "get", "", "--prefix", "--keys-only"),
	ok("get-limit", "get", "", "--prefix", "--limit", "2"),
	ok("get-limit-json", "get", "", "--prefix", "--limit", "2", "-w", "json"),
	ok("get-limit-fields", "get", "", "--prefix", "--limit", "2", "-w", "fields"),
	ok("get-descend", "get", "", "--prefix", "--order", "DESCEND"),
	ok("get-by-value", "get", "", "--prefix", "--order", "DESCEND", "--sort-by", "VALUE", "--limit", "3"),
	ok("get-by-modify", "get", "", "--prefix", "--order", "ASCEND", "--sort-by", "MODIFY"),
	ok("get-by-create", "get", "", "--prefix", "--order", "DESCEND", "--sort-by", "CREATE"),
	ok("get-rev", "get", "a", "--rev", "2"),
	ok("get-rev-fields", "get", "", "--prefix", "--rev", "3", "-w", "fields"),
	ok("get-serializable", "get", "a", "--consistency", "s"),
	ok("get-count-only", "get", "", "--prefix", "--count-only", "-w", "fields"),
	ok("get-by-version", "get", "", "--prefix", "--order", "ASCEND", "--sort-by", "VERSION", "--limit", "1"),
	ok("get-keys-only-json", "get", "", "--prefix", "--keys-only", "-w", "json"),
	ok("get-min-mod", "get", "", "--prefix", "--min-mod-rev", "6", "--max-mod-rev", "8").onNewest(),
	ok("get-min-create", "get", "", "--prefix", "--min-create-rev", "3", "--max-create-rev", "9", "-w", "json").onNewest(),
	ok("get-stream", "get", "", "--prefix", "--stream").onNewest(),
	ok("get-stream-json", "get", "", "--prefix", "--stream", "--limit", "2", "-w", "json").onNewest(),
	fails("get-stream-sorted", "get", "", "--prefix", "--stream", "--order", "DESCEND").onNewest(),
	fails("get-table", "get", "a", "-w", "table"),
	fails("get-future", "get", "a", "--rev", "99"),
	ok("del", "del", "c"),
	ok("del-nothing", "del", "c"),
	ok("del-prev", "del", "empty", "--prev-kv"),
	ok("del-prefix", "del", "dir/", "--prefix", "--prev-kv", "-w", "json"),
	ok("del-fields", "del", "missing", "-w", "fields"),
	ok("del-range", "del", "x", "y"),
	ok("del-from-key", "del", "zz", "--from-key", "-w", "json"),
	interactive("txn-success", "mod(\"a\") > \"0\"\nvalue(\"b\") = \"5\"\n\nput t then\nget t\ndel b --prev-kv\n\nput t else\n\n", "txn", "-i"),
	interactive("txn-failure", "version(\"a\") = \"77\"\n\nput t then\n\nget t\nget a\n\n", "txn", "-i"),
	interactive("txn-json", "create(\"missing\") = \"0\"\n\nput u 1\nget u\n\n\n", "txn", "-i", "-w", "json"),
	interactive("txn-fields", "create(\"missing\") = \"0\"\n\nget u\n\n\n", "txn", "-i", "-w", "fields"),
	{id: "txn-duplicate", stdin: "\nput z 1\nput z 2\n\n\n", arguments: []string{"txn", "-i"}, fails: true},
	ok("compaction", "compaction", "5"),
	fails("compaction-again", "compaction", "5"),
	fails("compaction-future", "compaction", "99"),
	fails("get-compacted", "get", "a", "--rev", "2"),
	ok("compaction-physical", "compaction", "7", "--physical"),
	ok("get-after-compaction", "get", "", "--prefix", "-w", "json"),
	ok("endpoint-health", "endpoint", "health"),
	ok("endpoint-health-json", "endpoint", "health", "-w", "json"),
	ok("endpoint-status", "endpoint", "status").onNewestEtcd(),
	ok("endpoint-status-json", "endpoint", "status", "-w", "json").onNewestEtcd(),
	ok("endpoint-status-fields", "endpoint", "status", "-w", "fields").onNewestEtcd(),
	ok("endpoint-status-table", "endpoint", "status", "-w", "table").onNewestEtcd(),
	ok("endpoint-health-table", "endpoint", "health", "-w", "table"),
	ok("endpoint-hashkv", "endpoint", "hashkv").onNewestEtcd(),
	ok("endpoint-hashkv-json", "endpoint", "hashkv", "-w", "json").onNewestEtcd(),
	ok("member-list", "member", "list"),
	ok("member-list-json", "member", "list", "-w", "json"),
	ok("member-list-fields", "member", "list", "-w", "fields"),
	ok("member-list-table", "member", "list", "-w", "table"),
	ok("member-list-serializable", "member", "list", "--consistency", "s").onNewest(),
	ok("member-add", "member", "add", "new", "--peer-urls", "http://127.0.0.1:1", "--learner"),
	// Not the same list of URLs: within one second it would give the same id.
	fails("member-add-again", "member", "add", "new", "--peer-urls", "http://127.0.0.1:1,http://127.0.0.1:3", "--learner"),
	fails("member-add-bad-url", "member", "add", "new", "--peer-urls", "127.0.0.1"),
	ok("member-list-with-learner", "member", "list"),
	fails("member-promote", "member", "promote", addedMember),
	ok("member-update", "member", "update", addedMember, "--peer-urls", "http://127.0.0.1:2"),
	ok("member-remove", "member", "remove", addedMember),
	fails("member-remove-again", "member", "remove", addedMember),
	fails("member-remove-only-voter", "member", "remove", "8e9e05c52164694d"),
	ok("alarm-list", "alarm", "list"),
	ok("alarm-list-json", "alarm", "list", "-w", "json"),
	ok("alarm-disarm", "alarm", "disarm"),
	fails("move-leader-unknown", "move-leader", "77"),
	ok("defrag", "defrag"),
	ok("get-after-defrag", "get", "", "--prefix", "-w", "json"),
	ok("del-everything", "del", "", "--prefix"),
	ok("get-at-end", "get", "", "--prefix", "-w", "json"),
	ok("put-last", "put", "last", "event"),
	watches("watch", "event\n", "last", "--rev", "8"),
	watches("watch-prefix", "event\n", "", "--prefix", "--rev", "8"),
	watches("watch-prev", "event\n", "", "--prefix", "--rev", "8", "--prev-kv"),
	watches("watch-json", "ZXZlbnQ=", "", "--prefix", "--rev", "8", "--prev-kv", "-w", "json"),
	watches("watch-range", "event\n", "a", "z", "--rev", "8"),
	watches("watch-command", "seen\n", "last", "--rev", "8", "--", "echo", "seen"),
	fails("watch-compacted", "watch", "last", "--rev", "2"),
}

// TestEtcdctl: etcdctl prints the same for kontiki as for etcd, the newest etcdctl and an older one.
func TestEtcdctl(t *testing.T) {
	newest, subject := member.Newest(t), member.Subject(t)
	kinds := []member.Kind{subject, newest}
	strict := member.Same(t, newest, subject)
	if !strict {
		kinds = append(kinds, member.Older(t))
	}
	for i, program := range member.Etcdctls(t) {
		version := versionOf(t, program)
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			var servers []*server
			for _, m := range member.Group(t, member.Options{}, kinds...) {
				servers = append(servers, &server{Member: m})
			}
			compared := 0
			for _, one := range slices.Concat(commands, leaseCommands, authCommands) {
				if one.newest && i > 0 {
					continue
				}
				compared++
				asked := servers
				if one.newest || one.versioned {
					asked = servers[:2]
				}
				outputs := runAll(t, program, asked, one)
				if outputs[1].failed != one.fails {
					t.Errorf("%s: etcd was expected to fail: %v, and printed\n%s%s", one.id, one.fails, outputs[1].stdout, outputs[1].message)
				}
				for j, theirs := range outputs[1:] {
					for _, report := range compare(theirs, outputs[0]) {
						t.Errorf("%s: etcdctl %s: %s: %s", one.id, strings.Join(one.arguments, " "), asked[j+1].Kind.Name, report)
					}
				}
			}
			fmt.Printf("etcdctl %s: %d commands compared\n", version, compared)

		})
	}
}

// runAll runs one command against several servers at once.
func runAll(t *testing.T, program string, servers []*server, one command) []printed {
	t.Helper()
	outputs := make([]printed, len(servers))
	var group sync.WaitGroup
	for i, m := range servers {
		group.Go(func() { outputs[i] = run(t, program, m, one) })
	}
	group.Wait()
	return outputs
}

func versionOf(t *testing.T, program string) string {
	t.Helper()
	out, err := exec.Command(program, "version").Output()
	if err != nil {
		t.Fatalf("%s version: %v", program, err)
	}
	first, _, _ := strings.Cut(string(out), "\n")
	return strings.TrimPrefix(first, "etcdctl version: ")
}

// printed is the output of one command.
type printed struct {
	stdout string
	// message is the error at etcdctl's end.
	message string
	failed  bool
	// exitCode is 0 for a command that the test has ended.
	exitCode int
}

// memberAdded is the first line of etcdctl member add.
var memberAdded = regexp.MustCompile(`Member\s+([0-9a-f]+) added`)

// varying are the parts of the output that differ between any two members, and their replacements.
var varying = []struct {
	pattern     *regexp.Regexp
	replacement string
}{
	{regexp.MustCompile(`\b[0-9.]+(ns|µs|ms|s)\b`), "DURATION"},
	{regexp.MustCompile(`\b[0-9.]+ [kMG]?B\b`), "SIZE"},
	{regexp.MustCompile(`\b[0-9]+%`), "SHARE"},
	{regexp.MustCompile(`("(?i:dbSize|dbSizeInUse|raftIndex|raftAppliedIndex)" ?: ?)[0-9]+`), "${1}NUMBER"},
	// The last two numbers of a line of endpoint status: both indexes.
	{regexp.MustCompile(`((?:true|false)[,│| ]+(?:true|false)[,│| ]+[0-9]+[,│| ]+)[0-9]+([,│| ]+)[0-9]+`), "${1}INDEX${2}INDEX"},
	{regexp.MustCompile(`"(new=[^,"]+),(default=[^,"]+)"`), `"${2},${1}"`},
	// Tables are as wide as their content.
	{regexp.MustCompile(`[-─]{2,}`), "--"},
	{regexp.MustCompile(`  +`), " "},
}

// output collects what a command prints, and ends the command after a text.
type output struct {
	strings.Builder
	until string
	end   func()
	ended bool
}

func (o *output) Write(chunk []byte) (int, error) {
	n, err := o.Builder.Write(chunk)
	if o.until != "" && strings.Contains(o.String(), o.until) {
		o.ended = true
		o.end()
	}
	return n, err
}

func run(t *testing.T, program string, m *server, one command) printed {
	t.Helper()
	if one.background {
		return start(t, program, m, one)
	}
	if slices.Contains(one.arguments, "member") {
		m.AwaitReconfigurable()
	}
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	arguments := slices.Concat(m.words, []string{"--endpoints", m.Address})
	for _, argument := range one.arguments {
		switch argument {
		case addedMember:
			argument = m.added
		case grantedLease:
			argument = m.granted
		}
		arguments = append(arguments, argument)
	}
	cmd := exec.CommandContext(ctx, program, arguments...)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	// The input may be larger than a pipe.
	go func() {
		_, _ = io.WriteString(stdin, one.stdin)
		// An interactive watch ends with its input.
		if one.until == "" {
			_ = stdin.Close()
		}
	}()
	cmd.Dir = t.TempDir()
	// None of the machine's own settings for etcdctl.
	cmd.Env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=" + cmd.Dir}, one.variables...)
	var stderr strings.Builder
	stdout := output{until: one.until, end: cancel}
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err = cmd.Run()
	if stdout.ended {
		err = nil
	}
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Errorf("%s: %v", program, err)
	}
	if added := memberAdded.FindStringSubmatch(stdout.String()); added != nil {
		m.added = added[1]
	}
	text := stdout.String()
	if before, _, found := strings.Cut(text, one.until); found && one.until != "" {
		// How much followed before the command was ended is chance.
		text = before + one.until
	}
	result := printed{stdout: neutral(text, m), failed: err != nil}
	if exit != nil {
		result.exitCode = exit.ExitCode()
	}
	for _, line := range strings.Split(neutral(stderr.String(), m), "\n") {
		// Log lines of the client library carry times and addresses of its own.
		if !strings.HasPrefix(line, "{") {
			result.message += line + "\n"
		}
	}
	return result
}

// neutral replaces the address that was asked, the id of the added member, and all varying parts.
func neutral(text string, m *server) string {
	text = strings.ReplaceAll(text, m.Address, "ENDPOINT")
	if m.added != "" && strings.Contains(text, m.added) {
		text = strings.ReplaceAll(text, m.added, addedMember)
		// Lists are in the order of ids, and the added one is random.
		lines := strings.Split(text, "\n")
		slices.Sort(lines)
		text = strings.Join(lines, "\n")
	}
	for _, part := range varying {
		text = part.pattern.ReplaceAllString(text, part.replacement)
	}
	return m.named(text)
}

func compare(etcd, kontiki printed) []string {
	var reports []string
	if etcd.exitCode != kontiki.exitCode {
		reports = append(reports, fmt.Sprintf("exit codes: etcd %d, kontiki %d", etcd.exitCode, kontiki.exitCode))
	}
	for name, texts := range map[string][2]string{"stdout": {etcd.stdout, kontiki.stdout}, "stderr": {etcd.message, kontiki.message}} {
		left, right := strings.Split(texts[0], "\n"), strings.Split(texts[1], "\n")
		for i := range max(len(left), len(right)) {
			a, b := line(left, i), line(right, i)
			if a != b {
				reports = append(reports, fmt.Sprintf("%s line %d:\n  etcd    %q\n  kontiki %q", name, i+1, a, b))
			}
		}
	}
	return reports
}

func line(lines []string, i int) string {
	if i < len(lines) {
		return lines[i]
	}
	return "<no line>"
}
