//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// TestStateDirectory: only a deployment writes certificates, never in the place of lost ones, and never two at a time.
func TestStateDirectory(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	member.Must(s.try())
	run(t, "test", "!", "-e", s.pki(""))
	s.apply()

	// A reinstalled system has only the data, whose owner may have another id.
	s.put(h, "kept")
	s.apply("--remove")
	h.run("rm -r /etc/kontiki; chown -R 4321:4321 /var/lib/kontiki")
	s.fails("copy "+s.pki("ca.crt"), "--remove", "--delete-data")
	s.fails("copy "+s.pki("ca.crt"), "--replace-ca")
	run(t, "cp", s.pki("ca.crt"), h.root+"/root")
	h.run("mkdir /etc/kontiki; cp /root/ca.crt /etc/kontiki")
	s.apply()
	s.holds([]string{"kept"}, h)

	own := s.pki("m0-" + h.address + "-server.pem")
	member.Must(0, os.Remove(own))
	contains(t, member.Must(s.try()), "m0: server.pem: ")
	member.Must(s.try("--status"))
	run(t, "test", "!", "-e", own)

	// ssh runs this command while the deployment has its lock.
	program, arguments := s.command()
	nested := fmt.Sprintf("sed -i '' %[2]s; %[1]s deploy %[2]s --issue ann >%[2]s.out 2>&1", program, arguments[1])
	config := run(t, "cat", h.sshConfig)
	write(h.sshConfig, config+"\nPermitLocalCommand yes\nLocalCommand "+nested)
	member.Must(s.try())
	write(h.sshConfig, config)
	contains(t, run(t, "cat", arguments[1]+".out"), "another kontiki deploy uses")

	member.Must(0, os.RemoveAll(s.pki("")))
	for _, flags := range [][]string{{}, {"--status"}, {"--apply"}} {
		_, err := s.try(flags...)
		contains(t, fmt.Sprint(err), "was not deployed with")
	}
	s.fails("has no root.pem", "--issue", "ann")
	run(t, "test", "!", "-e", s.pki(""))
}

// TestChecksAgainstTheCluster: a restore that cannot work stops no member, and the status shows what is in force.
func TestChecksAgainstTheCluster(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h, printed := s.hosts[0], s.once()
	sh := func(script string) string { return member.Must(s.shell(printed, script)) }
	client, pid := s.connect(h), h.pid()
	for _, key := range []string{"a", "b", "c"} {
		member.Must(client.Put(t.Context(), key, strings.Repeat("v", 1e6)))
	}
	sh("kontiki ctl snapshot save whole.db; head --bytes 100000 whole.db >part.db")
	_, err := s.try("--restore", s.directory+"/part.db")
	contains(t, fmt.Sprint(err), "truncated")
	s.more = "settings: {quota-backend-bytes: 2e6}"
	for range 2 {
		s.fails("quota-backend-bytes at 2000000", "--restore", s.directory+"/whole.db")
	}
	s.more = "settings: {shard-prefixes: a/}"
	s.fails("name its parent directory", "--restore", s.directory+"/whole.db")
	for _, directory := range []string{s.directory, "m0:/root"} {
		s.fails("ARCHIVE --save", "--restore", directory)
	}
	s.more = "settings: {max-request-bytes: 10}"
	s.fails("set at least 1024")
	if h.pid() != pid {
		t.Fatal("the member was stopped")
	}
	// The next start must not use the rejected quota.
	h.run("! grep quota /etc/systemd/system/kontiki.service.d/deploy.conf")

	s.more = ""
	h.addFlag("--max-request-bytes=10")
	_, err = s.try("--status")
	contains(t, fmt.Sprint(err), "request is too large")
	s.apply()

	sh("kontiki timeouts set --force --heartbeat-interval 60 --election-timeout 600")
	s.more = "settings: {election-timeout: 3000}"
	for _, flags := range [][]string{{}, {"--apply"}, {"--status"}} {
		contains(t, member.Must(s.try(flags...)), "600 ms (set)", "600 ms stay in force")
	}
	sh("kontiki timeouts reset")
	if status := member.Must(s.try("--status")); strings.Contains(status, "in force") {
		t.Error("the warning has outlasted the reset")
	}
}

// TestHarmfulChanges: a change that would harm clients is rejected or announced before any member stops.
func TestHarmfulChanges(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	printed := s.once()
	write(s.directory+"/password", "secret")
	for _, user := range []string{"ann", "bob", "root"} {
		member.Must(s.try("--issue", user))
	}
	member.Must(s.shell(printed, `kontiki ctl user add ann --no-password; kontiki backup saved
		kontiki timeouts set --force --heartbeat-interval 300 --election-timeout 3000`))
	for _, c := range []struct{ name, more, flag, want string }{
		{"timeout", "settings: {heartbeat-interval: 1, election-timeout: 10}", "", "election-timeout is too short"},
		{"password", "root-password-file: password", "", "without a user: bob."},
		{"restore", "", "--restore=" + s.directory + "/saved", "timeouts set --heartbeat-interval 300 --election-timeout 3000"},
		{"key", "settings: {auth-token: 'jwt,priv-key=/absent,sign-method=RS256'}", "--apply", "the user kontiki cannot read /absent"},
	} {
		s.more = c.more
		out, _ := s.try(strings.Fields(c.flag)...)
		t.Run(c.name, func(t *testing.T) { contains(t, out, c.want) })
	}
	member.Must(0, os.Remove(s.pki("clients/bob.pem")))
	s.more = "root-password-file: password"
	member.Must(s.try())
}

// TestMigrationIsDeployed: a cluster is deployed before its migration and updated during it. The setting causes no outage later.
// A gateway keeps its cluster id through the migration.
func TestMigrationIsDeployed(t *testing.T) {
	hosts := bootHosts(t, 2)
	s, clients := newSite(t, hosts[:1]), "\nclients: [{name: app, address: "+hosts[1].address+"}]"
	h := s.hosts[0]
	source := "http://" + h.address + ":2479"
	s.more = "settings: {migrate-from: '" + source + "'}" + clients
	printed := s.once("--patience", "60")
	contains(t, printed, "until `kontiki migrate start`")
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "rejects clients until")

	run(t, "cp", s.pki("root.pem"), h.root+"/root")
	flags := " --from " + source + " --endpoints " + endpoints(s.hosts)[0] + " --cacert /etc/kontiki/ca.crt --cert /root/root.pem --key /root/root.pem"
	h.run("systemd-run --service-type notify kontiki --cores 1 --data-dir /root/source --listen-client-urls " + source + " --advertise-client-urls " + source)
	h.run("kontiki ctl --endpoints " + source + " put kept kept; systemd-run --property Restart=on-failure kontiki migrate start" + flags)
	h.await("kontiki ctl" + strings.TrimPrefix(flags, " --from "+source) + " --local get kept --consistency s | grep kept")
	s.more = "settings: {migrate-from: '" + source + "', max-txn-ops: 200}" + clients
	contains(t, s.once(), "is a copy until", "the gateway serves", "Nothing to do for the client hosts")
	contains(t, member.Must(s.try("--status")), " copy ")
	h.await("kontiki migrate finish --yes --max-hold 1m" + flags)
	contains(t, s.once(), "The cluster serves", "the gateway serves", "Nothing to do for the client hosts")

	member.Must(s.shell(printed, "kontiki backup saved"))
	s.fails("remove the migrate- settings", "--restore", s.directory+"/saved")
	corrected := *s
	corrected.more = ""
	run(t, "mv", s.directory+"/saved", h.root+"/root")
	corrected.once("--restore", "m0:/root/saved")
	s.fails("remove the migrate- settings")
	h.addFlag("--migrate-from=" + source)
	_, err = corrected.try("--status")
	contains(t, fmt.Sprint(err), "unhealthy")
	corrected.apply()
	s.holds([]string{"kept"}, h)
}

// TestMigrationWithPasswords: the source has another password for root, and accepts no certificate. Deployments warn of both,
// and the continuous backup begins after the cut-over.
func TestMigrationWithPasswords(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	source := "http://" + h.address + ":2479"
	write(s.directory+"/password", "new")
	s.more = "settings: {migrate-from: '" + source + "'}\nroot-password-file: password\n" +
		"continuous-backup: {host: m0, archive: /var/lib/kontiki/archive}"
	contains(t, s.once("--patience", "60"), "put the source's password into that file")

	run(t, "cp", s.pki("root.pem"), h.root+"/root")
	h.run("echo old >/root/password; systemd-run --service-type notify kontiki --cores 1 --data-dir /root/source" +
		" --root-password-file /root/password --listen-client-urls " + source + " --advertise-client-urls " + source)
	h.await("kontiki ctl --endpoints " + source + " --user root:old put kept kept")
	target := " --endpoints " + endpoints(s.hosts)[0] + " --cacert /etc/kontiki/ca.crt --cert /root/root.pem --key /root/root.pem"
	flags := target + " --from " + source + " --from-user root:old"
	h.run("systemd-run --property Restart=on-failure kontiki migrate start" + flags)
	h.await("kontiki ctl" + target + " --local get kept --consistency s | grep kept")
	contains(t, s.once("--patience", "60"), "its backups fail")
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "may fail until `kontiki migrate finish`")

	h.await("kontiki migrate finish --yes --max-hold 1m" + flags + " >/root/finished")
	contains(t, h.run("cat /root/finished"), "changes root's password")
	h.await("systemctl show --property StatusText kontiki-follower | grep following")
	contains(t, member.Must(s.try("--status")), "backup runs on m0")
	h.await("kontiki ctl" + target + " --user root:new get kept | grep kept")
	h.await("kontiki migrate status" + flags)
}

// addFlag restarts the member with a flag that an older deployment may have set.
func (h *host) addFlag(flag string) {
	h.run(`sed -i '/^ExecStart=./a\  "` + flag + `" \\' /etc/systemd/system/kontiki.service.d/deploy.conf
		systemctl daemon-reload; systemctl reset-failed; systemctl restart kontiki`)
}

// TestPatienceOfAStart: --patience ends the wait for a start that hangs, and the next run continues.
func TestPatienceOfAStart(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	const dropIn = "/run/systemd/system/kontiki.service.d/hang.conf"
	s.hosts[0].run("mkdir $(dirname " + dropIn + "); printf '[Service]\\nExecStartPre=sleep infinity' >" + dropIn)
	s.fails("has not started within 1 s", "--patience", "1")
	s.hosts[0].run("rm " + dropIn)
	s.apply()
}
