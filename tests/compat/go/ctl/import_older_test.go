package ctl

import (
	"errors"
	"net/http"
	"slices"
	"strings"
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

// TestImportWithV2: v2 keys are refused if the member is to serve them, whether they are in the WAL or in a Raft snapshot. A
// tree that is empty, also after deletions and expiries, is no obstacle.
func TestImportWithV2(t *testing.T) {
	own, v2 := subject(t), "--enable-v2"
	for _, count := range []string{"100000", "1"} {
		t.Run("snapshot-count="+count, func(t *testing.T) {
			etcd := member.Start(t, member.Older(t), member.Options{Flags: []string{v2, "--snapshot-count=" + count}})
			send := func(lines ...string) {
				for _, line := range lines {
					method, path, _ := strings.Cut(line, " ")
					request := member.Must(http.NewRequest(method, etcd.URL()+"/v2/keys"+path, nil))
					member.Must(0, member.Must(http.DefaultClient.Do(request)).Body.Close())
				}
				for range 3 {
					ctl(t, "", "--endpoints", etcd.Address, "put", "k", "of etcd")
				}
				etcd.Stop(t)
			}
			imports := func(flags ...string) {
				m := startOn(t, own, copyOf(t, etcd.DataDir), flags...)
				contains(t, ctl(t, "", "--endpoints", m.Address, "get", "k"), "of etcd")
				m.Stop(t)
			}
			send()
			imports(importFlag, v2)
			etcd.Restart(t)
			// The deletions fail.
			send("PUT /service/leader?value=a", "DELETE /service", "PUT /token?value=a", "DELETE /token?prevValue=b")
			refused(t, `such as "/service"`, etcd.DataDir, importFlag, v2)
			imports(importFlag)
			etcd.Restart(t)
			send("DELETE /service?recursive=true")
			refused(t, `such as "/token"`, etcd.DataDir, importFlag, v2)
			etcd.Restart(t)
			member.Must(0, member.Must(http.DefaultClient.Do(member.Must(http.NewRequest("PUT", etcd.URL()+"/v2/keys/lock?ttl=1", nil)))).Body.Close())
			member.Await(t, func() error {
				response := member.Must(http.Get(etcd.URL() + "/v2/keys/lock"))
				defer response.Body.Close()
				if response.StatusCode != http.StatusNotFound {
					return errors.New("the key has not expired")
				}
				return nil
			})
			send("DELETE /token")
			imports(importFlag, v2)
		})
	}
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
