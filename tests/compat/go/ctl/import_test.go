package ctl

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const (
	importFlag = "--import-etcd-data"
	asRoot     = "--user=root:secret"
	database   = "/member/snap/db"
)

// forEachEtcd runs a test with each etcd. Its ids differ from those that the flags of a member give.
func forEachEtcd(t *testing.T, test func(t *testing.T, etcd *member.Member)) {
	subject(t)
	for _, kind := range []member.Kind{member.Older(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			test(t, member.Start(t, kind, member.Options{Flags: []string{"--initial-cluster-token=old"}}))
		})
	}
}

// withLateDatabase starts an etcd again, so that it commits its database only when it must.
func withLateDatabase(t *testing.T, etcd *member.Member) *member.Member {
	etcd.Stop(t)
	return startOn(t, etcd.Kind, etcd.DataDir, "--backend-batch-interval=1h")
}

func copyOf(t *testing.T, path string) string {
	copied := filepath.Join(t.TempDir(), "copy")
	execute(t, "", "cp", "-rH", "--sparse=always", path, copied)
	return copied
}

// startOn starts a member on a directory.
func startOn(t *testing.T, kind member.Kind, directory string, flags ...string) *member.Member {
	return member.Start(t, kind, member.Options{Flags: flags, Prepare: func(link string, _ []string) {
		member.Must(0, os.Symlink(directory, link))
	}})
}

// refused starts Kontiki on a directory, which must exit with a text, and leave etcd's files unchanged.
func refused(t *testing.T, text, directory string, flags ...string) {
	t.Helper()
	before := etcdFiles(t, directory)
	execute(t, text, "timeout", commandLine(t, directory, flags...)...)
	if etcdFiles(t, directory) != before {
		t.Error("etcd's files have changed")
	}
}

// commandLine returns the arguments of `timeout` for a member that is expected to exit.
func commandLine(t *testing.T, directory string, flags ...string) []string {
	return append([]string{"60", member.Subject(t).Binary, "--data-dir", directory, "--listen-client-urls=http://127.0.0.1:0",
		"--listen-peer-urls=http://127.0.0.1:0", "--advertise-client-urls", member.FixedClientURL}, flags...)
}

func etcdFiles(t *testing.T, directory string) string {
	return execute(t, "", "find", directory+"/member", "-printf", "%p %s %T@ %C@\n")
}

func enableAuth(t *testing.T, m *member.Member) {
	for _, line := range []string{"user add root:secret", "user add guest:guest", "role add app",
		"role grant-permission app readwrite app/ --prefix", "user grant-role guest app", "auth enable"} {
		ctl(t, "", append(strings.Fields(line), "--endpoints", m.Address)...)
	}
}

func login(t *testing.T, m *member.Member) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{
		Endpoints: []string{m.URL()}, Username: "root", Password: "secret", Logger: zap.NewNop()}))
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// checkImport imports a copy of the directory of an etcd that has ended, with authentication on. It compares the result
// with what etcd itself recovers, and returns the new member with authentication off.
func checkImport(t *testing.T, etcd *member.Member, directory string) *member.Member {
	t.Helper()
	before := etcdFiles(t, directory)
	own := startOn(t, member.Subject(t), directory, importFlag)
	etcd.Restart(t)
	var ids [2]string
	for i, m := range []*member.Member{etcd, own} {
		ctl(t, "permission denied", "--endpoints", m.Address, "--user=guest:guest", "get", "k")
		ctl(t, "", "--endpoints", m.Address, "--user=guest:guest", "get", "app/k")
		ctl(t, "", "--endpoints", m.Address, asRoot, "auth", "disable")
		client, ctx := connect(t, m)
		header := member.Must(client.Get(ctx, "k")).Header
		ids[i] = fmt.Sprint(header.ClusterId, header.MemberId, header.RaftTerm)
	}
	if ids[0] != ids[1] {
		t.Errorf("cluster, member and term are %s in etcd, and %s after the import", ids[0], ids[1])
	}
	compareContents(t, read(t, etcd), read(t, own))
	if etcdFiles(t, directory) != before {
		t.Error("etcd's files have changed")
	}
	return own
}

// randomWrite sends a request of any kind that etcd logs. Many of them fail when they are applied. Reads
// name a revision below readsBelow.
func randomWrite(ctx context.Context, client *clientv3.Client, random *rand.Rand, leases []clientv3.LeaseID, readsBelow int64) {
	key := func() string { return fmt.Sprint("k", random.IntN(20)) }
	lease := func() clientv3.LeaseID { return leases[random.IntN(len(leases))] }
	var operation func() clientv3.Op
	operation = func() clientv3.Op {
		switch random.IntN(12) {
		case 0:
			return clientv3.OpDelete(key(), clientv3.WithPrefix())
		case 1:
			return clientv3.OpPut(key(), "", clientv3.WithIgnoreValue())
		case 2:
			return clientv3.OpPut(key(), key(), clientv3.WithIgnoreLease())
		case 3, 4:
			return clientv3.OpPut(key(), key(), clientv3.WithLease(lease()))
		case 5:
			return clientv3.OpGet(key(), clientv3.WithRev(random.Int64N(readsBelow)))
		case 6, 7, 8:
			return clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version(key()), ">", 1)},
				[]clientv3.Op{operation(), operation()}, []clientv3.Op{operation()})
		}
		return clientv3.OpPut(key(), key())
	}
	switch random.IntN(40) {
	case 0:
		_, _ = client.Revoke(ctx, lease())
	case 1:
		if granted, err := client.Grant(ctx, 3600); err == nil {
			leases[random.IntN(len(leases))] = granted.ID
		}
	case 2:
		_, _ = client.Compact(ctx, random.Int64N(100))
	case 3:
		_, _ = client.AlarmList(ctx)
	default:
		_, _ = client.Do(ctx, operation())
	}
}

// TestImportOfStoppedEtcd: history, leases, users and ids are kept. The flag may stay or go at later starts.
func TestImportOfStoppedEtcd(t *testing.T) {
	forEachEtcd(t, func(t *testing.T, etcd *member.Member) {
		fill(t, etcd)
		enableAuth(t, etcd)
		etcd.Stop(t)
		directory := copyOf(t, etcd.DataDir)
		refused(t, importFlag, directory)
		own := checkImport(t, etcd, directory)
		ctl(t, "", "--endpoints", own.Address, "put", "later", "kept")
		own.Kill(t)
		own.Restart(t)
		contains(t, ctl(t, "", "--endpoints", own.Address, "get", "later"), "kept")
		own.Stop(t)
		moved := copyOf(t, directory)
		execute(t, "", own.Kind.Binary, "verify", "--data-dir", moved)
		contains(t, ctl(t, "", "--endpoints", startOn(t, own.Kind, moved).Address, "get", "later"), "kept")
	})
}

// TestImportOfWAL: with an old database, hundreds of requests of all kinds are only in two files of the WAL.
func TestImportOfWAL(t *testing.T) {
	forEachEtcd(t, func(t *testing.T, etcd *member.Member) {
		enableAuth(t, etcd)
		etcd.Stop(t)
		old := copyOf(t, etcd.DataDir+database)
		etcd.Restart(t)
		client, random := login(t, etcd), rand.New(rand.NewPCG(1, 2))
		leases := []clientv3.LeaseID{1, 2, 3}
		for i := range 800 {
			randomWrite(t.Context(), client, random, leases, 300)
			if i < 46 {
				// It fails, and only fills the WAL.
				_, _ = client.Put(t.Context(), "large", strings.Repeat("x", 1_500_000), clientv3.WithLease(1))
			}
		}
		etcd.Stop(t)
		directory := copyOf(t, etcd.DataDir)
		execute(t, "", "cp", old, directory+database)
		files := member.Must(filepath.Glob(directory + "/member/wal/*.wal"))
		if len(files) != 2 {
			t.Fatalf("the WAL has the files %v", files)
		}
		member.Must(0, os.Rename(files[0], files[0]+".away"))
		refused(t, "the WAL lacks entry", directory, importFlag)
		member.Must(0, os.Rename(files[0]+".away", files[0]))
		checkImport(t, etcd, directory)
	})
}

// TestImportOfKilledEtcd: an etcd that is killed under load has no acknowledged write that the import lacks.
func TestImportOfKilledEtcd(t *testing.T) {
	forEachEtcd(t, func(t *testing.T, etcd *member.Member) {
		etcd = withLateDatabase(t, etcd)
		enableAuth(t, etcd)
		client := login(t, etcd)
		ctx, cancel := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		var acknowledged, revision atomic.Int64
		var isCalm atomic.Bool
		for seed := range uint64(4) {
			writers.Go(func() {
				random, leases := rand.New(rand.NewPCG(seed, 0)), []clientv3.LeaseID{1}
				for !isCalm.Load() {
					// After a kill, etcd 3.5 itself applies a transaction that had failed for its read. So no read fails here.
					randomWrite(ctx, client, random, leases, 1)
				}
			})
		}
		writers.Go(func() {
			for next := int64(1); ; next++ {
				response, err := client.Put(ctx, fmt.Sprint("count/", next), "kept")
				if err != nil {
					return
				}
				revision.Store(response.Header.Revision)
				acknowledged.Store(next)
			}
		})
		awaitPuts := func(count int64) {
			member.Await(t, func() error {
				if acknowledged.Load() < count {
					return fmt.Errorf("fewer than %d puts", count)
				}
				return nil
			})
		}
		awaitPuts(100)
		// etcd commits its database after a revocation or a compaction, so the last puts come without them.
		isCalm.Store(true)
		awaitPuts(acknowledged.Load() + 20)
		etcd.Kill(t)
		cancel()
		writers.Wait()
		own := checkImport(t, etcd, copyOf(t, etcd.DataDir))
		contains(t, ctl(t, "", "--endpoints", own.Address, "get", fmt.Sprint("count/", acknowledged.Load()), "-w=json"),
			fmt.Sprintf(`"mod_revision":%d,`, revision.Load()))
		if !regexp.MustCompile(`"entries_from_wal":"?[1-9]`).MatchString(own.Log()) {
			t.Error("no entry was only in the WAL")
		}
	})
}

// TestImportNeedsCleanStop: an entry that only etcd can apply is refused, and the remedy works.
func TestImportNeedsCleanStop(t *testing.T) {
	forEachEtcd(t, func(t *testing.T, etcd *member.Member) {
		etcd = withLateDatabase(t, etcd)
		enableAuth(t, etcd)
		ctl(t, "", "--endpoints", etcd.Address, "--user=guest:guest", "put", "app/k", "v")
		etcd.Kill(t)
		refused(t, "Start etcd once", etcd.DataDir, importFlag)
		etcd.Restart(t)
		etcd.Stop(t)
		checkImport(t, etcd, copyOf(t, etcd.DataDir))
	})
}

// TestImportAndBack: etcd starts again on its files. Then neither state is served until the operator has chosen one.
func TestImportAndBack(t *testing.T) {
	forEachEtcd(t, func(t *testing.T, etcd *member.Member) {
		kind := member.Subject(t)
		value := func(m *member.Member) string { return ctl(t, "", "--endpoints", m.Address, "get", "k") }
		ctl(t, "", "--endpoints", etcd.Address, "put", "k", "first")
		execute(t, "etcd is running", "timeout", commandLine(t, etcd.DataDir, importFlag)...)
		etcd.Stop(t)
		own := startOn(t, kind, etcd.DataDir, importFlag)
		ctl(t, "", "--endpoints", own.Address, "put", "k", "of Kontiki")
		own.Stop(t)

		etcd.Restart(t)
		contains(t, value(etcd), "first")
		ctl(t, "", "--endpoints", etcd.Address, "put", "k", "of etcd")
		etcd.Kill(t)
		refused(t, "may have writes that the other lacks", etcd.DataDir, importFlag)
		refused(t, "may have writes that the other lacks", etcd.DataDir)
		execute(t, "may have writes", kind.Binary, "backup", t.TempDir()+"/backup", "--data-dir", etcd.DataDir)

		onlyEtcd := t.TempDir()
		member.Must(0, os.Rename(etcd.DataDir+"/member", onlyEtcd+"/member"))
		contains(t, value(startOn(t, kind, etcd.DataDir, importFlag)), "of Kontiki")
		contains(t, value(startOn(t, kind, onlyEtcd, importFlag)), "of etcd")
	})
}

// TestImportRefusals: a cluster, corrupt files and flags that do not fit are refused with their cause.
func TestImportRefusals(t *testing.T) {
	subject(t)
	cluster := member.Cluster(t, member.Newest(t), 2)
	cluster[0].Kill(t)
	refused(t, "kontiki restore` for each member", cluster[0].DataDir, importFlag)
	cluster[1].Kill(t)

	etcd := withLateDatabase(t, member.Start(t, member.Newest(t), member.Options{}))
	ctl(t, "", "--endpoints", etcd.Address, "put", "k", "precious")
	etcd.Kill(t)
	refused(t, "--shard-prefixes cannot", etcd.DataDir, importFlag, "--shard-prefixes=a/")
	refused(t, "among etcd's files", etcd.DataDir, importFlag, "--wal-dir", etcd.DataDir+"/member/wal")
	for text, script := range map[string]string{
		"checksum mismatch":     "sed -i s/precious/previous/ member/wal/*.wal",
		"the file is empty":     "truncate -s 0 member/wal/*.wal",
		"etcd's WAL is missing": "rm -r member/wal",
		"the file is truncated": "truncate -s 9000 member/snap/db",
		"No such file":          "rm member/snap/db",
	} {
		directory := copyOf(t, etcd.DataDir)
		execute(t, "", "env", "-C", directory, "sh", "-c", script)
		refused(t, text, directory, importFlag)
	}
}

// TestInterruptedImport: an import that dies while it writes is never served, and is repeated. The WAL is on another disk.
func TestInterruptedImport(t *testing.T) {
	own, wal := subject(t), "--wal-dir="+t.TempDir()+"/wal"
	etcd := member.Start(t, member.Newest(t), member.Options{Flags: []string{wal}})
	fill(t, etcd)
	before := read(t, etcd)
	etcd.Stop(t)
	execute(t, "importing etcd's data", "prlimit",
		append([]string{"--fsize=100000", "--core=0", "timeout"}, commandLine(t, etcd.DataDir, importFlag, wal)...)...)
	refused(t, "was interrupted", etcd.DataDir, wal)

	// This attempt writes all files. Its member does not start, and the last step is undone.
	refused(t, "missing.crt", etcd.DataDir, importFlag, wal,
		"--listen-client-urls=https://127.0.0.1:0", "--cert-file=missing.crt", "--key-file=missing.key")
	member.Must(os.Stat(etcd.DataDir + "/identity"))
	member.Must(0, os.WriteFile(etcd.DataDir+"/imported-from-etcd", []byte("unfinished\n"), 0o600))
	etcd.Restart(t)
	compareContents(t, before, read(t, etcd))
	ctl(t, "", "--endpoints", etcd.Address, "put", "meanwhile", "v")
	before = read(t, etcd)
	etcd.Stop(t)
	compareContents(t, before, read(t, startOn(t, own, etcd.DataDir, importFlag, wal)))
}
