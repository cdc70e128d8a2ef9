package ctl

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// runbook uses the three programs as operators do. It prints only what does not depend on the format of the data.
const runbook = `
etcd --version | head -n 1
etcdctl version | head -n 2
etcdutl version | head -n 2
start() {
	etcd "$@" --listen-client-urls http://$ETCDCTL_ENDPOINTS --advertise-client-urls http://$ETCDCTL_ENDPOINTS \
		--listen-peer-urls http://$PEER 2>>log &
	until etcdctl endpoint health >/dev/null 2>&1; do kill -0 $!; done
}
stop() { kill $!; wait $! || :; }
trap 'kill $! 2>/dev/null || :' EXIT

start
etcdctl put k first
ETCDCTL_WRITE_OUT=fields etcdctl get k | grep -v RaftTerm
etcdctl snapshot save own.db 2>>log | head -n 1
stop
etcdutl defrag --data-dir default.etcd 2>>log
etcdutl defrag --data-dir missing 2>>log || echo "exit $?"
etcdutl snapshot restore own.db 2>>log || echo "exit $?"
rm -r default.etcd
etcdutl snapshot restore own.db >>log 2>&1
start
etcdctl get k
stop

ETCDCTL_WRITE_OUT=json etcdutl snapshot status "$SNAPSHOT"
etcdutl -w table snap stat "$SNAPSHOT"
etcdutl hashkv "$SNAPSHOT" --rev 2 --write-out=json 2>>log
cluster="--name b --initial-cluster b=http://b:1 --initial-advertise-peer-urls http://b:1 --initial-cluster-token t"
etcdutl snapshot restore "$SNAPSHOT" --bump-revision 5 >>log 2>&1 || echo refused
etcdutl snapshot restore "$SNAPSHOT" $cluster --wal-dir wal --bump-revision 1000 --mark-compacted --skip-hash-check=true \
	--initial-memory-map-size 1000000 >>log 2>&1
start --name b --wal-dir wal
etcdctl get k -w fields | grep -v RaftTerm
etcdctl get k --rev 2 2>>log || echo "exit $?"
stop
echo *.etcd *.kontiki
`

// links returns a directory with the links of the archive.
func links(t *testing.T, program string) string {
	directory := t.TempDir()
	for _, name := range []string{"etcd", "etcdctl", "etcdutl"} {
		member.Must(0, os.Symlink(program, filepath.Join(directory, name)))
	}
	return directory
}

// TestRunbookUnderEtcdNames: a script prints the same with etcd's programs and with the links to Kontiki.
func TestRunbookUnderEtcdNames(t *testing.T) {
	own, etcd := subject(t), member.Start(t, member.Newest(t), member.Options{})
	ctl(t, "", "--endpoints", etcd.Address, "put", "k", "saved")
	snapshot := save(t, etcd)
	var printed [2]string
	for i, programs := range []string{filepath.Dir(member.Etcdutl(t)), links(t, own.Binary)} {
		script := exec.Command("timeout", "120", "sh", "-ec", runbook)
		script.Dir = t.TempDir()
		// etcd's hashkv writes to its file, which makes the digest wrong.
		script.Env = []string{"PATH=" + programs + ":" + os.Getenv("PATH"), "SNAPSHOT=" + copyOf(t, snapshot),
			"ETCDCTL_ENDPOINTS=" + member.FreeAddress(t), "PEER=" + member.FreeAddress(t)}
		out, err := script.Output()
		if printed[i] = string(out); err != nil {
			t.Fatalf("%s: %v\n%s\n%s", programs, err, out, member.Must(os.ReadFile(script.Dir+"/log")))
		}
	}
	contains(t, printed[0], "first", `"Revision" : 1002`, "b.etcd default.etcd *.kontiki")
	if printed[0] != printed[1] {
		t.Errorf("etcd:\n%s\nKontiki:\n%s", printed[0], printed[1])
	}
}

// TestOlderCommandsUnderEtcdNames: the commands for files that etcdctl 3.5 still has work. The others name a remedy.
func TestOlderCommandsUnderEtcdNames(t *testing.T) {
	own, etcd := subject(t), member.Start(t, member.Older(t), member.Options{})
	ctl(t, "", "--endpoints", etcd.Address, "put", "k", "saved")
	snapshot, programs, home := save(t, etcd), links(t, own.Binary), t.TempDir()
	in := func(failure, line string) string {
		t.Helper()
		return execute(t, failure, "env", append([]string{"-C", home, "ETCDCTL_API=3"}, strings.Fields(programs+"/"+line)...)...)
	}
	var hash, revision string
	theirs := execute(t, "", member.Etcdctls(t)[1], "snapshot", "status", snapshot)
	member.Must(fmt.Sscan(theirs[strings.LastIndex(strings.TrimSpace(theirs), "\n")+1:], &hash, &revision))
	contains(t, in("", "etcdctl snapshot status "+snapshot), hash+" "+revision)
	in("", "etcdctl snapshot restore "+snapshot)
	in("", "etcdctl defrag --data-dir default.etcd")
	restored := startOn(t, member.Kind{Name: "kontiki", Binary: programs + "/etcd"}, home+"/default.etcd")
	contains(t, in("", "etcdctl get k --endpoints "+restored.Address), "saved")

	in("`snapshot restore` imports", "etcdutl migrate --data-dir d --target-version 3.6")
	in("kontiki backup", "etcdutl backup --data-dir d --backup-dir b")
	in("kontiki verify", "etcdutl check v2store --data-dir d")
	in("etcd's own etcdutl", "etcdutl defrag --data-dir "+etcd.DataDir)
	in("etcd's own program", "etcd grpc-proxy start")
	in("unrecognized subcommand", "etcdutl get k")
	contains(t, in("", "etcdutl"), "Usage: etcdutl")
	contains(t, in("", "etcdctl get --help"), "Usage: etcdctl get")
}
