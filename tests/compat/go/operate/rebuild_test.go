package operate

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// restorer returns a function that fills a data directory from a snapshot in which the key k has a value.
func restorer(t *testing.T, value string) func(string, []string) {
	source := member.Start(t, member.Subject(t), member.Options{})
	defer source.Stop(t)
	client, ctx := connect(t, source)
	member.Must(client.Put(ctx, "k", value))
	file := t.TempDir() + "/snapshot"
	member.Must(0, os.WriteFile(file, member.Must(io.ReadAll(member.Must(client.SnapshotWithVersion(ctx)).Snapshot)), 0o600))
	return func(directory string, cluster []string) {
		member.Must(exec.Command(source.Kind.Binary, append([]string{"restore", file, "--data-dir", directory}, cluster...)...).Output())
	}
}

// has checks the value of k in the state of one member.
func has(t *testing.T, m *member.Member, value string) {
	t.Helper()
	client, ctx := connect(t, m)
	if found := member.Must(client.Get(ctx, "k", clientv3.WithSerializable())).Kvs; len(found) != 1 || string(found[0].Value) != value {
		t.Errorf("k is %v, want %s", found, value)
	}
}

const rebuilt = "this member votes again"

// TestLostLogDirectory: a member without its log and its checkpoints is rebuilt, and both sides count the transfer.
func TestLostLogDirectory(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{Prepare: restorer(t, "v")})
	members[2].Kill(t)
	member.Must(0, os.RemoveAll(members[2].DataDir+"/shard-0"))
	members[2].Restart(t)
	members[2].AwaitLog(t, rebuilt, func() {})
	has(t, members[2], "v")
	for _, name := range []string{"etcd_network_snapshot_send_success{", "etcd_network_snapshot_receive_success{", "etcd_snap_db_fsync_duration_seconds_count"} {
		member.Await(t, func() error {
			for _, m := range members {
				for series, value := range scrape(m.URL()).values {
					if strings.HasPrefix(series, name) && value >= 1 {
						return nil
					}
				}
			}
			return fmt.Errorf("no member counts %s", name)
		})
	}
	members[2].Kill(t)
	out, _ := exec.CommandContext(t.Context(), members[2].Kind.Binary, "--data-dir", members[2].DataDir, "--wal-dir", t.TempDir()).CombinedOutput()
	if !strings.Contains(string(out), "has replaced a lost one") {
		t.Errorf("a start with another log: %s", out)
	}
}

// TestDivergence: a member whose checkpoint has other data than the majority's is rebuilt, whether it led or not.
func TestDivergence(t *testing.T) {
	t.Parallel()
	right, wrong := restorer(t, "right"), restorer(t, "wrong")
	for name, timeouts := range map[string][2]string{"follower": {"2000", "500"}, "leader": {"500", "2000"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			isFirst := true
			members := member.ClusterOf(t, member.Subject(t), 3, member.Options{
				Prepare: func(directory string, cluster []string) {
					right(directory, cluster)
					if isFirst {
						other := t.TempDir() + "/other"
						wrong(other, cluster)
						member.Must(exec.Command("cp", "-a", other+"/shard-0/checkpoints", directory+"/shard-0").Output())
						// The record would reveal the other checkpoint at the start.
						member.Must(0, os.Remove(directory+"/shard-0/held"))
					}
					isFirst = false
				},
				MayFail: true,
				FlagsOf: func(number int) []string { return []string{"--election-timeout=" + timeouts[min(number, 1)]} },
			})
			member.Await(t, func() error {
				// The way out that the message names, if the majority has fenced itself.
				if members[1].HasEnded() && members[2].HasEnded() {
					members[0].Kill(t)
					members[1].Restart(t)
					members[2].Restart(t)
					client, ctx := connect(t, members[1])
					member.Must(client.Get(ctx, "k"))
				}
				if members[0].HasEnded() {
					members[0].Restart(t)
				}
				if !strings.Contains(members[0].Log(), rebuilt) {
					return fmt.Errorf("not rebuilt")
				}
				return nil
			})
			for number, m := range members {
				has(t, m, "right")
				if kept := member.Must(filepath.Glob(m.DataDir + "/shard-0/*/set-aside/*")); (len(kept) > 0) != (number == 0) {
					t.Errorf("member %d has set aside %v", number, kept)
				}
			}
		})
	}
}
