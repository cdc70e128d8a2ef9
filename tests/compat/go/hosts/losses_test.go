//go:build hosts

package hosts

import (
	"fmt"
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

// TestMissingDisk: a host that has served never starts empty by itself.
func TestMissingDisk(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	// The first start succeeds only after the deployment has failed.
	s.more = "settings: {listen-metrics-urls: 'http://10.0.0.99:2381'}\n"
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
}
