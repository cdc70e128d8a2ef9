//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"kontiki/tests/member"
)

// TestReleasedHostFiles: this version takes over the inventory, the member's host and the client host of b8375633. Their marks
// still reveal missing and superseded data, and their backups keep their histories. The keys of the sample protect nothing.
func TestReleasedHostFiles(t *testing.T) {
	hosts, home, program := bootHosts(t, 2), t.TempDir(), member.Subject(t).Binary
	h, client := hosts[0], hosts[1]
	// The member's address is part of its data and its certificates.
	routeLoopback("127.0.0.2", h, client)
	routeLoopback("127.0.0.3", client, h)

	run(t, "tar", "--extract", "--file=../../../process/cluster/released/b8375633-deploy.tar.xz", "--strip-components=1", "--directory", home)
	versions := makeVersions(t, map[string]string{"current": program})
	run(t, "cp", versions+"/current.tar.gz", home+"/k.tar.gz")
	for name, each := range map[string]*host{"a": h, "app": client} {
		run(t, "cp", "--archive", "--link", versions, each.root+"/versions")
		run(t, "mv", home+"/"+name, each.root+"/sample")
		// The sample has neither the program nor the owners of its files.
		each.run(`cp --archive /sample/* /; install /versions/current/bin/kontiki /usr/bin
			echo u kontiki | systemd-sysusers -; chgrp kontiki /etc/kontiki*/*; systemctl daemon-reload`)
	}
	h.run("chown -R kontiki: /var/lib/kontiki*")
	inventory := home + "/inventory.yaml"
	// The timer must not fire during the test.
	write(inventory, run(t, "sed", "s/daily/'2099-01-01'/", inventory)+"\nssh-options: [-F, "+h.sshConfig+"]")

	h.run("mv /var/lib/kontiki/data /var/lib/unmounted")
	_, err := try(program, "deploy", inventory)
	contains(t, fmt.Sprint(err), "mount the disks")
	h.run("mv /var/lib/unmounted /var/lib/kontiki/data")

	run(t, program, "deploy", inventory, "--apply")
	contains(t, run(t, program, "deploy", inventory), "Nothing to do for the members", "Nothing to do for the client hosts")
	contains(t, client.run(`cd /etc/kontiki-gateway; kontiki ctl --endpoints https://127.0.0.1:30970 --cacert ca.crt \
		--cert client.pem --key client.pem --user root:rootpw --command-timeout 60s --dial-timeout 60s get k`), "k\nrestored")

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

// routeLoopback lets the test and another host reach a loopback address of the owner, over the bridge.
func routeLoopback(address string, owner, other *host) {
	for pid, device := range map[int]string{os.Getpid(): "hub", owner.systemd.Process.Pid: "eth0", other.systemd.Process.Pid: "eth0"} {
		run(owner.t, "nsenter", "--net", "--target", fmt.Sprint(pid), "sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/"+device+"/route_localnet")
	}
	run(owner.t, "ip", "route", "add", address, "via", owner.address, "table", "local")
	other.ip("route add " + address + " via " + owner.address + " table local")
}
