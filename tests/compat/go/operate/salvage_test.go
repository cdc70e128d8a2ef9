package operate

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

const (
	// Half of the keys are in the checkpoint, and half in the log behind it.
	salvageKeys = 1000
	blockBytes  = 64 << 10
)

func salvageValue(number int) string { return strings.Repeat(fmt.Sprintf("%04d", number), 250) }

// outgrown returns a stopped member whose log does not reach back before its checkpoint, with a lease, users, and a key in a further shard.
func outgrown(t *testing.T) (*member.Member, clientv3.LeaseID) {
	m := member.Start(t, member.Subject(t), sharded)
	client, ctx := connect(t, m)
	putKeys := func(from, to int) {
		for number := from; number < to; number++ {
			member.Must(client.Put(ctx, fmt.Sprintf("k/%04d", number), salvageValue(number)))
		}
	}
	member.Must(client.UserAdd(ctx, "root", "secret"))
	member.Must(client.UserGrantRole(ctx, "root", "root"))
	for range 70 {
		member.Must(client.Put(ctx, "large", member.RandomValue(1<<20)))
	}
	lease := member.Must(client.Grant(ctx, 600)).ID
	member.Must(client.Put(ctx, "large", "", clientv3.WithLease(lease)))
	member.Must(client.Compact(ctx, member.Must(client.Put(ctx, "gone", "")).Header.Revision))
	putKeys(0, salvageKeys/2)
	m.Checkpoint(t)
	putKeys(salvageKeys/2, salvageKeys)
	member.Must(client.Delete(ctx, "gone"))
	member.Must(client.Put(ctx, "a/k", "v", clientv3.WithLease(lease)))
	member.Must(client.AuthEnable(ctx))
	member.Await(t, func() error {
		if _, err := os.Stat(m.DataDir + "/shard-0/wal/0000000000000001.wal"); !os.IsNotExist(err) {
			return fmt.Errorf("the first segment is not recycled: %v", err)
		}
		return nil
	})
	m.Stop(t)
	return m, lease
}

// TestSalvage: damage that stops a lone member costs only the keys that it touches.
func TestSalvage(t *testing.T) {
	t.Parallel()
	old, lease := outgrown(t)
	checkpoint := member.Must(filepath.Glob(old.DataDir + "/shard-0/checkpoints/checkpoint-*"))[0]
	segment := old.DataDir + "/shard-0/wal/0000000000000002.wal"
	for _, test := range []struct {
		name, file, said string
		damage           func([]byte)
		lostMin, lostMax int
	}{
		{"flipped bit", checkpoint, "none is known to be lost", func(file []byte) { file[3*blockBytes+77] ^= 4 }, 0, 0},
		{"lost block", checkpoint, "blocks of 64 KiB: 1", func(file []byte) { clear(file[3*blockBytes:][:4096]) }, 60, 64},
		{"first block", checkpoint, "root has the new password in", func(file []byte) { clear(file[:4096]) }, 55, 64},
		{"commit", segment, "of the log", func(file []byte) { file[bytes.Index(file, []byte(salvageValue(777)))] ^= 1 }, 1, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			intact := member.Must(os.ReadFile(test.file))
			damaged := bytes.Clone(intact)
			test.damage(damaged)
			member.Must(0, os.WriteFile(test.file, damaged, 0o600))
			defer func() { member.Must(0, os.WriteFile(test.file, intact, 0o600)) }()
			if out, err := output(t, old.Kind.Binary, "verify", "--data-dir", old.DataDir); err == nil || !strings.Contains(out, "--salvage") {
				t.Errorf("verify: %v: %s", err, out)
			}
			m := member.ClusterOf(t, old.Kind, 1, member.Options{Flags: sharded.Flags, Prepare: func(directory string, cluster []string) {
				prints(t, test.said, old.Kind.Binary, append([]string{"recover", "--salvage", directory, "--data-dir", old.DataDir}, cluster...)...)
			}})[0]
			if !bytes.Equal(member.Must(os.ReadFile(test.file)), damaged) {
				t.Error("the damaged file has changed")
			}
			client, ctx := connect(t, m)
			failsWith(t, rpctypes.ErrUserEmpty.Error(), errorOf(client.Get(ctx, "gone")))
			hasUsers, password := test.name != "first block", "secret"
			if !hasUsers {
				password = strings.TrimSpace(string(member.Must(os.ReadFile(m.DataDir + "/root-password"))))
			}
			client = member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Username: "root", Password: password}))
			defer client.Close()
			if hasUsers {
				if keys := member.Must(client.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())); keys.GrantedTTL != 600 || len(keys.Keys) != 2 {
					t.Errorf("lease: %v", keys)
				}
			}
			found := member.Must(client.Get(ctx, "k/", clientv3.WithPrefix()))
			if lost := salvageKeys - len(found.Kvs); lost < test.lostMin || lost > test.lostMax {
				t.Errorf("%d keys are lost", lost)
			}
			for _, kv := range found.Kvs {
				if string(kv.Value) != strings.Repeat(string(kv.Key[2:]), 250) {
					t.Errorf("%s has another value", kv.Key)
				}
			}
			if member.Must(client.Get(ctx, "gone")).Count != 0 || member.Must(client.Get(ctx, "a/k")).Count != 1 {
				t.Error("the end of the log or the further shard is lost")
			}
			last := found.Kvs[len(found.Kvs)-1].ModRevision
			failsWith(t, "compacted", errorOf(client.Get(ctx, "gone", clientv3.WithRev(last))))
			member.Must(client.Put(ctx, "new", ""))
			prints(t, m.Address, m.Kind.Binary, "ctl", "endpoint", "hashkv", "--endpoints", m.Address, "--user=root:"+password)
		})
	}
}

// TestSalvageWithoutParts: a salvage names the loss of whole files and of the end of the log, and locks no operator out.
func TestSalvageWithoutParts(t *testing.T) {
	t.Parallel()
	old, _ := outgrown(t)
	checkpoint := member.Must(filepath.Glob(old.DataDir + "/shard-0/checkpoints/checkpoint-*"))[0]
	salvage := func(said ...string) {
		t.Helper()
		out, err := output(t, old.Kind.Binary, "recover", "--salvage="+t.TempDir(), "--data-dir", old.DataDir)
		for _, part := range said {
			if err != nil || !strings.Contains(out, part) {
				t.Errorf("%v: no %q in %s", err, part, out)
			}
		}
	}
	aside := t.TempDir() + "/checkpoint"
	member.Must(0, os.Rename(checkpoint, aside))
	salvage("entries 1 to", "root has the new password in", "authentication is on", "keys        1001; any keys, leases")
	member.Must(0, os.Rename(aside, checkpoint))
	segment := old.DataDir + "/shard-0/wal/0000000000000002.wal"
	end := bytes.Index(member.Must(os.ReadFile(segment)), []byte(salvageValue(777)))
	member.Must(0, os.Truncate(segment, int64(end)))
	salvage("LOST        a part of the log", "authentication is on", "keys        779;")
	member.Must(0, os.RemoveAll(old.DataDir+"/shard-0/wal"))
	salvage("is missing, or belongs", "authentication is on", "keys        502;")
}
