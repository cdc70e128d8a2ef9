//go:build hosts

package hosts

import (
	"cmp"
	"fmt"
	"testing"

	"kontiki/tests/member"
)

// logDisk is a mount point on each host. A deployment puts its logs into logs.
const logDisk, logs = "/mnt/log disk", logDisk + "/kontiki"

// layout has a host's optional keys in the inventory.
type layout struct {
	hasLogDisk, hasPeerNetwork bool
	// clientPort is 0 for the default ports. The peer port is the next one.
	clientPort int
}

// peerAddress is in a network that the operator's machine does not reach.
func (h *host) peerAddress() string { return fmt.Sprint("10.0.2.", h.number) }

func (h *host) clientURL() string {
	return fmt.Sprintf("https://%s:%d", h.address, cmp.Or(h.clientPort, 2379))
}

func (h *host) layoutKeys() (keys string) {
	if h.hasLogDisk {
		keys += ", log-disk: " + logDisk
	}
	if h.hasPeerNetwork {
		keys += ", peer-address: " + h.peerAddress()
	}
	if h.rack != "" {
		keys += ", rack: " + h.rack
	}
	if h.clientPort != 0 {
		keys += fmt.Sprintf(", client-port: %d, peer-port: %d", h.clientPort, h.clientPort+1)
	}
	return keys + h.moreKeys
}

// TestLayout: hosts with a log disk, a peer network and other ports are checked, guarded, recovered and removed.
func TestLayout(t *testing.T) {
	s := newSite(t, bootHosts(t, 2))
	h, other, full := s.hosts[0], s.hosts[1], layout{true, true, 3000}
	h.layout, other.layout = full, full
	s.more = "backup: {schedule: '2099-01-01', keep: 1}"
	const disk = " '" + logDisk + "'"
	h.run("umount" + disk + "; systemd-run --unit squatter systemd-socket-activate --listen 0.0.0.0:3001 true")
	h.await("ss -ltn | grep :3001")
	h.ip("address delete " + h.peerAddress() + "/24 dev eth0")
	s.fails("does not have the address")
	h.ip("address add " + h.peerAddress() + "/24 dev eth0")
	s.fails("another program listens on 10.0.2.1:3001")
	h.run("systemctl stop squatter")
	s.fails("is not a mount point")
	h.run("mount --bind" + disk + disk)
	s.apply()
	s.put(h, "kept")
	contains(t, h.run("test ! -e /var/lib/kontiki/data/shard-0/wal; ls '"+logs+"'/*/shard-0/wal; ss -ltn"), "10.0.2.1:3001")

	for changed, reason := range map[layout]string{{false, true, 3000}: "log-disk cannot change",
		{true, false, 3000}: "cannot move from https://10.0.2.1:3001", {true, true, 0}: "cannot move from https://10.0.0.1:3000"} {
		h.layout, other.layout = changed, changed
		_, err := s.try()
		contains(t, fmt.Sprint(err), reason)
	}
	h.layout, other.layout = full, full

	good := h.run("systemctl start kontiki-backup; ls /var/lib/kontiki-backups")
	other.run("systemctl stop kontiki; rm -r '" + logs + "'; ! systemctl start kontiki")
	other.await("journalctl | grep 'mount the log disk'")
	// Without a majority, a backup fails. It keeps its snapshot, and the good one too.
	contains(t, h.run("cd /var/lib/kontiki-backups; STATE_DIRECTORY=$PWD sh /etc/kontiki/backup.sh "+h.clientURL()+
		" 1 retry 2>&1 || ls; kontiki ctl snapshot status unconfirmed-*.db; rm *.db"), "no leader has confirmed", good)
	h.run("systemctl stop kontiki")
	other.hasLogDisk = false
	s.fails("the log disk is missing on m1", "--recover", "m0")
	contains(t, s.once("--recover", "m0", "--rejoin", "m1"), "no data")
	s.holds([]string{"kept"}, s.hosts...)

	// A deletion needs the log disk, and spares the log of a directory that the operator keeps.
	s.apply("--remove")
	h.run("mv /var/lib/kontiki/data-until-* /root/kept; mv '" + logs + "' /root/logs; umount" + disk)
	s.fails("cannot delete the log", "--remove", "--delete-data")
	h.run("mount --bind" + disk + disk + "; mv /root/logs '" + logs + "'")
	s.apply("--remove", "--delete-data")
	h.run(`test -e /root/kept/log/shard-0/wal/owner; rm -r "$(readlink /root/kept/log)"`)
	if left := h.run("find /var/lib/kontiki '" + logs + "' -mindepth 1"); left != "" {
		t.Errorf("left behind:\n%s", left)
	}
}

// TestOperationsOnTheLayout: each way of the manual to change a log disk, a network or a port keeps the data.
func TestOperationsOnTheLayout(t *testing.T) {
	s := newSite(t, bootHosts(t, 3))
	h, printed := s.hosts[2], s.once()
	keys := s.underWrites("moved", s.hosts[:2], func() {
		h.hasLogDisk = true
		s.fails("stop its member", "--rejoin", h.name)
		h.run("systemctl stop kontiki; umount '" + logDisk + "'")
		s.fails("is not a mount point", "--rejoin", h.name)
		h.run("test -e /var/lib/kontiki/data/identity; mount --bind '" + logDisk + "' '" + logDisk + "'")
		s.apply("--rejoin", h.name)
		s.retired = s.hosts[2:]
		s.apply()
		s.retired, h.clientPort = nil, 3000
		s.apply("--rejoin", h.name)
	})
	s.holds(keys, s.hosts...)

	member.Must(s.shell(printed, "ETCDCTL_ENDPOINTS="+h.clientURL()+" kontiki backup saved"))
	s.apply("--remove")
	s.more = "client-port: 4000"
	s.apply()
	s.apply("--remove")
	for _, each := range s.hosts {
		each.layout = layout{each.hasLogDisk, true, 5000}
	}
	s.fails("cannot move")
	s.hosts[0].hasLogDisk, h.hasLogDisk = true, false
	s.once("--restore", s.directory+"/saved")
	s.holds(keys, s.hosts...)
}
