//go:build hosts

package hosts

import (
	"cmp"
	"fmt"
	"os"
	"strings"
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
	contains(t, member.Must(s.try("--restore", client.root+"/tmp/snapshot.db", "--apply")), "cluster-id: ", "the gateway serves")
	id := s.clusterID(hosts[0])
	contains(t, client.gatewayFlags(), "--cluster-id="+id)

	with("settings: {cluster-id: '0" + id + "'}")
	s.apply()
	contains(t, client.gatewayFlags(), "--cluster-id=0"+id)

	with("settings: {listen-addr: 'localhost:2379'}")
	contains(t, member.Must(s.try("--apply")), "listen-addr: (default) -> localhost:2379", "serves at https://localhost:2379")
	// No gateway listens at the default address.
	with("")
	status, _ := s.try("--status", "-w", "json")
	contains(t, status, `"faults":["the gateway on app is not healthy"]`, `"fault":"a call through the gateway on app has failed`)
	if strings.Contains(status, "kontiki-gateway.service") {
		t.Error("the status quotes the journal")
	}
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

// TestGatewayAfterFailedRuns: a gateway that cannot start is rolled back. It gets new CAs even if the members need a repair.
func TestGatewayAfterFailedRuns(t *testing.T) {
	hosts := bootHosts(t, 2)
	s := newSite(t, hosts[:1])
	s.more = "clients:\n- name: app\n  address: " + hosts[1].address
	s.apply()
	bad := *s
	bad.more += "\n  settings: {metrics-addr: '127.0.0.1:22'}"
	const operatorsFile = "/etc/systemd/system/kontiki-backup.service"
	hosts[1].run("touch " + operatorsFile)
	bad.fails("app runs with its previous files")
	hosts[1].run("test -e " + operatorsFile)
	contains(t, member.Must(s.try("--apply")), "the gateway serves", "Nothing to do for the client hosts")

	member.Must(0, os.RemoveAll(s.pki("")))
	hosts[0].run("systemctl stop kontiki; mv " + mountPoint + " " + unmountedDisk)
	s.fails("mount the disks", "--replace-ca")
	hosts[0].run("mv -T " + unmountedDisk + " " + mountPoint)
	s.apply()
}

// TestUnreachableMajority: a cluster that serves a gateway is not replaced, even if the operator takes it for lost.
func TestUnreachableMajority(t *testing.T) {
	hosts := bootHosts(t, 4)
	s, client := newSite(t, hosts[:3]), hosts[3]
	with := func(keys string) { s.more = "clients: [{name: app, address: " + client.address + ", " + keys + "}]" }
	with("settings: {listen-addr: 'localhost:2379'}")
	member.Must(s.try("--apply"))
	const ctl = "cd /etc/kontiki-gateway; kontiki ctl --endpoints localhost:2379 --cacert ca.crt --cert client.pem --key client.pem "
	client.await(ctl + "snapshot save /tmp/snapshot.db")

	s.retired = hosts[1:3]
	hosts[0].cut(s.retired)
	for _, h := range s.retired {
		h.cutFromOperator()
	}
	client.await(ctl + "put acknowledged yes")
	// The running gateway still has its old address.
	with("")
	s.fails("although this machine reaches no majority", "--recover", "m0")
	s.fails("although this machine reaches no majority", "--restore", client.root+"/tmp/snapshot.db")
	with("ssh: deployer@" + s.retired[0].address)
	s.fails("take app out of `clients`", "--recover", "m0")
	client.await(ctl + "get acknowledged | grep yes")

	with("")
	client.run("systemctl stop kontiki-gateway")
	contains(t, s.once("--recover", "m0"), "app: the gateway serves")
}

// TestOperationsBehindAGateway: a gateway with the last release's package follows a recovery, even an unfinished one. If it
// has missed a restore, the status says so, and the next deployment updates it.
func TestOperationsBehindAGateway(t *testing.T) {
	hosts := bootHosts(t, 3)
	survivor, lost, client := hosts[0], hosts[1], hosts[2]
	released := cmp.Or(os.Getenv("KONTIKI_RELEASED_BIN"), member.Subject(t).Binary)
	s := &site{t: t, directory: t.TempDir(), hosts: hosts[:2], program: released, deb: packageOf(t, released),
		more: "clients: [{name: app, address: " + client.address + "}]"}
	follows := func() {
		t.Helper()
		contains(t, client.gatewayFlags(), "--cluster-id="+s.clusterID(survivor))
		contains(t, client.run(`cd /etc/kontiki-gateway; kontiki ctl --endpoints localhost:23790 --cacert ca.crt \
			--cert client.pem --key client.pem --command-timeout 60s --dial-timeout 60s get kept`), "kept")
	}
	s.apply()
	s.put(survivor, "kept")
	s.program = ""
	member.Must(s.try("--status"))
	member.Must(s.shell(s.once(), "ETCDCTL_ENDPOINTS="+endpoints(hosts)[0]+" kontiki backup saved"))
	follows()

	// This host cannot join the new cluster.
	lost.run("systemctl stop kontiki; rm -r /var/lib/kontiki/data; mkdir /etc/kontiki/first-start.env.new")
	survivor.run("systemctl stop kontiki")
	contains(t, member.Must(s.try()), "Nothing to do for the client hosts")
	s.fails("m1 failed", "--recover", "m0")
	follows()
	lost.run("rm -r /etc/kontiki/first-start.env.new")
	s.once("--recover", "m0")

	client.run("mkdir /etc/kontiki-gateway/ca.crt.new")
	s.fails("app failed", "--restore", s.directory+"/saved")
	s.holds([]string{"kept"}, s.hosts...)
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "the gateway on app is set to cluster")
	client.run("rm -r /etc/kontiki-gateway/ca.crt.new")
	s.apply()
	follows()
}

func (s *site) clusterID(h *host) string {
	return fmt.Sprintf("%x", member.Must(s.connect(h).MemberList(s.t.Context())).Header.ClusterId)
}

// gatewayFlags returns the command line of the running gateway.
func (h *host) gatewayFlags() string {
	return h.run("cat /proc/$(systemctl show --value --property MainPID kontiki-gateway)/cmdline")
}
