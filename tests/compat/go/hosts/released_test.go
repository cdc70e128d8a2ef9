//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// sample is a deployment of a released version: its inventory, a member's host and a client host. Its keys protect nothing.
type sample struct {
	home, inventory string
	member, client  *host
}

// unpackSample boots two empty hosts for the deployment of a commit.
func unpackSample(t *testing.T, commit string) sample {
	hosts, home := bootHosts(t, 2), t.TempDir()
	s := sample{home, home + "/inventory.yaml", hosts[0], hosts[1]}
	// The member's address is part of its data and its certificates.
	routeLoopback("127.0.0.2", s.member, s.client)
	routeLoopback("127.0.0.3", s.client, s.member)

	run(t, "tar", "--extract", "--file=../../../process/cluster/released/"+commit+"-deploy.tar.xz", "--strip-components=1", "--directory", home)
	versions := makeVersions(t, map[string]string{"current": member.Subject(t).Binary})
	run(t, "cp", versions+"/current.tar.gz", home+"/k.tar.gz")
	for _, each := range hosts {
		run(t, "cp", "--archive", "--link", versions, each.root+"/versions")
	}
	// The timer must not fire during the test, and no snapshot may be overdue because of the sample's age.
	write(s.inventory, run(t, "sed", "s/daily/'2099-01-01'/", s.inventory)+"\nssh-options: [-F, "+s.member.sshConfig+"]")
	return s
}

// install puts the files on the hosts, with their times. Not every sample has a client host.
func (s sample) install() {
	for name, each := range map[string]*host{"a": s.member, "app": s.client} {
		if _, err := os.Stat(s.home + "/" + name); name == "app" && err != nil {
			continue
		}
		run(each.t, "mv", s.home+"/"+name, each.root+"/sample")
		// The sample has neither the program nor the owners of its files.
		each.run(`cp --archive /sample/* /; install /versions/current/bin/kontiki /usr/bin
			echo u kontiki | systemd-sysusers -; chgrp kontiki /etc/kontiki*/*; systemctl daemon-reload`)
	}
	s.member.run("chown -R kontiki: /var/lib/kontiki*")
}

// takeOver deploys this version, and reads the sample's key through the gateway.
func (s sample) takeOver(ctlFlags string) {
	t, program := s.member.t, member.Subject(s.member.t).Binary
	run(t, program, "deploy", s.inventory, "--apply")
	contains(t, run(t, program, "deploy", s.inventory), "Nothing to do for the members", "Nothing to do for the client hosts")
	contains(t, s.client.run(`cd /etc/kontiki-gateway; kontiki ctl --cacert ca.crt --cert client.pem --key client.pem \
		--command-timeout 60s --dial-timeout 60s get k `+ctlFlags), "k\nrestored")
}

// TestReleasedHostFiles: this version takes over the inventory, the member's host and the client host of b8375633. Their marks
// still reveal missing and superseded data, and their backups keep their histories.
func TestReleasedHostFiles(t *testing.T) {
	s, program := unpackSample(t, "b8375633"), member.Subject(t).Binary
	h, inventory := s.member, s.inventory
	s.install()

	h.run("mv /var/lib/kontiki/data /var/lib/unmounted")
	_, err := try(program, "deploy", inventory)
	contains(t, fmt.Sprint(err), "mount the disks")
	h.run("mv /var/lib/unmounted /var/lib/kontiki/data")

	s.takeOver("--endpoints https://127.0.0.1:30970 --user root:rootpw")

	// The oldest snapshot is from before the restore.
	before := h.backupFiles()
	h.run("systemctl start kontiki-backup")
	if after := h.backupFiles(); len(after) != 3 || !slices.Equal(after[:2], []string{before[0], before[2]}) {
		t.Errorf("want only %s removed: %v", filepath.Base(before[1]), after)
	}

	h.run("systemctl stop kontiki; cd /var/lib/kontiki; mv data newer; mv data-until-* data; ! systemctl start kontiki")
	h.await("journalctl | grep 'has superseded data'")

	// The deployment has added the protection against unknown data and a reinstalled system.
	h.run(`systemctl stop kontiki; sed -i 's/"incarnation":"/&0/' /var/lib/kontiki/data/identity*; ! systemctl start kontiki`)
	h.await("journalctl | grep 'has unknown data'")
	h.run("systemctl stop kontiki; rm -r /etc/kontiki /var/lib/kontiki")
	_, err = try(program, "deploy", inventory, "--apply")
	contains(t, fmt.Sprint(err), "mount the disks")
}

// TestReleasedHostLayout: this version takes over a deployment of fe540ff2 with a log disk, a peer address and other ports.
// Its marks still reveal empty hosts, a missing log disk, and data and snapshots from before a restore.
func TestReleasedHostLayout(t *testing.T) {
	s, program := unpackSample(t, "fe540ff2"), member.Subject(t).Binary
	h := s.member
	_, err := try(program, "deploy", s.inventory)
	contains(t, fmt.Sprint(err), "mount the disks")

	s.install()
	run(t, "mv", s.home+"/log-disk", h.root+"/log-disk")
	h.run("mkdir /mnt/log; ! systemctl start kontiki")
	h.await("journalctl | grep 'mount the log disk'")
	h.run("systemctl stop kontiki; chown -R kontiki: /log-disk/kontiki; mount --bind /log-disk /mnt/log")

	const gateway = "--endpoints https://127.0.0.1:31170"
	s.takeOver(gateway)
	contains(t, run(t, program, "ctl", "member", "list", "--endpoints=https://127.0.0.2:31162", "--cacert", s.home+"/main.pki/ca.crt",
		"--cert", s.home+"/main.pki/root.pem", "--key", s.home+"/main.pki/root.pem", "--command-timeout=60s", "--dial-timeout=60s"),
		"https://127.0.2.2:31163")
	contains(t, run(t, program, "deploy", s.inventory, "--status"), "a: no snapshot yet")

	h.run("systemctl stop kontiki; cd /var/lib/kontiki; mv data newer; mv data-until-* data; ! systemctl start kontiki")
	h.await("journalctl | grep 'has superseded data'")
	h.run("systemctl stop kontiki; cd /var/lib/kontiki; mv data older; mv newer data")

	run(t, program, "deploy", s.inventory, "--apply", "--restore", "a:/var/lib/kontiki-backups/unconfirmed-871a89b45922e8ba.db")
	s.takeOver(gateway)
}

// TestReleasedHostSettings: this version takes over a deployment of cb80554e without a change of its settings, and its mark of
// lost data still allows a removal.
func TestReleasedHostSettings(t *testing.T) {
	s, program := unpackSample(t, "cb80554e"), member.Subject(t).Binary
	h := s.member
	s.install()
	run(t, "mv", s.home+"/log-disk", h.root+"/log-disk")
	run(t, "mv", s.home+"/data-lost", h.root+"/data-lost")
	h.run("mkdir /mnt/log; chown -R kontiki: /log-disk/kontiki; mount --bind /log-disk /mnt/log")

	if plan := run(t, program, "deploy", s.inventory); strings.Contains(plan, "WAL_WRITE") || strings.Contains(plan, "wal-write") ||
		strings.Contains(strings.ToLower(plan), "pprof") {
		t.Errorf("the plan changes a setting:\n%s", plan)
	}
	run(t, program, "deploy", s.inventory, "--apply")
	contains(t, run(t, program, "ctl", "get", "k", "--endpoints=https://127.0.0.2:2379", "--cacert", s.home+"/main.pki/ca.crt",
		"--cert", s.home+"/main.pki/root.pem", "--key", s.home+"/main.pki/root.pem", "--command-timeout=60s", "--dial-timeout=60s"),
		"k\ndirect")

	h.run("systemctl stop kontiki; mv /var/lib/kontiki /var/lib/unmounted")
	_, err := try(program, "deploy", s.inventory, "--apply", "--remove", "--delete-data")
	contains(t, fmt.Sprint(err), "data-lost")
	h.run("cp /data-lost /etc/kontiki")
	run(t, program, "deploy", s.inventory, "--apply", "--remove", "--delete-data")
}

// routeLoopback lets the test and another host reach a loopback address of the owner, over the bridge.
func routeLoopback(address string, owner, other *host) {
	for pid, device := range map[int]string{os.Getpid(): "hub", owner.systemd.Process.Pid: "eth0", other.systemd.Process.Pid: "eth0"} {
		run(owner.t, "nsenter", "--net", "--target", fmt.Sprint(pid), "sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/"+device+"/route_localnet")
	}
	run(owner.t, "ip", "route", "add", address, "via", owner.address, "table", "local")
	other.ip("route add " + address + " via " + owner.address + " table local")
}
