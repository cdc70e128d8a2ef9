//go:build hosts

package hosts

import (
	"fmt"
	"regexp"
	"testing"

	"kontiki/tests/member"
)

// TestInventoryAlone: the inventory enables authentication and the fixes of preflight. A backup on a host restores the cluster,
// lost certificates are replaced, and a lost majority is recovered.
func TestInventoryAlone(t *testing.T) {
	s := newSite(t, bootHosts(t, 2))
	h := s.hosts[1]
	// Plain files hide this machine's settings from the fixes.
	const pages = "/sys/kernel/mm/transparent_hugepage"
	const resetKernel = "mkdir -p " + pages + "; cd " + pages + "; echo '[always]' | tee enabled >defrag; "
	for _, each := range s.hosts {
		each.run("for tree in kernel/mm devices/system block; do mount -t tmpfs tmpfs /sys/$tree; done; " + resetKernel)
	}
	s.more = "preflight-fix: yes\nroot-password-file: password\nbackup: {schedule: '2099-01-01', keep: 1}"
	write(s.directory+"/password", "")
	s.fails("must hold one line")
	write(s.directory+"/password", "\ufeffit's $ecret\r\n")
	printed := s.once()
	member.Must(s.connect(h).Authenticate(t.Context(), "root", "it's $ecret"))
	contains(t, h.run("stat --format %a /etc/kontiki/root-credentials"), "640")
	member.Must(s.shell(printed, "kontiki ctl put kept kept"))
	_, err := s.shell(member.Must(s.try("--issue", "ann")), "kontiki ctl get kept")
	contains(t, fmt.Sprint(err), "permission denied")
	contains(t, h.run(resetKernel+"systemctl restart kontiki; cat defrag"), "defer")

	h.await("systemctl reset-failed; systemctl start kontiki-backup")
	backup := h.run("ls /var/lib/kontiki-backups/*.db")
	s.put(h, "mistake")
	h.run("head --bytes -512 " + backup + ` >"/root/it's cut"`)
	for source, reason := range map[string]string{"m1:/root/it's cut": "truncated", "m0:" + backup: "neither", "m2:/a": "no member m2"} {
		_, err = s.try("--restore", source)
		contains(t, fmt.Sprint(err), reason)
	}
	contains(t, s.once("--restore", "m1:"+backup), "without a user in the backup are locked out")
	s.holds([]string{"kept"}, s.hosts...)

	run(t, "mv", s.pki(""), s.directory+"/lost")
	s.fails("use --replace-ca")
	contains(t, member.Must(s.try("--replace-ca")), "m1: replace the CAs")
	run(t, "test", "!", "-e", s.pki(""))
	h.run(`cd /var/lib/kontiki/data; sed -i.own 's/"cluster":"/&0/' identity`)
	s.fails("different clusters", "--replace-ca")
	h.run("cd /var/lib/kontiki/data; mv identity.own identity")
	s.interrupt("m1: replace the CAs", "--replace-ca")
	s.apply("--replace-ca")
	s.holds([]string{"kept"}, s.hosts...)
	_, err = s.shell(printed, "ETCDCTL_CERT=lost/root.pem ETCDCTL_KEY=lost/root.pem kontiki ctl get kept")
	contains(t, fmt.Sprint(err), "certificate")

	h.run("systemctl stop kontiki; rm -r /var/lib/kontiki/data")
	s.hosts[0].run("systemctl stop kontiki")
	contains(t, s.hosts[0].run("runuser -u kontiki -- kontiki verify -w json --data-dir /var/lib/kontiki/data"), `"last_entry":{"term":`)
	if out := s.once("--recover", "m0"); !regexp.MustCompile(`m0: last term \d`).MatchString(out) {
		t.Error("the recovery has not read the term of the last entry")
	}
	s.holds([]string{"kept"}, s.hosts...)

	// --rejoin gives up only the data of another cluster, such as that from before the restore.
	for _, each := range s.hosts {
		each.run("systemctl stop kontiki")
	}
	s.fails("most hosts still have their data", "--recover", "m0", "--rejoin", "m1")
	h.run("cd /var/lib/kontiki; rm -r data; mv data-until-* data")
	s.fails("--rejoin together with --recover", "--recover", "m0")
	s.apply("--recover", "m0", "--rejoin", "m1")
	s.holds([]string{"kept"}, s.hosts...)
	h.run("test -e /var/lib/kontiki/data-until-*/identity")
}
