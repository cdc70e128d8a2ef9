package ctl

import (
	"slices"
	"testing"

	"kontiki/tests/member"
)

// TestImportOfRestoredEtcd: up to 3.5.25, a restore keeps the records of the old members. They do not count, and a member
// that was added since does. Later versions remove them, so the test puts the old database back.
func TestImportOfRestoredEtcd(t *testing.T) {
	own, older := subject(t), member.Older(t)
	addLearner := func(m *member.Member) {
		ctl(t, "", "--endpoints", m.Address, "member", "add", "l", "--learner", "--peer-urls=http://127.0.0.1:1")
	}
	source := member.Start(t, older, member.Options{})
	ctl(t, "", "--endpoints", source.Address, "put", "k", "saved")
	file := save(t, source)
	addLearner(source)
	source.Stop(t)
	etcd := member.Start(t, older, member.Options{Prepare: func(directory string, cluster []string) {
		restore := slices.Concat([]string{"snapshot", "restore", file, "--data-dir", directory}, cluster)
		execute(t, "", member.Etcdctls(t)[1], restore...)
	}})
	// The log has to pass the index of the old database.
	client, ctx := connect(t, etcd)
	for range 10 {
		member.Must(client.Put(ctx, "later", "kept"))
	}
	etcd.Stop(t)
	directory := copyOf(t, etcd.DataDir)
	execute(t, "", "cp", source.DataDir+database, directory+database)
	contains(t, ctl(t, "", "--endpoints", startOn(t, own, directory, importFlag).Address, "get", "", "--prefix"), "saved", "kept")

	etcd.Restart(t)
	addLearner(etcd)
	etcd.Stop(t)
	refused(t, "has 2 members", etcd.DataDir, importFlag)
}

// TestImportOfEntriesWithoutEffect: even after a clean stop, the database of etcd 3.4 does not count its last entries if they
// wrote no key. An older copy of the database gives the same picture.
func TestImportOfEntriesWithoutEffect(t *testing.T) {
	forEachEtcd(t, func(t *testing.T, etcd *member.Member) {
		enableAuth(t, etcd)
		etcd.Stop(t)
		old := copyOf(t, etcd.DataDir+database)
		etcd.Restart(t)
		member.Must(login(t, etcd).AuthEnable(t.Context()))
		ctl(t, "already exists", "--endpoints", etcd.Address, asRoot, "role", "add", "app")
		ctl(t, "permission denied", "--endpoints", etcd.Address, "--user=guest:guest", "put", "k", "v")
		ctl(t, "", "--endpoints", etcd.Address, "--user=guest:guest", "del", "app/none")
		etcd.Stop(t)
		directory := copyOf(t, etcd.DataDir)
		execute(t, "", "cp", old, directory+database)
		checkImport(t, etcd, directory)
	})
}
