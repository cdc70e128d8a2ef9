//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// TestOneLogin: a run logs in once at each host, with any login shell, and leaves no socket behind.
func TestOneLogin(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h, temporary := s.hosts[0], member.Must(os.MkdirTemp("/tmp", "run"))
	t.Cleanup(func() { _ = os.RemoveAll(temporary) })
	// The test's own commands need a POSIX shell, so the runs have a user of their own.
	h.run(`useradd --password '*' --home-dir /admin --create-home --shell /usr/bin/tcsh admin; echo 'admin ALL=NOPASSWD: ALL' >/etc/sudoers.d/admin
		echo 'echo $SSH_CONNECTION >>/tmp/connections' >/admin/.tcshrc`)
	config := t.TempDir() + "/config"
	write(config, "User admin\n"+run(t, "cat", h.sshConfig))
	admin := *h
	admin.sshConfig, s.hosts = config, []*host{&admin}
	t.Setenv("TMPDIR", temporary)

	printed := member.Must(s.try("--apply"))
	member.Must(s.shell(printed, "kontiki ctl snapshot save saved.db"))
	member.Must(s.try("--restore", s.directory+"/saved.db", "--apply"))
	if connections := strings.Split(h.run("sort -u /tmp/connections"), "\n"); len(connections) != 2 {
		t.Errorf("two runs have made the connections %v", connections)
	}
	if left := member.Must(os.ReadDir(temporary)); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

// TestJumpHost: a survey reaches 16 hosts behind an sshd that takes ten logins at a time. All are the jump host itself.
func TestJumpHost(t *testing.T) {
	h := bootHosts(t, 1)[0]
	// Each login is slow, as over a long link. By default, sshd drops only some of those beyond ten.
	h.run(`systemd-run /usr/sbin/sshd -D -p 2222 -oMaxStartups=10 -oAuthorizedKeysFile=none -oAuthorizedKeysCommandUser=root \
		-o 'AuthorizedKeysCommand=/bin/sh -c "sleep 1; cat /etc/ssh/authorized"'`)
	h.await("ss -Hltn | grep :2222")
	config := t.TempDir() + "/config"
	write(config, run(t, "cat", h.sshConfig)+"\nHost 10.0.1.*\nHostName 127.0.0.1\nProxyJump "+h.address+":2222\n")
	var hosts []*host
	for number := range 16 {
		behind := *h
		behind.name, behind.address, behind.sshConfig = fmt.Sprint("m", number), fmt.Sprint("10.0.1.", number+1), config
		hosts = append(hosts, &behind)
	}
	printed, _ := newSite(t, hosts).try("--status")
	if strings.Count(printed, "not installed") != len(hosts) {
		t.Error(printed)
	}
}
