package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"kontiki/tests/member"
)

// Exit codes of etcdctl for wrong input, values and arguments. `kontiki ctl` explains these in its own words.
var usageCodes = []int{3, 4, 128}

// oddBytes need every kind of escape.
const oddBytes = "é\u00a0\u200b\x01\x7f\xff\"\\\t<&>'😀"

// typed are commands whose words hold no blanks.
func typed(lines ...string) (all []command) {
	for _, line := range lines {
		all = append(all, ok(line, strings.Fields(line)...))
	}
	return all
}

// inFormats repeats commands with each of several formats.
func inFormats(formats []string, lines ...string) (all []command) {
	for _, format := range formats {
		for _, line := range lines {
			all = append(all, typed(line+" -w "+format)...)
		}
	}
	return all
}

// clientCommands test the client more than the server: syntax, variables and formats.
var clientCommands = slices.Concat(
	[]command{
		ok("odd", "put", "odd\xff", oddBytes),
		interactive("large", strings.Repeat("v", 1<<20), "put", "large"),
		interactive("too-large", strings.Repeat("v", 3<<20), "put", "large"),
		interactive("txn-quotes", `val("a b") != "\x00"`+"\n\n\n"+`put "a b" "\u00e9\n\101\xff"`+"\nget 'a b'\n\n", "txn"),
		interactive("txn-all-fields", "\nput u 2 --prev-kv\ndel t\nget u\n\n\n", "txn", "-w=fields"),
		interactive("txn-cut-off", "\nput cut off\n", "txn"),
		interactive("txn-bad-comparison", "size(\"a\") = \"1\"\n\n\n\n", "txn"),
		interactive("txn-bad-request", "\nlock a\n\n\n", "txn"),
		{id: "variables", arguments: []string{"get", "u"}, variables: []string{"ETCDCTL_WRITE_OUT=fields", "ETCDCTL_HEX=true", "ETCDCTL_CACERT=", "ETCDCTL_API=3"}},
		{id: "watch-variable", arguments: []string{"watch", "--rev=8"}, variables: []string{"ETCDCTL_WATCH_KEY=last"}, until: "event\n"},
		watches("watch-whole-json", "\n", "last", "--rev=8", "-w=json"),
		runs("elect-json", "\n", "elect", "observed", "-l", "-w=json"),
		ok("lock-exit-code", "lock", "m", "--", "sh", "-c", "exit 7"),
		ok("role-odd", "role", "add", "<é&>"),
		ok("role-everything", "role", "grant-permission", "<é&>", "WRITE", "", "--prefix"),
	},
	typed("get large", "get odd\xff --prefix", "del large --prefix=false", "put -- dash -1", "get d --prefix=true --rev -1",
		"-w json --hex mem l", "get a --limit 1 --limit 2", "del a b --range", "put a", "get", "get a b --prefix",
		"get a --prefix --from-key", "get a --count-only", "get a --order up", "get a -w yaml", "get a --consistency x",
		"get a --min-mod-rev 3 --max-mod-rev 2", "del a b c", "put a b --lease x", "member remove x", "member add new",
		"get u --max-recv-bytes 9", "watch last --rev 2 -w json", "watch -i", "role get <é&>", "role get root",
		"role grant-permission root all k", "--user=any:thing get u", "endpoint hashkv --rev 9 -w fields",
		"move-leader 8e9e05c52164694d", "downgrade validate 3.6", "downgrade validate 3.1", "downgrade cancel", "lease grant 3600"),
	inFormats([]string{"simple", "json", "fields --hex"}, "get odd --prefix", "member list", "endpoint health", "alarm list",
		"alarm disarm", "lease timetolive "+grantedLease, "auth status", "role add r", "user add u:v --new-user-password p",
		"role grant-permission r read a c", "role grant-permission r write k", "user grant-role u:v r", "role get r",
		"role list", "user get u:v", "user list", "role revoke-permission r k", "user delete u:v", "role delete r"),
	inFormats([]string{"protobuf", "table"}, "member list", "role list", "endpoint hashkv --rev 9"),
	typed("lease revoke "+grantedLease+" -w json"),
)

// subject is the kontiki under test. Its tests run beside each other.
func subject(t *testing.T) member.Kind {
	t.Helper()
	kind := member.Subject(t)
	if member.Same(t, kind, member.Newest(t)) {
		t.Skip("etcd has no ctl")
	}
	t.Parallel()
	return kind
}

// ctl runs `kontiki ctl` and returns all its output. With a text for failure it must fail and print that.
func ctl(t *testing.T, failure string, arguments ...string) string {
	t.Helper()
	return execute(t, failure, member.Subject(t).Binary, append([]string{"ctl"}, arguments...)...)
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from\n%s", part, text)
		}
	}
}

// sameOutput compares `kontiki ctl` with a program of etcd, byte for byte.
func sameOutput(t *testing.T, program string, arguments ...string) {
	t.Helper()
	if theirs, ours := execute(t, "", program, arguments...), ctl(t, "", arguments...); theirs != ours {
		t.Errorf("%v:\n%s\nkontiki ctl:\n%s", arguments, theirs, ours)
	}
}

// TestCtlTranscripts: `kontiki ctl` and etcdctl, each with a server of the same kind, print the same and end with the same code.
func TestCtlTranscripts(t *testing.T) {
	own, etcdctl := subject(t), member.Etcdctls(t)[0]
	for _, kind := range []member.Kind{own, member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			twins := member.Group(t, member.Options{}, kind, kind)
			left, right := &server{Member: twins[0]}, &server{Member: twins[1], words: []string{"ctl"}}
			all := slices.Concat(typed("lease list -w json"), commands, leaseCommands, authCommands, clientCommands)
			for _, one := range all {
				var theirs printed
				var group sync.WaitGroup
				group.Go(func() { theirs = run(t, etcdctl, left, one) })
				ours := run(t, own.Binary, right, one)
				group.Wait()
				if slices.Contains(usageCodes, theirs.exitCode) && strings.HasPrefix(ours.message, "Error: ") {
					ours.message = theirs.message
				}
				for _, report := range compare(theirs, ours) {
					t.Errorf("%s: %.1000s", one.id, report)
				}
			}
			fmt.Printf("kontiki ctl at %s: %d commands compared\n", kind.Name, len(all))
			// The transcripts hide the widths of columns and the base of ids.
			for _, one := range inFormats([]string{"table", "json --hex", "fields --hex"}, "member list", "endpoint hashkv --rev 9") {
				sameOutput(t, etcdctl, append(one.arguments, "--endpoints", left.Address)...)
			}
		})
	}
}

// TestCtlSnapshots: a snapshot of either server has the figures that etcdutl finds, and a member starts from it.
func TestCtlSnapshots(t *testing.T) {
	own := subject(t)
	for _, m := range member.Group(t, member.Options{}, own, member.Newest(t)) {
		file := filepath.Join(t.TempDir(), "snapshot.db")
		for _, one := range typed("put a 1", "put b 2", "put c 3", "del b", "compaction 5 --physical", "put a kept", "del c") {
			ctl(t, "", append(one.arguments, "--endpoints", m.Address)...)
		}
		contains(t, ctl(t, "", "--endpoints", m.Address, "snapshot", "save", file), "Snapshot saved at "+file+"\nServer version 3.")
		restored := member.Start(t, own, member.Options{Prepare: func(directory string, cluster []string) {
			ctl(t, "", append([]string{"snapshot", "restore", file, "--data-dir", directory}, cluster...)...)
		}})
		contains(t, ctl(t, "", "--endpoints", restored.Address, "get", "a"), "kept")
		for _, one := range inFormats([]string{"simple", "table", "fields", "json"}, "snapshot status", "hashkv", "hashkv --rev 6") {
			// etcd's hashkv writes to its file, which makes the digest wrong.
			theirs := execute(t, "", member.Etcdutl(t), append(one.arguments, copyOf(t, file))...)
			if ours := ctl(t, "", append(one.arguments, file)...); theirs != ours {
				t.Errorf("%v:\n%s\nkontiki ctl:\n%s", one.arguments, theirs, ours)
			}
		}
		ctl(t, "compacted", "hashkv", "--rev=2", file)
		ctl(t, "future", "hashkv", "--rev=99", file)
	}
}

// TestCtlErrors: a command that cannot work names the reason, and leaves no file.
func TestCtlErrors(t *testing.T) {
	own, directory := subject(t), t.TempDir()
	missing := "--endpoints=unix://" + filepath.Join(directory, "socket")
	for reason, line := range map[string]string{
		"snapshot restore":          "migrate --data-dir d --target-version 3.6",
		"no data of a Kontiki":      "defrag --data-dir d",
		"kontiki completion":        "completion bash",
		"--colour":                  "get a --colour",
		"must be given together":    "get a --cert c",
		"not an etcd database":      "snapshot status " + own.Binary,
		"single endpoint":           "snapshot save " + directory + "/file " + missing,
		"context deadline exceeded": "snapshot save " + directory + "/file --command-timeout=1ms",
		"no endpoint reports":       "top --count 1 --interval 1ms",
	} {
		ctl(t, reason, append(strings.Fields(line), missing)...)
	}
	if left := member.Must(os.ReadDir(directory)); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
	contains(t, ctl(t, "", "version"), execute(t, "", member.Etcdctls(t)[0], "version"))
	contains(t, ctl(t, "", "options"), "--endpoints")
}

// TestCtlSockets: calls, pages and messages above all windows pass through TLS and Unix sockets.
func TestCtlSockets(t *testing.T) {
	own, ca, directory := subject(t), member.NewAuthority(t), t.TempDir()
	certificate, secure := ca.Issue("both", "localhost"), strings.Replace(member.FreeAddress(t), "127.0.0.1", "localhost", 1)
	m := member.Start(t, own, member.Options{Flags: append(ca.Flags("", certificate), "--max-request-bytes=9000000",
		fmt.Sprintf("--listen-client-urls=%s,https://%s,unix://%s/plain,unixs://%[3]s/secure", member.OwnURL, secure, directory))})
	files := []string{"--cacert", ca.CertFile, "--cert", certificate.CertFile, "--key", certificate.KeyFile}
	value := strings.Repeat("v", 5<<20)
	for endpoint, flags := range map[string][]string{secure: files, "unixs://" + directory + "/secure": files, "unix://" + directory + "/plain": nil} {
		flags = append(flags, "--endpoints", endpoint, patient)
		at := &server{Member: &member.Member{Address: endpoint}, words: append([]string{"ctl"}, flags...)}
		contains(t, run(t, own.Binary, at, interactive("put", value, "put", "k", "--max-request-bytes=9000000")).stdout, "OK")
		if got := ctl(t, "", append(flags, "get", "k")...); got != "k\n"+value+"\n" {
			t.Errorf("%s: read %d bytes", endpoint, len(got))
		}
		contains(t, ctl(t, "", append(flags, "explain")...), "is ready")
	}
	ctl(t, "invalid peer certificate", "explain", patient, "--dial-timeout=0", "--endpoints", secure, "--cacert", member.NewAuthority(t).CertFile)
	ctl(t, "--cert and --key", "explain", patient, "--dial-timeout=0", "--endpoints", secure, "--cacert", ca.CertFile)

	at := &server{Member: m, words: []string{"ctl"}}
	contains(t, run(t, own.Binary, at, interactive("add", "p w\np w\n", "user", "add", "root")).stdout, "User root created")
	ctl(t, "", "--endpoints", m.Address, "auth", "enable")
	contains(t, run(t, own.Binary, at, interactive("prompt", "p w\n", "--user=root", "lock", "l", "echo", "held")).stdout, "Password: \nheld")
	contains(t, ctl(t, "", "--endpoints", m.Address, "explain"), "is ready")
}

// TestCtlCheck: both checks write their load and remove it, and touch no prefix that has keys.
func TestCtlCheck(t *testing.T) {
	own := subject(t)
	m := member.Start(t, own, member.Options{})
	at := "--endpoints=" + m.Address
	// The verdict depends on the machine.
	perf := run(t, own.Binary, &server{Member: m, words: []string{"ctl"}}, ok("perf", "check", "perf", "--duration=300ms"))
	contains(t, perf.stdout, "Throughput", "Slowest request took", "Stddev")
	contains(t, ctl(t, "", at, patient, "check", "datascale", "--auto-compact", "--auto-defrag"), "Compacted with revision 100", "Defragmented", "PASS")
	ctl(t, "", at, "put", "mine", "kept")
	ctl(t, "there are keys", at, "check", "perf", "--prefix=mi")
	if left := ctl(t, "", at, "get", "", "--prefix"); left != "mine\nkept\n" {
		t.Errorf("left: %.200q", left)
	}
}
