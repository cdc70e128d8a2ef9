package operate

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// Texts that Bitnami's start script waits for. After all but the first, it deletes the data directory.
const (
	belongs  = "established TCP streaming connection with remote peer"
	mismatch = `"error":"cluster ID mismatch"`
	fatal    = `"level":"fatal"`
)

// TestLinesOfStartScripts: Bitnami's script starts a member, and reads its log to learn whether it still belongs to the cluster.
func TestLinesOfStartScripts(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{MayFail: true})
	for _, m := range members {
		m.AwaitLog(t, belongs, func() {})
	}
	client, ctx := connect(t, members[2])
	id := member.Must(client.Status(ctx, members[2].Address)).Header.MemberId
	members[2].Kill(t)
	client, ctx = connect(t, members[0])
	member.Await(t, func() error { return errorOf(client.MemberRemove(ctx, id)) })
	// The first start learns of the removal from the peers, the second from the data directory.
	for range 2 {
		before := strings.LastIndex(members[2].Log(), "\n")
		members[2].Restart(t)
		member.Await(t, func() error {
			if !members[2].HasEnded() {
				return errors.New("the removed member keeps running")
			}
			return nil
		})
		log := members[2].Log()[before:]
		if strings.Contains(log, belongs) || !strings.Contains(log, fatal) || !strings.Contains(log, "the member has been permanently removed from the cluster") {
			t.Error(log)
		}
	}
}

// TestLineOfFailedStart: a failed start is fatal, as in etcd. On the data of etcd or of a running member it is not, so
// that no script deletes that.
func TestLineOfFailedStart(t *testing.T) {
	t.Parallel()
	isFile := func(directory string, _ []string) { member.Must(0, os.WriteFile(directory, nil, 0o600)) }
	for _, m := range member.Group(t, member.Options{MayFail: true, Prepare: isFile}, member.Newest(t), member.Subject(t)) {
		m.AwaitLog(t, fatal, func() {})
	}
	ofEtcd := func(directory string, _ []string) {
		member.Must(0, os.MkdirAll(filepath.Join(directory, "member/snap"), 0o700))
	}
	apart, running := t.TempDir(), member.Start(t, member.Subject(t), member.Options{})
	ofEtcd(apart, nil)
	// This error precedes the look at the directories.
	early := "--audit-log=" + apart + "/missing/audit"
	for _, test := range []struct {
		cause   string
		options member.Options
	}{
		{"data of an etcd member", member.Options{Prepare: ofEtcd}},
		{"member/snap/db", member.Options{Prepare: ofEtcd, Flags: []string{"--import-etcd-data"}}},
		{"missing/audit", member.Options{Prepare: ofEtcd, Flags: []string{early}}},
		{"missing/audit", member.Options{Flags: []string{early, "--wal-dir", apart}}},
		{"locked by another process", member.Options{Flags: []string{"--data-dir", running.DataDir}}},
	} {
		test.options.MayFail = true
		m := member.Start(t, member.Subject(t), test.options)
		m.AwaitLog(t, "\nkontiki: ", func() {})
		if log := m.Log(); strings.Contains(log, fatal) || !strings.Contains(log, test.cause) {
			t.Errorf("want an error with %q that is not fatal:\n%s", test.cause, log)
		}
	}
}

// TestLineOfOtherCluster: a member of another cluster logs a mismatch. Its peers do not, nor does one that has missed a restore.
func TestLineOfOtherCluster(t *testing.T) {
	t.Parallel()
	checkKept := func(members []*member.Member) {
		for _, m := range members {
			m.AwaitLog(t, "rejected", func() {})
		}
		for _, m := range members {
			m.Kill(t)
			if strings.Contains(m.Log(), mismatch) {
				t.Error(m.Log())
			}
		}
	}
	tokenOf := func(number int) []string { return []string{"--initial-cluster-token", []string{"a", "b", "b"}[number]} }
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{MayFail: true, FlagsOf: tokenOf})
	members[0].AwaitLog(t, mismatch, func() {})
	checkKept(members[1:])

	members = member.ClusterOf(t, member.Subject(t), 3, member.Options{})
	// The snapshot of a cluster is restored into two of its members. The third may have the only copy of later writes.
	snapshot, cluster := filepath.Join(t.TempDir(), "snapshot"), "--initial-cluster="
	member.Must(exec.Command(members[0].Kind.Binary, "ctl", "--endpoints", members[0].Address, "snapshot", "save", snapshot).Output())
	for number, m := range members {
		m.Kill(t)
		cluster += fmt.Sprintf("m%d=%s,", number, m.PeerURL)
	}
	for number, m := range members {
		if number > 0 {
			member.Must(0, os.RemoveAll(m.DataDir))
			member.Must(exec.Command(m.Kind.Binary, "restore", snapshot, cluster, "--data-dir", m.DataDir,
				fmt.Sprint("--name=m", number), "--initial-advertise-peer-urls", m.PeerURL).Output())
		}
		m.Relaunch(t)
	}
	checkKept(members)
}

// TestLogLevel: between two signals each call is logged with its stages, and without its key or value.
func TestLogLevel(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--warning-unary-request-duration=1h"}})
	client, ctx := connect(t, m)
	member.Must(client.Delete(ctx, "k"))
	member.Must(0, syscall.Kill(m.Pid(), syscall.SIGUSR1))
	m.AwaitLog(t, `"executing":`, func() { member.Must(client.Put(ctx, "secret", "secret")) })
	member.Must(0, syscall.Kill(m.Pid(), syscall.SIGUSR2))
	m.AwaitLog(t, `"is_debug":false`, func() {})
	member.Must(client.Compact(ctx, member.Must(client.Delete(ctx, "k")).Header.Revision))
	m.AwaitLog(t, "finished scheduled compaction", func() {})
	if log := m.Log(); strings.Contains(log, "DeleteRange") || strings.Contains(log, "secret") {
		t.Error(log)
	}
}
