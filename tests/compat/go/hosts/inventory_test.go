//go:build hosts

package hosts

import (
	"fmt"
	"testing"

	"kontiki/tests/member"
)

// TestInventoryAlone: the inventory enables authentication and the fixes of preflight.
func TestInventoryAlone(t *testing.T) {
	s := newSite(t, bootHosts(t, 2))
	h := s.hosts[1]
	// Plain files hide this machine's settings from the fixes.
	const pages = "/sys/kernel/mm/transparent_hugepage"
	const resetKernel = "mkdir -p " + pages + "; cd " + pages + "; echo '[always]' | tee enabled >defrag; "
	for _, each := range s.hosts {
		each.run("for tree in kernel/mm devices/system block; do mount -t tmpfs tmpfs /sys/$tree; done; " + resetKernel)
	}
	s.more = "preflight-fix: yes\nroot-password-file: password\n"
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
}
