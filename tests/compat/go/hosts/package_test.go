//go:build hosts

package hosts

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// packaged has the package of the program under test, which takes seconds to make.
var packaged []byte

func makePackage(t *testing.T) string {
	if packaged == nil {
		packaged = member.Must(os.ReadFile(packageOf(t, member.Subject(t).Binary)))
	}
	path := t.TempDir() + "/kontiki.deb"
	member.Must(0, os.WriteFile(path, packaged, 0o644))
	return path
}

// packageOf returns the path of a new package. Warnings of the packaging tools go to standard error.
func packageOf(t *testing.T, program string) string {
	command := exec.Command(deployTools+"make-deb", program, t.TempDir())
	command.Stderr = os.Stderr
	return strings.TrimSpace(string(member.Must(command.Output())))
}

// TestPackageUnderSystemd: the unit starts a member and restarts it after kill -9. A second unit runs the TCP gateway.
// The removal stops both and leaves only the data.
func TestPackageUnderSystemd(t *testing.T) {
	h := bootHosts(t, 1)[0]
	run(t, "cp", makePackage(t), h.root+"/tmp/kontiki.deb")
	run(t, "cp", member.Etcdctls(t)[0], h.root+"/tmp/etcdctl")
	h.run("dpkg --install /tmp/kontiki.deb")
	if h.pid() != "0" {
		t.Fatal("the package has started a member without settings")
	}
	h.run("systemctl enable --now kontiki; /tmp/etcdctl put key kept")
	contains(t, h.run("stat --format %U /proc/"+h.pid()), "kontiki")

	h.run("kill -9 " + h.pid())
	h.await("systemctl show kontiki | grep -x NRestarts=1; systemctl is-active kontiki")
	contains(t, h.run("/tmp/etcdctl get key"), "kept")

	h.run(`echo 'GATEWAY_FLAGS="--listen-addr 127.0.0.1:3379"' >>/etc/default/kontiki-gateway; systemctl enable --now kontiki-gateway`)
	contains(t, h.run("/tmp/etcdctl --endpoints 127.0.0.1:3379 get key"), "kept")

	pid := h.pid()
	h.run("dpkg --install /tmp/kontiki.deb")
	if h.pid() != pid {
		t.Fatal("an upgrade has restarted the member")
	}

	h.run("dpkg --purge kontiki; test ! -e /proc/" + pid + "; test -e /var/lib/kontiki/data/identity; ! systemctl is-active kontiki-gateway")
	contains(t, h.run("systemctl show --property LoadState kontiki"), "not-found")
	if left := run(t, "find", h.root+"/../upper", "-name", "*kontiki*"); left != "" {
		t.Errorf("left behind:\n%s", left)
	}
}

// TestMountStartsOnlyWithData: a late disk with the member's data starts it, and an empty disk does not. In rescue mode, no disk does.
func TestMountStartsOnlyWithData(t *testing.T) {
	h := bootHosts(t, 1)[0]
	run(t, "cp", makePackage(t), h.root+"/tmp/kontiki.deb")
	// An older package has left the link.
	h.run(`cd /etc/systemd/system; mkdir var-lib-kontiki.mount.wants /var/lib/disk
		ln -s /usr/lib/systemd/system/kontiki.service var-lib-kontiki.mount.wants
		printf '[Mount]\nWhat=/var/lib/disk\nWhere=/var/lib/kontiki\nOptions=bind\n' >var-lib-kontiki.mount
		dpkg --install /tmp/kontiki.deb; systemctl enable --now kontiki; kontiki ctl put key kept`)
	mount := func(disk string) {
		h.run("systemctl stop kontiki; systemctl stop var-lib-kontiki.mount; mount --bind " + disk + " /var/lib/kontiki")
		h.await("systemctl is-active var-lib-kontiki.mount; systemctl list-jobs | grep 'No jobs'")
	}
	h.run("mkdir /var/lib/empty")
	mount("/var/lib/empty")
	h.run(`test -z "$(ls -A /var/lib/empty)"; ! systemctl is-active kontiki`)
	mount("/var/lib/disk")
	contains(t, h.run("kontiki ctl get key"), "kept")
	h.run("systemctl disable kontiki")
	mount("/var/lib/disk")
	h.run("! systemctl is-active kontiki")
	// As in rescue mode, which would also end the test's session.
	h.run("systemctl enable kontiki; systemctl stop multi-user.target")
	mount("/var/lib/disk")
	h.run("! systemctl is-active kontiki")
}
