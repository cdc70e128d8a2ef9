//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"testing"

	"kontiki/tests/member"
)

// put writes keys that are their own values, as holds expects them.
func (s *site) put(h *host, keys ...string) {
	client := s.connect(h)
	for _, key := range keys {
		member.Must(client.Put(s.t.Context(), key, key))
	}
}

// waitsForItsDisk checks that a member neither starts nor writes without its data, and starts by itself with it.
func (s *site) waitsForItsDisk(h *host) {
	s.t.Helper()
	h.run("systemctl stop kontiki; mv /var/lib/kontiki/data /var/lib/unmounted; ! systemctl start kontiki")
	h.await("journalctl --unit kontiki | grep 'mount its disk'")
	_, err := s.try("--status")
	contains(s.t, fmt.Sprint(err), "no data")
	s.fails("mount the disks")
	h.run(`test -z "$(ls -A /var/lib/kontiki)"; mv /var/lib/unmounted /var/lib/kontiki/data`)
	h.await("systemctl is-active kontiki")
}

// TestRetentionWithoutHistoryID: the backup script has the rules of `kontiki backup --keep`. For a source such as etcd, the
// cluster id and the revision tell histories apart.
func TestRetentionWithoutHistoryID(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	s.more = "backup: {schedule: '2099-01-01', keep: 1}"
	s.apply()
	run(t, "cp", member.Newest(t).Binary, h.root+"/root/etcd")
	// Each source is a new cluster.
	for i, source := range []struct{ token, call string }{{"a", "put k v"}, {"a", "get k"}, {"b", "put k v"}} {
		h.run(fmt.Sprintf("systemd-run --unit source%[1]d /root/etcd --data-dir /root/%[1]d --initial-cluster-token %s", i, source.token))
		h.await("kontiki ctl " + source.call)
		contains(t, h.run(`export STATE_DIRECTORY=/root/backups; mkdir -p $STATE_DIRECTORY; set -- 127.0.0.1:2379 1
			kontiki() { env -i /usr/bin/kontiki "$@"; }
			. /etc/kontiki/backup.sh; . /etc/kontiki/backup.sh; systemctl stop 'source*'; echo $(ls | wc -l) kept`), fmt.Sprint(i+1, " kept"))
	}
}

// TestMissingDisk: a host that has served never starts empty by itself. A new history deletes no older backup.
func TestMissingDisk(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	// The first start succeeds only after the deployment has failed.
	s.more = "settings: {listen-metrics-urls: 'http://10.0.0.99:2381'}\nbackup: {schedule: '2099-01-01', keep: 1}"
	s.fails("m0 failed")
	h.run("ip address add 10.0.0.99/24 dev eth0")
	h.await("systemctl is-active kontiki")
	s.put(h, "kept")
	s.waitsForItsDisk(h)

	// Files of a deployment without the guard.
	h.run("cd /etc; rm kontiki/guard.sh kontiki/changed; sed -i /guard.sh/d systemd/system/kontiki.service.d/*; systemctl daemon-reload")
	s.apply()
	s.waitsForItsDisk(h)
	s.holds([]string{"kept"}, h)

	const backUp = "cd /var/lib/kontiki-backups; systemctl start kontiki-backup; "
	h.run("systemctl start kontiki-backup")
	unlabelled := h.run(backUp + "rm .*.history-id; ls")
	earlier := h.run(backUp + "ls | tail -1")
	s.apply("--remove", "--delete-data")
	s.apply()
	contains(t, h.run("systemctl reset-failed; "+backUp+backUp+"test $(ls | wc -l) = 3; ls"), unlabelled, earlier)
	h.await("journalctl | grep 'has 2 older backups of another or an unknown history'")
}

// TestOperationsAfterACutLink: a leader that was cut off has the longest log, but its successor and the backups have
// the acknowledged writes.
func TestOperationsAfterACutLink(t *testing.T) {
	hosts := bootHosts(t, 4)
	s := newSite(t, hosts)
	old, next := hosts[0], hosts[1]
	s.more = "settings: {election-timeout: 2000}\nbackup: {schedule: '2099-01-01', keep: 1}\n" +
		"continuous-backup: {host: m1, archive: /var/lib/kontiki/archive, settings: {segment-interval: 100ms}}"
	s.apply()
	client, ctx := s.connect(old), t.Context()
	member.Await(t, func() (err error) {
		id := member.Must(client.Status(ctx, endpoints(hosts)[0])).Header.MemberId
		for _, h := range hosts {
			if _, err = s.connect(h).MoveLeader(ctx, id); err == nil {
				break
			}
		}
		return err
	})
	old.cut(hosts[1:])
	for range 100 {
		go func() { _, _ = client.Put(ctx, "uncommitted", "") }()
	}
	successor := s.connect(next)
	member.Await(t, func() error {
		_, err := successor.Grant(ctx, 1000)
		return err
	})
	s.put(next, "kept")
	next.run("systemctl start kontiki-backup")
	next.await("kontiki restore /var/lib/kontiki/archive --to-revision 2 --data-dir /tmp/restored")
	hosts[2].lose()
	hosts[3].lose()
	s.retired = hosts[2:]
	s.fails("m1 has a newer log", "--recover", "m0")
	// No pending put may reach the new cluster.
	_ = client.Close()
	old.cut(nil)

	next.run("mv /var/lib/kontiki/data /var/lib/unmounted")
	s.fails("Z.db on m1 has revision", "--recover", "m0")
	next.run("truncate --size 100 /var/lib/kontiki-backups/*.db")
	s.fails("Z.db on m1 cannot be read", "--recover", "m0")
	next.run("rm /var/lib/kontiki-backups/*.db")
	s.fails("archive on m1 has revision", "--recover", "m0")
	next.run("mv /var/lib/unmounted /var/lib/kontiki/data; chmod 0 /var/lib/kontiki/archive")
	s.fails("archive on m1 cannot be read", "--recover", "m1")
	next.run("chmod 700 /var/lib/kontiki/archive")
	s.once("--recover", "m1")
	s.holds([]string{"kept"}, old, next)
}

// TestLateMount: the old disk does not undo a restore, unless the operator asks for that. The same holds for a manual restore.
func TestLateMount(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h, printed := s.hosts[0], s.once()
	member.Must(s.shell(printed, "kontiki backup "+h.root+"/root/saved"))
	s.put(h, "old")
	s.apply("--remove")
	h.run("mv /var/lib/kontiki /var/lib/disk")
	s.once("--restore", "m0:/root/saved")
	s.put(h, "new")

	const stop, start, mount = "systemctl stop kontiki; ", "; systemctl restart kontiki", "mount --bind /var/lib/disk /var/lib/kontiki"
	h.run(stop + mount + "; ! systemctl start kontiki")
	h.await("journalctl | grep 'has superseded data'")
	s.fails("m0 failed")
	h.run(stop + "chmod 600 /etc/kontiki/served; ! systemctl start kontiki")
	h.await("journalctl | grep 'served cannot be read'")
	// With a loop of links, even the test for the file's existence fails.
	h.run(stop + "cd /etc/kontiki; mv served /root; ln -s served served; ! systemctl start kontiki")
	h.run(stop + "rm /etc/kontiki/served; install --mode 644 /dev/null /etc/kontiki/served; ! systemctl start kontiki")
	h.run(stop + "rm /etc/kontiki/served; install --mode 644 /root/served /etc/kontiki; umount /var/lib/kontiki" + start)
	s.holds([]string{"new"}, h)
	h.run(stop + mount + "; rm /etc/kontiki/served" + start)
	s.holds([]string{"old"}, h)
	h.run(stop + "cd /var/lib/kontiki; rm -r data; kontiki restore /root/saved --data-dir data --name m0 " +
		"--initial-advertise-peer-urls https://" + h.address + ":2380; chown -R kontiki: data; ! systemctl start kontiki")
	h.await("journalctl | grep 'has unknown data'")
	h.run(stop + "rm /etc/kontiki/served" + start)
	s.holds(nil, h)
}

// returnDisk prepares a reinstalled host for a deployment, as the manual says. It fails if a member has written beneath the mount.
func (s *site) returnDisk(h *host) {
	run(s.t, "cp", s.pki("ca.crt"), h.root+"/root")
	h.run("mv -T " + unmountedDisk + " " + mountPoint + "; mkdir /etc/kontiki; cp /root/ca.crt /etc/kontiki")
}

// TestReinstalledHost: a new system with an unmounted disk gets an empty cluster only on request. The disk then cannot hide
// the writes of that cluster.
func TestReinstalledHost(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	reinstall := func() {
		h.eraseSystem()
		h.powerOn()
		awaitBoot(s.hosts)
		s.fails("mount the disks")
		h.run("test ! -e /etc/kontiki; test ! -e " + mountPoint)
	}
	s.interrupt("wait until it serves")
	s.put(h, "old")
	reinstall()
	s.returnDisk(h)
	s.apply()
	s.holds([]string{"old"}, h)

	// The directory of an older version lacks the mark, and gets it from a run without steps.
	member.Must(0, os.Remove(s.pki("founded")))
	s.apply()
	reinstall()
	contains(t, member.Must(s.try("--remove", "--delete-data")), "start an empty cluster")
	s.apply("--remove")
	s.fails("mount the disks")
	s.apply("--remove", "--delete-data")
	s.apply()
	s.put(h, "new")

	const stop, start = "systemctl stop kontiki; ", "; systemctl restart kontiki"
	const mount, unmount = "mount --bind " + unmountedDisk + " " + mountPoint, "umount " + mountPoint
	h.run(stop + mount + "; ! systemctl start kontiki")
	h.await("journalctl | grep 'has unknown data'")
	s.fails("m0 failed")
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "m0 is not healthy")
	// A corrupt identity is not other data.
	h.run(stop + unmount + `; sed -i 's/"incarnation":"/&0/' /var/lib/kontiki/data/identity` + start)
	s.holds([]string{"new"}, h)

	// While the new data of a restore cannot be recorded, the member still restarts. The record follows without a start.
	member.Must(s.shell(s.once(), "kontiki backup saved"))
	const failedRecord = "/run/systemd/system/kontiki.service.d/full.conf"
	h.run("mkdir $(dirname " + failedRecord + "); printf '[Service]\\nExecStartPre=+mkdir -p /etc/kontiki/served.new' >" + failedRecord)
	s.once("--restore", s.directory+"/saved")
	h.run("systemctl restart kontiki; rm -d /etc/kontiki/served.new " + failedRecord + "; systemctl daemon-reload")
	h.await("grep ^only /etc/kontiki/served")
	s.holds([]string{"new"}, h)
	h.run(stop + mount + "; ! systemctl start kontiki")
	h.run(stop + "rm /etc/kontiki/served" + start)
	s.holds([]string{"old"}, h)
}

// TestDeletionNeedsTheDisk: data on an unmounted disk never counts as deleted, unless the operator declares it lost.
func TestDeletionNeedsTheDisk(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	const unmount = "systemctl stop kontiki; mv " + mountPoint + " " + unmountedDisk
	s.apply()
	h.run(unmount)
	for _, remedy := range []string{"mount its disk", "touch /etc/kontiki/data-lost"} {
		s.fails(remedy, "--remove", "--delete-data")
	}
	member.Must(os.Stat(s.pki("founded")))
	h.run("mv -T " + unmountedDisk + " " + mountPoint + "; cd /etc/kontiki; mv served /root; ln -s served served")
	s.fails("cannot read /etc/kontiki/served", "--remove", "--delete-data")
	// Without a list, older data beneath the mount point must not pass for the disk.
	const mountUnit = "/run/systemd/system/var-lib-kontiki.mount"
	h.run("rm /etc/kontiki/served; touch /etc/kontiki/served; cp -a " + mountPoint + " " + unmountedDisk)
	s.fails("cannot read /etc/kontiki/served", "--remove", "--delete-data")
	h.run(`rm /etc/kontiki/served; printf '[Mount]\nWhat=late\nWhere=/var/lib/kontiki\n' >` + mountUnit + "; systemctl daemon-reload")
	s.fails("mount its disk", "--remove", "--delete-data")
	h.run("rm -r " + mountUnit + " " + unmountedDisk + "; systemctl daemon-reload; mv /root/served /etc/kontiki")
	s.apply("--remove", "--delete-data")
	h.run(`test -z "$(ls -A ` + mountPoint + `)"`)

	s.apply()
	h.run(unmount + "; touch /etc/kontiki/data-lost")
	s.apply("--remove", "--delete-data")
	h.run("test ! -e /etc/kontiki")
}

// TestDiskThatFailsAtBoot: the member starts as soon as its data disk is mounted. It stops before its log disk is unmounted.
func TestDiskThatFailsAtBoot(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	h.hasLogDisk = true
	s.apply()
	s.put(h, "kept")
	contains(t, h.run("systemctl show --property After kontiki"), `x20disk.mount`)
	// The mount fails, because it has an unknown type.
	h.run("systemctl stop kontiki; mv " + mountPoint + " " + unmountedDisk + "; mkdir " + mountPoint + `
		printf '[Mount]\nWhat=late\nWhere=/var/lib/kontiki\nType=late\n' >/etc/systemd/system/var-lib-kontiki.mount`)
	h.powerOff()
	h.powerOn()
	awaitBoot(s.hosts)
	h.await("systemctl is-failed var-lib-kontiki.mount; systemctl is-active kontiki | grep -x inactive")
	h.run("mount --bind " + unmountedDisk + " " + mountPoint)
	h.await("systemctl is-active kontiki")
	s.holds([]string{"kept"}, h)
	// As in rescue mode, where no mount starts the member.
	h.run("systemctl stop multi-user.target kontiki; systemctl stop var-lib-kontiki.mount; mount --bind " + unmountedDisk + " " + mountPoint)
	h.await("systemctl is-active var-lib-kontiki.mount; systemctl list-jobs | grep 'No jobs'")
	h.run("! systemctl is-active kontiki")
}

// TestFilesOfARunningMember: the status fails and no restart begins while a member runs without its files.
func TestFilesOfARunningMember(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	s.apply()
	s.put(h, "kept")
	pid := h.pid()
	// After a rename, a member exits if it has yet to create its next segment.
	h.await("[ $(find " + mountPoint + "/data -name '*.wal' | wc -l) -ge 2 ]")
	h.run("mv " + mountPoint + "/data " + mountPoint + "/moved")
	s.awaitStatus("Rename the directory back", true)
	s.fails("m0 runs but cannot start again", "--restart")
	h.run("mv " + mountPoint + "/moved " + mountPoint + "/data")
	s.awaitStatus(" healthy", false)

	// The mount is in the namespace of the host, and the member may not see it.
	h.run("mount -t tmpfs tmpfs " + mountPoint)
	s.awaitStatus("Mount its disk", true)
	h.run("umount " + mountPoint)
	s.awaitStatus(" healthy", false)

	h.run("rm -r " + mountPoint + "/data")
	s.awaitStatus("was deleted", true)
	s.fails("last copy", "--restart")
	s.fails("last copy")
	if h.pid() != pid {
		t.Fatal("the member was restarted")
	}
	s.holds([]string{"kept"}, h)
}
