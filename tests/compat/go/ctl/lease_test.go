package ctl

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"testing"
)

// grantedLease stands in arguments for the id of the lease that was granted last. Each server chooses its own.
const grantedLease = "LEASE"

// leaseGranted is the output of etcdctl lease grant.
var leaseGranted = regexp.MustCompile(`lease ([0-9a-f]{16}) granted`)

// id is an id of a lease or a member, in hexadecimal or in decimal.
var id = regexp.MustCompile(`\b([0-9]{17,20}|[0-9a-f]{12,16})\b`)

// secondsLeft is the time of a lease of an hour that was granted less than ten minutes ago.
var secondsLeft = regexp.MustCompile(`\b3[0-5][0-9][0-9]\b`)

// named replaces ids by their order of appearance, the same for all servers.
func (m *server) named(text string) string {
	if granted := leaseGranted.FindStringSubmatch(text); granted != nil {
		m.granted = granted[1]
	}
	text = id.ReplaceAllStringFunc(text, func(digits string) string {
		// One random id in a thousand has at most 16 decimal digits, so the length does not tell the base.
		var readings []uint64
		for _, base := range []int{10, 16} {
			if value, err := strconv.ParseUint(digits, base, 64); err == nil {
				readings = append(readings, value)
			}
		}
		if readings == nil {
			return digits
		}
		known := slices.IndexFunc(m.ids, func(earlier []uint64) bool {
			return slices.ContainsFunc(readings, func(value uint64) bool { return slices.Contains(earlier, value) })
		})
		if known < 0 {
			known, m.ids = len(m.ids), append(m.ids, readings)
		}
		return fmt.Sprintf("ID%d", known)
	})
	return secondsLeft.ReplaceAllString(text, "3600")
}

// TestNamesOfIds: an id has one name in both bases, also if its digits fit either.
func TestNamesOfIds(t *testing.T) {
	var m server
	for number, value := range []uint64{0x694d_a1b2_c3d4_e5f6, 9_123_456_789_012_345, 0x1234_5678_9012_3456} {
		want := fmt.Sprintf("ID%d ID%[1]d", number)
		if got := m.named(fmt.Sprintf("%d %016[1]x", value)); got != want {
			t.Errorf("%d is named %q, expected %q", value, got, want)
		}
	}
}

// mirrors starts make-mirror, which runs until the end of the test.
func mirrors(id string, arguments ...string) command {
	return command{id: id, arguments: append([]string{"make-mirror"}, arguments...), background: true}
}

// start begins a command that does not end.
func start(t *testing.T, program string, m *server, one command) printed {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, program, slices.Concat(m.words, []string{"--endpoints", m.Address}, one.arguments, []string{m.Address})...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	if err := cmd.Start(); err != nil {
		t.Errorf("%s: %v", one.id, err)
	}
	t.Cleanup(func() {
		stop()
		_ = cmd.Wait()
	})
	return printed{}
}

// leaseCommands follow the commands about keys and members.
var leaseCommands = []command{
	ok("lease-list-nothing", "lease", "list"),
	ok("lease-grant-json", "lease", "grant", "7200", "-w", "json"),
	ok("lease-grant-fields", "lease", "grant", "7300", "-w", "fields"),
	ok("lease-grant", "lease", "grant", "3600"),
	ok("lease-list", "lease", "list"),
	ok("lease-list-json", "lease", "list", "-w", "json"),
	ok("lease-list-fields", "lease", "list", "-w", "fields"),
	fails("lease-grant-no-number", "lease", "grant", "hour"),
	fails("lease-grant-nothing", "lease", "grant"),
	fails("lease-grant-too-long", "lease", "grant", "9000000001"),
	ok("lease-put", "put", "leased/1", "x", "--lease", grantedLease),
	ok("lease-put-second", "put", "leased/2", "x", "--lease", grantedLease),
	ok("lease-put-ignore-lease", "put", "leased/2", "y", "--ignore-lease"),
	ok("lease-get-fields", "get", "leased/", "--prefix", "-w", "fields"),
	ok("lease-detach", "put", "leased/2", "z"),
	ok("lease-timetolive", "lease", "timetolive", grantedLease),
	ok("lease-timetolive-keys", "lease", "timetolive", grantedLease, "--keys"),
	ok("lease-timetolive-keys-json", "lease", "timetolive", grantedLease, "--keys", "-w", "json"),
	ok("lease-timetolive-keys-fields", "lease", "timetolive", grantedLease, "--keys", "-w", "fields"),
	ok("lease-timetolive-unknown", "lease", "timetolive", "abc"),
	fails("lease-timetolive-no-id", "lease", "timetolive", "lease"),
	ok("lease-keep-alive-once", "lease", "keep-alive", "--once", grantedLease),
	ok("lease-keep-alive-once-json", "lease", "keep-alive", "--once", grantedLease, "-w", "json"),
	ok("lease-keep-alive-once-fields", "lease", "keep-alive", "--once", grantedLease, "-w", "fields"),
	fails("lease-keep-alive-once-unknown", "lease", "keep-alive", "--once", "abc"),
	ok("lease-keep-alive-unknown", "lease", "keep-alive", "abc"),
	runs("lease-keep-alive", ")\n", "lease", "keep-alive", grantedLease),
	ok("lease-revoke", "lease", "revoke", grantedLease),
	fails("lease-revoke-again", "lease", "revoke", grantedLease),
	fails("lease-revoke-no-id", "lease", "revoke", "lease"),
	ok("lease-timetolive-revoked", "lease", "timetolive", grantedLease),
	fails("lease-put-revoked", "put", "leased/1", "x", "--lease", grantedLease),
	ok("lease-get-revoked", "get", "leased/", "--prefix"),

	ok("lock-command", "lock", "l", "echo", "held"),
	ok("lock-environment", "lock", "l", "--", "sh", "-c", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV"),
	fails("lock-failing-command", "lock", "l", "false"),
	ok("lock-ttl", "lock", "l", "--ttl", "5", "true"),
	runs("lock", "\n\n", "lock", "l"),
	// The key of a killed client would expire at any time, and change all later revisions.
	ok("lock-delete", "del", "l/", "--prefix"),
	fails("lock-nothing", "lock"),
	runs("elect", "proposal\n", "elect", "e", "proposal"),
	ok("elect-delete", "del", "e/", "--prefix"),
	fails("elect-nothing", "elect", "e"),
	fails("elect-proposal-and-listen", "elect", "e", "proposal", "--listen"),
	ok("elect-put", "put", "observed/leader", "somebody"),
	runs("elect-listen", "somebody\n", "elect", "observed", "--listen"),

	ok("mirror-put", "put", "from/1", "a"),
	ok("mirror-put-second", "put", "from/2", "b"),
	mirrors("mirror", "--prefix", "from/", "--dest-prefix", "to/"),
	watches("mirror-base", "b\n", "to/", "--prefix", "--rev", "8"),
	ok("mirror-put-later", "put", "from/3", "c"),
	ok("mirror-delete", "del", "from/1"),
	watches("mirror-updates", "DELETE\nto/1\n", "to/", "--prefix", "--rev", "8"),
	ok("mirror-get", "get", "to/", "--prefix"),

	watches("watch-fields", "\"Lease\" : 0\n", "last", "--rev", "8", "-w", "fields"),
	watches("watch-progress-notify", "event\n", "last", "--rev", "8", "--progress-notify"),
	watches("watch-several-events", "z\n", "leased/", "--prefix", "--prev-kv", "--rev", "8"),
	watches("watch-environment", "event\"\n", "last", "--rev", "8", "--", "sh", "-c", "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE"),
	fails("watch-range-and-prefix", "watch", "a", "b", "--prefix"),
	fails("watch-nothing", "watch"),
	{id: "watch-interactive", arguments: []string{"watch", "--interactive"}, stdin: "wrong\nwatch last --rev 8\n", until: "event\n"},
	{id: "watch-interactive-prefix", arguments: []string{"watch", "--interactive"}, stdin: "watch la --prefix --rev 8 --prev-kv\n", until: "event\n"},
}
