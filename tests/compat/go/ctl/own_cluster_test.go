package ctl

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

// patient lets a request outlast a busy machine.
const patient = "--command-timeout=1m"

// running is a `kontiki ctl` beside its test.
type running struct {
	*exec.Cmd
	input io.Writer
	lines *bufio.Scanner
}

func begin(t *testing.T, arguments ...string) running {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	cmd := exec.CommandContext(ctx, member.Subject(t).Binary, append([]string{"ctl", patient}, arguments...)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	r := running{cmd, member.Must(cmd.StdinPipe()), bufio.NewScanner(member.Must(cmd.StdoutPipe()))}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait()
	})
	return r
}

// expect reads a line for each prefix, and returns the last.
func (r running) expect(t *testing.T, prefixes ...string) string {
	t.Helper()
	for _, prefix := range prefixes {
		if !r.lines.Scan() || !strings.HasPrefix(r.lines.Text(), prefix) {
			t.Fatalf("%v printed %q, expected %q", r.Args[1:], r.lines.Text(), prefix)
		}
	}
	return r.lines.Text()
}

// awaitOutput repeats a command until it prints a text, with any exit code. It returns that output.
func awaitOutput(t *testing.T, text string, arguments ...string) (out string) {
	t.Helper()
	member.Await(t, func() error {
		out = ""
		for r := begin(t, arguments...); r.lines.Scan(); {
			out += r.lines.Text() + "\n"
		}
		if !strings.Contains(out, text) {
			return fmt.Errorf("%v: %q is missing from\n%s", arguments, text, out)
		}
		return nil
	})
	return out
}

// TestCtlLosesMembers: calls, watches and locks go on at the next endpoint, and explain and top follow the losses.
func TestCtlLosesMembers(t *testing.T) {
	members := member.Cluster(t, subject(t), 3)
	last := "--endpoints=" + members[2].Address
	all := fmt.Sprintf("--endpoints=%s,%s,%s", members[0].Address, members[1].Address, members[2].Address)
	for _, m := range members {
		awaitOutput(t, m.URL()+" is ready", last, "explain", "--cluster")
	}
	ctl(t, "", all, patient, "put", "k", "before")
	watch := begin(t, all, "watch", "-i")
	fmt.Fprintln(watch.input, "watch other\nwatch k --rev 1")
	watch.expect(t, "PUT", "k", "before")
	holder := begin(t, all, "elect", "e", "first")
	holder.expect(t, "e/", "first")
	listener, successor := begin(t, all, "elect", "e", "-l"), begin(t, all, "elect", "e", "second")
	listener.expect(t, "e/", "first")
	awaitOutput(t, "second", all, "get", "e/", "--prefix")

	members[0].Kill(t)
	awaitOutput(t, "before", all, "get", "k")
	ctl(t, "", all, patient, "put", "k", "after")
	watch.expect(t, "PUT", "k", "after")
	_ = holder.Process.Signal(os.Interrupt)
	if err := holder.Wait(); err != nil {
		t.Errorf("a leader that resigns: %v", err)
	}
	successor.expect(t, "e/", "second")
	listener.expect(t, "e/", "second")
	contains(t, awaitOutput(t, "no connection to member m0", all, "explain"), members[0].Address+" is not ready", "Start the member", "member remove")
	awaitOutput(t, "would stop the cluster", last, "explain")
	contains(t, awaitOutput(t, " leader ", all, "top", "-n1", "--interval=1ms"), "CALLS/S", "follower", "unknown", "Connection refused")

	members[1].Kill(t)
	awaitOutput(t, "reaches 1 of 3 voters, and needs 2", last, "explain", "--cluster")
	ctl(t, `"ready":false`, last, "explain", "-w=json")
}

// TestCtlUnlocksPastFrozenMember: the holder of a lock does not send its release to a member that stands still.
func TestCtlUnlocksPastFrozenMember(t *testing.T) {
	members := member.Cluster(t, subject(t), 3)
	holder := begin(t, "--endpoints", members[0].Address, "--endpoints", members[1].Address, "lock", "l", "--ttl=600")
	holder.expect(t, "l/")
	_ = syscall.Kill(members[0].Pid(), syscall.SIGSTOP)
	defer members[0].Kill(t)
	awaitOutput(t, "l/", "--endpoints", members[1].Address, "get", "l/", "--prefix")
	_ = holder.Process.Signal(os.Interrupt)
	if err := holder.Wait(); err != nil {
		t.Errorf("the release: %v", err)
	}
}

// TestCtlReportsFrozenMember: explain, top and usage name a frozen member, and do not wait for --command-timeout.
func TestCtlReportsFrozenMember(t *testing.T) {
	members := member.Cluster(t, subject(t), 3)
	first := "--endpoints=" + members[0].Address
	all := fmt.Sprintf("%s,%s,%s", first, members[1].Address, members[2].Address)
	awaitOutput(t, members[2].URL()+" is ready", first, "explain", "--cluster")
	awaitOutput(t, "at 3 of 3 endpoints", all, "usage")

	_ = syscall.Kill(members[2].Pid(), syscall.SIGSTOP)
	defer members[2].Kill(t)
	const endless = "--command-timeout=1h"
	awaitOutput(t, "m2 at "+members[2].URL()+" accepts connections but does not respond", first, endless, "explain")
	contains(t, awaitOutput(t, " leader ", all, endless, "top", "-n1", "--interval=1ms"), members[2].Address+": context deadline exceeded")
	awaitOutput(t, "at 2 of 3 endpoints", all, endless, "usage")
	contains(t, ctl(t, "", all, patient, "usage"), "Warning: the busy lists lack", members[2].Address)
	ctl(t, "Error: the busy lists lack", first, patient, "usage", "--cluster")
}

// TestCtlLock: a lock has one holder, which ends when it loses its lease.
func TestCtlLock(t *testing.T) {
	at := "--endpoints=" + member.Start(t, subject(t), member.Options{}).Address
	holder := begin(t, at, "lock", "l", "--ttl=15")
	key := holder.expect(t, "l/")
	next := begin(t, at, "lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_REV")
	awaitOutput(t, `"count":2`, at, "get", "l/", "--prefix", "-w=json")
	ctl(t, "", at, "lease", "revoke", strings.TrimPrefix(key, "l/"))
	// The keys have the revisions 2 and 3.
	next.expect(t, "4")
	if _ = holder.Wait(); holder.ProcessState.ExitCode() != 1 {
		t.Errorf("the holder without a lease: %v", holder.ProcessState)
	}
}

// TestCtlTop: top shows the keys, watches and writes of either server.
func TestCtlTop(t *testing.T) {
	for _, m := range member.Group(t, member.Options{}, subject(t), member.Newest(t)) {
		at := "--endpoints=" + m.Address
		watch, top := begin(t, at, "watch", "-i"), begin(t, at, "top", "--interval=200ms", "-w=json")
		fmt.Fprintln(watch.input, "watch k\nprogress")
		watch.expect(t, "progress notify: 1")
		member.Await(t, func() error {
			ctl(t, "", at, patient, "put", "k", "v")
			var rows []map[string]any
			if err := json.Unmarshal([]byte(top.expect(t, "[")), &rows); err != nil {
				t.Fatal(err)
			}
			row := rows[0]
			for _, name := range []string{"puts_per_second", "calls_per_second", "sync_seconds", "memory_bytes", "size_bytes"} {
				if figure, _ := row[name].(float64); figure <= 0 {
					return fmt.Errorf("%s: no %s in %v", m.Kind.Name, name, row)
				}
			}
			if row["role"] != "leader" || row["keys"] != 1.0 || row["watches"] != 1.0 || row["errors_per_second"] != 0.0 {
				return fmt.Errorf("%s: %v", m.Kind.Name, row)
			}
			return nil
		})
		if out := ctl(t, "", at, "top", "--count=2", "--interval=1ms"); strings.Count(out, m.Address) != 2 {
			t.Errorf("two reports:\n%s", out)
		}
	}
}

// TestCtlExplainsAlarm: a full member is not ready until the advice was followed.
func TestCtlExplainsAlarm(t *testing.T) {
	m := member.Start(t, subject(t), member.Options{Flags: []string{"--quota-backend-bytes=100000"}})
	at := "--endpoints=" + m.Address
	ctl(t, "space exceeded", at, "put", "k", strings.Repeat("v", 120_000))
	awaitOutput(t, "alarm:NOSPACE", at, "alarm", "list")
	for _, one := range inFormats([]string{"json", "fields"}, "alarm list", "endpoint status") {
		sameOutput(t, member.Etcdctls(t)[0], append(one.arguments, at)...)
	}
	ctl(t, "Active Alarm(s): NOSPACE", at, "endpoint", "health")
	contains(t, ctl(t, "is not ready", at, "explain"), "NOSPACE", "alarm disarm")
	contains(t, ctl(t, "", at, "alarm", "disarm"), "alarm:NOSPACE")
	ctl(t, "", at, "member", "add", "new", "--learner", "--peer-urls=http://"+member.FreeAddress(t))
	contains(t, ctl(t, "", at, "explain"), "is ready", "has never started")
}
