//go:build chart

package chart

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// Goal: 1, 3, 5, 3 and 5 members with retained volumes, a wiped volume and a restart of all pods lose no acknowledged write.
// A backup of the CronJob restores. All this has client TLS, shards and a root password, which holds from the first call on.
func scales(t *testing.T, k *kubernetes) {
	r := k.install(t, "tls.client.enabled=true", "rootPassword.secretName=root", "shardPrefixes={/b/}")
	r.setPassword(passwordStem + "one")
	r.trust()
	r.start(0)
	r.awaitLoginRequired()
	first := r.awaitMembers()
	writes := r.startLoad()
	settle := func() []string {
		t.Helper()
		r.sync()
		ids := r.awaitMembers()
		writes.verify()
		return ids
	}
	r.scale(3)
	r.pods[2].awaitLog(t, "the cluster has not added this pod yet")
	if ids := settle(); ids[0] != first[0] {
		t.Fatalf("the members are %v after %v", ids, first)
	}
	r.scale(5)
	five := settle()
	r.scale(3)
	settle()
	checkFails(t, r.apply("upgrade", "replicas=1"), "would stop the majority of 3 members")

	// Pod 0 has founded the cluster, and must not do so again.
	r.wipe(0)
	r.start(0)
	if ids := settle(); ids[0] == five[0] || !slices.Equal(ids[1:], five[1:3]) {
		t.Fatalf("the members are %v after %v", ids, five)
	}
	r.scale(5)
	again := settle()
	for ordinal := 3; ordinal < 5; ordinal++ {
		if checkSetAside(t, r, ordinal); again[ordinal] == five[ordinal] {
			t.Fatalf("the members are %v after %v", again, five)
		}
	}

	r.stop(syscall.SIGKILL, 0, 1, 2, 3, 4)
	r.start(0, 1, 2, 3, 4)
	if ids := settle(); !slices.Equal(ids, again) {
		t.Fatalf("the members are %v after %v", ids, again)
	}
	writes.stop()
	restoresBackup(t, r, writes.keys())
}

// restoresBackup runs the CronJob, and installs the release anew from its backup, which must have these keys.
// That is another cluster, whose CronJob must keep the backup.
func restoresBackup(t *testing.T, r *release, keys []string) {
	var cron struct {
		Spec struct {
			JobTemplate struct {
				Spec struct{ Template struct{ Spec podSpec } }
			}
		}
	}
	r.get("/apis/batch/v1", "cronjobs/"+setName+"-backup", &cron)
	r.names.set(r.service(), r.pods[1].address, 0)
	job, backups := cron.Spec.JobTemplate.Spec.Template.Spec, filepath.Join(r.home, "backups")
	for range 2 {
		r.startPod("backup", job, map[string]string{"backups": backups}).awaitExit(t, 0)
	}
	saved := member.Must(os.ReadDir(backups))
	if len(saved) != 1 {
		t.Fatalf("backup.keep=1 has left %v", saved)
	}

	// As in the manual: the backup becomes pod 0, and the other pods join it.
	_, err := r.helm("uninstall", "db", "--namespace", r.namespace)
	check(t, err)
	r.get("/api/v1", "persistentvolumeclaims/"+setName+"-backup", nil)
	for ordinal := range r.replicas {
		r.wipe(ordinal)
		r.names.set(r.host(ordinal), nil, 0)
	}
	url := "https://" + r.host(0) + ":2380"
	backup := job
	job.Containers = slices.Clone(job.Containers)
	restore := &job.Containers[0]
	restore.Args = []string{"restore", "/backups/" + saved[0].Name(), "--data-dir=/var/lib/kontiki/data", "--initial-advertise-peer-urls=" + url}
	restore.VolumeMounts = append(restore.VolumeMounts[:1:1], r.spec.Containers[0].VolumeMounts[0])
	job.Volumes, restore.Env = nil, nil
	r.startPod("restore", job, map[string]string{"backups": backups, "data": r.volume(0)}).awaitExit(t, 0)
	check(t, r.apply("install", append(r.values, "replicas=2")...))
	if r.tls != nil {
		r.trust()
	}
	r.start(0, 1)
	r.awaitMembers()
	r.checkKeys(keys)

	r.names.set(r.service(), r.pods[1].address, 0)
	r.startPod("backup", backup, map[string]string{"backups": backups}).awaitExit(t, 0)
	if now := member.Must(os.ReadDir(backups)); len(now) != 2 || now[0].Name() != saved[0].Name() {
		t.Fatalf("the backups are %v after %v", now, saved)
	}
}

// Goal: a running member that an operator removes joins again. A rolling update enables authentication, and a new password in
// the Secret takes effect.
func rejoinsAndUpdates(t *testing.T, k *kubernetes) {
	r := k.install(t, "replicas=3", noPassword)
	r.start(0, 1, 2)
	before := r.awaitMembers()
	writes := r.startLoad()
	member.Await(t, func() error {
		err := r.newClient().call("cluster/member/remove", map[string]string{"ID": before[2]}, nil)
		if err != nil && strings.Contains(err.Error(), "member not found") {
			return nil
		}
		return err
	})
	r.pods[2].awaitExit(t, 4)
	r.start(2)
	ids := r.awaitMembers()
	checkSetAside(t, r, 2)
	writes.verify()
	writes.stop()

	r.setPassword(passwordStem + "one")
	check(t, r.apply("upgrade", "rootPassword.secretName=root"))
	for ordinal := 2; ordinal >= 0; ordinal-- {
		r.stop(syscall.SIGTERM, ordinal)
		r.start(ordinal)
		if now := r.awaitMembers(); !slices.Equal(now, ids) {
			t.Fatalf("the members are %v after %v", now, ids)
		}
	}
	old := r.newClient()
	r.setPassword(passwordStem + "two")
	r.sync()
	r.checkKeys(writes.keys())
	member.Await(t, func() error {
		err := old.call("cluster/member/list", struct{}{}, nil)
		if err != nil && strings.Contains(err.Error(), "invalid user ID or password") {
			return nil
		}
		return fmt.Errorf("a login with the old password: %v", err)
	})
}

// checkSetAside checks that a pod has kept one intact data directory beside its present one.
func checkSetAside(t *testing.T, r *release, ordinal int) {
	t.Helper()
	kept := member.Must(filepath.Glob(r.volume(ordinal) + "/data/removed-*"))
	if len(kept) != 1 {
		t.Fatalf("pod %d has set aside %v", ordinal, kept)
	}
	run(t, member.Subject(t).Binary, "verify", "--data-dir", kept[0])
}

// Goal: empty pods never found a cluster beside a member, however it is hidden. The manual's ways back to a majority work.
func foundsNoSecondCluster(t *testing.T, k *kubernetes) {
	r := k.install(t, "replicas=3")
	r.password = r.generatedPassword()
	r.start(0, 1, 2)
	ids := r.awaitMembers()
	writes := r.startLoad()

	// A scale-down that loses the majority can be taken back.
	r.scale(1, "skipScaleDownCheck=true")
	r.sync()
	r.pods[0].awaitLog(t, "no leader")
	r.scale(3)
	r.sync()
	if now := r.awaitMembers(); !slices.Equal(now, ids) {
		t.Fatalf("the members are %v after %v", now, ids)
	}
	writes.verify()
	writes.stop()
	// Pod 2 has all writes once it has served a linearizable read.
	r.awaitMembers()

	survivor := r.pods[2]
	run(t, "ip", "link", "set", survivor.device, "down")
	r.wipe(0, 1)
	r.start(0, 1)
	foundsNothing := func() {
		t.Helper()
		// Two surveys suffice for a bootstrap. Pod 0 asks for this name twice in each.
		r.names.awaitQueries(t, r.pods[0].address, r.host(8), 8)
		for ordinal := range 2 {
			if _, err := os.Stat(r.volume(ordinal) + "/data/identity"); !os.IsNotExist(err) {
				t.Fatalf("pod %d has become a member: %v", ordinal, err)
			}
		}
	}
	r.pods[0].awaitLog(t, "pod 2 does not respond")
	foundsNothing()
	r.names.set(r.host(2), nil, 0)
	foundsNothing()
	// A cached name leads to an address that an empty pod has by now.
	r.names.set(r.host(2), r.pods[1].address, 0)
	foundsNothing()
	r.names.set(r.host(2), survivor.address, 0)
	run(t, "ip", "link", "set", survivor.device, "up")
	r.pods[0].awaitLog(t, "the cluster has not added this pod yet")
	foundsNothing()

	// The rolling update brings the flag to the other pods when they have data again.
	check(t, r.apply("upgrade", "extraArgs={--force-new-cluster}"))
	r.stop(syscall.SIGTERM, 2)
	r.start(2)
	ids = r.awaitMembers()
	for ordinal := 1; ordinal >= 0; ordinal-- {
		r.stop(syscall.SIGTERM, ordinal)
		r.start(ordinal)
		r.pods[ordinal].awaitLog(t, "--force-new-cluster is ignored, because pod")
		if now := r.awaitMembers(); !slices.Equal(now, ids) {
			t.Fatalf("the members are %v after %v", now, ids)
		}
	}
	restoresBackup(t, r, writes.keys())
}
