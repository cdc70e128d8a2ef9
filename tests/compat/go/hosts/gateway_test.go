//go:build hosts

package hosts

import (
	"fmt"
	"testing"

	"kontiki/tests/member"
)

// TestClientHost: a client host gets a TCP gateway, through which the members' certificates are valid. It follows a restore and new
// settings, and its removal leaves nothing. A member's host is never taken for a client's.
func TestClientHost(t *testing.T) {
	hosts := bootHosts(t, 2)
	s, client := newSite(t, hosts[:1]), hosts[1]
	with := func(keys string) { s.more = "clients: [{name: app, address: " + client.address + ", " + keys + "}]" }
	with("")
	contains(t, member.Must(s.try()), "app: install and start the gateway", "No client host was changed")
	client.run("test ! -e /usr/bin/kontiki; test ! -e /etc/kontiki-gateway")
	contains(t, member.Must(s.try("--apply")), "app: the gateway serves at https://127.0.0.1:23790")
	contains(t, member.Must(s.try()), "Nothing to do for the client hosts")
	contains(t, client.run("systemctl is-enabled kontiki-gateway; stat --format '%a %G' /etc/kontiki-gateway/client.pem"), "640 kontiki")

	client.run(`cd /etc/kontiki-gateway
		kontiki ctl --endpoints localhost:23790 --cacert ca.crt --cert client.pem --key client.pem snapshot save /tmp/snapshot.db`)
	contains(t, member.Must(s.try("--restore", client.root+"/tmp/snapshot.db", "--apply")), "the gateway serves", "Nothing to do for the client hosts")

	with("settings: {listen-addr: 'localhost:2379'}")
	contains(t, member.Must(s.try("--apply")), "listen-addr: (default) -> localhost:2379", "serves at https://localhost:2379")
	client.run("systemctl stop kontiki-gateway")
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "the gateway on app is not running")

	with("retired: true, ssh: deployer@" + hosts[0].address)
	s.fails("app has a member")
	with("retired: true")
	member.Must(s.try("--apply"))
	if left := client.run("find /etc /usr/bin /usr/lib/systemd -name '*kontiki*'"); left != "" {
		t.Errorf("left behind:\n%s", left)
	}
}
