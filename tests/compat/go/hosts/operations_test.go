//go:build hosts

package hosts

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// shell runs commands of the manual in the site's directory, with the variables that a deployment has printed.
func (s *site) shell(printed, script string) (string, error) {
	exports := regexp.MustCompile(`(?m)^export .*`).FindAllString(printed, -1)
	if len(exports) == 0 {
		s.t.Fatalf("no variables in:\n%s", printed)
	}
	const start = `cd "$1"; kontiki() { "$0" "$@"; }`
	return try("bash", "-ec", strings.Join(append(exports, start, script), "\n"), member.Subject(s.t).Binary, s.directory)
}

// interrupt kills a deployment and its ssh when it prints a text.
func (s *site) interrupt(text string, flags ...string) {
	s.t.Helper()
	if !s.interruptIf(func(line string) bool { return strings.Contains(line, text) }, flags...) {
		s.t.Fatalf("the deployment has ended without %q", text)
	}
}

// interruptIf returns false if the deployment has exited before such a line.
func (s *site) interruptIf(isDue func(line string) bool, flags ...string) bool {
	program, arguments := s.command(append(flags, "--apply")...)
	deploy := exec.Command(program, arguments...)
	deploy.Stderr, deploy.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setpgid: true}
	lines := bufio.NewScanner(member.Must(deploy.StdoutPipe()))
	member.Must(0, deploy.Start())
	defer func() { _ = deploy.Wait() }()
	for lines.Scan() {
		s.t.Log(lines.Text())
		if isDue(lines.Text()) {
			member.Must(0, syscall.Kill(-deploy.Process.Pid, syscall.SIGKILL))
			return true
		}
	}
	return false
}

// TestOperationsOfTheManual: a cluster with TLS and passwords, deployed by the last release, goes through each operation.
// No put fails before hosts are lost, and no put is lost.
func TestOperationsOfTheManual(t *testing.T) {
	released := os.Getenv("KONTIKI_RELEASED_BIN")
	if released == "" {
		t.Fatal("KONTIKI_RELEASED_BIN must name the program of the last release; `tools/test long_deploy` sets it")
	}
	hosts := bootHosts(t, 5)
	s := newSite(t, hosts[:3])
	current := s.deb
	s.more = "backup: {schedule: '2099-01-01', keep: 1}"
	s.program, s.deb = released, packageOf(t, released)
	s.apply()
	s.program = ""
	printed := s.once()
	hosts[0].run("systemctl start kontiki-backup; systemctl start kontiki-backup; test $(ls /var/lib/kontiki-backups | wc -l) = 1")
	sh := func(script string) string { return member.Must(s.shell(printed, script)) }
	sh(`for user in root ann; do kontiki ctl user add $user:secret; kontiki ctl user grant-role $user root; done
		kontiki ctl auth enable; cp test.pki/root.pem leaked.pem`)
	s.password = "secret"
	var keys []string
	step := func(name string, action func()) {
		keys = append(keys, s.underWrites("checked/"+name, s.hosts, action)...)
	}

	// The checks of the keys below also show that the benchmark has removed its own.
	step("benchmark", func() {
		contains(t, sh(`"${KONTIKI_LOAD_BIN:?}" put --rate 100 --duration 5s --clean`), hosts[0].address, "p99")
	})
	step("bad-setting", s.rejectsBadSettings)
	step("upgrade", func() {
		s.deb = current
		contains(t, s.once(), "m0: package: ")
	})
	// After the upgrade, so that this version measures and sets the timeouts.
	step("tune", func() {
		contains(t, sh("kontiki timeouts set --heartbeat-interval 100 --election-timeout 20000; kontiki timeouts show"), "20000")
		// The restarts have reset the measurements.
		sh(`"$KONTIKI_LOAD_BIN" put --rate 200 --duration 15s --clean`)
		contains(t, sh("kontiki tune --apply"), "Committed")
		if after := sh("kontiki timeouts show"); regexp.MustCompile(`\b20000\b`).MatchString(after) {
			t.Fatalf("the timeouts are still\n%s", after)
		}
	})

	const leaked = "ETCDCTL_CERT=leaked.pem ETCDCTL_KEY=leaked.pem kontiki ctl get key"
	step("trust", func() { s.once("--rotate-ca", "--pause") })
	sh(leaked)
	issued := member.Must(s.try("--issue", "ann"))
	step("rotate", func() {
		s.interrupt(" 6/9 ", "--rotate-ca")
		s.once("--rotate-ca")
	})
	for _, url := range endpoints(s.hosts) {
		at := "ETCDCTL_ENDPOINTS=" + url + " "
		member.Must(s.shell(issued, at+"kontiki ctl get key"))
		_, err := s.shell(printed, at+leaked)
		contains(t, fmt.Sprint(err), "certificate")
	}
	s.holds(keys, s.hosts...)
	sh("ETCDCTL_ENDPOINTS=" + endpoints(hosts)[0] + " kontiki backup saved")

	hosts[1].lose()
	hosts[2].lose()
	s.fails("m1 cannot be reached", "--recover", "m0")
	s.hosts, s.retired = hosts[:4], hosts[1:3]
	s.fails("use --recover")
	s.interrupt("add to the cluster", "--recover", "m0")
	s.apply("--recover", "m0")
	s.holds(keys, hosts[0], hosts[3])

	seen := member.Must(s.connect(hosts[0]).Put(t.Context(), "mistake", "mistake")).Header.Revision
	s.once("--restore", s.directory+"/saved")
	if revision := member.Must(s.connect(hosts[3]).Get(t.Context(), "key")).Header.Revision; revision <= seen {
		t.Errorf("the revision went back from %d to %d", seen, revision)
	}
	hosts[0].run("test $(ls /var/lib/kontiki/data-until-*/identity | wc -l) = 2")
	hosts[3].run("test -e /var/lib/kontiki/data-until-*/identity")

	s.hosts = hosts
	s.apply()
	s.holds(keys, hosts[0], hosts[3], hosts[4])
}

// TestOperationsWithTwoSurvivors: a cluster with shards is recovered only from the survivor with the newer log, also
// after a failure among the steps that set data aside.
func TestOperationsWithTwoSurvivors(t *testing.T) {
	hosts := bootHosts(t, 4)
	s := newSite(t, hosts)
	s.more = "settings: {shard-prefixes: a/}"
	contains(t, s.once(), "4 members tolerate no more failures than 3")
	// The survey waits for a step that an interrupted run has left behind.
	hosts[0].run("exec 9</run/kontiki-deploy.lock; flock 9; (sleep 3; systemctl stop kontiki) >/dev/null 2>&1 &")
	status, _ := s.try("--status")
	contains(t, status, "stopped", "m0 is not healthy")
	for _, key := range []string{"a/key", "key"} {
		member.Must(s.connect(hosts[1]).Put(t.Context(), key, "newest"))
	}
	hosts[2].lose()
	hosts[3].lose()
	s.retired = hosts[2:]
	s.fails("m1 has a newer log", "--recover", "m0")

	// A mount point cannot be renamed.
	hosts[1].run("mount --bind /var/lib/kontiki/data /var/lib/kontiki/data")
	s.fails("is a mount point", "--recover", "m1")
	hosts[1].run("umount /var/lib/kontiki/data; mkdir /etc/kontiki/first-start.env.new")
	s.fails("Is a directory", "--recover", "m1")
	hosts[1].run("rm -r /etc/kontiki/first-start.env.new")
	s.fails("was interrupted on m1")
	contains(t, s.once("--recover", "m1"), "writes that had not reached m1 are lost", "keep m2 off")
	for _, key := range []string{"a/key", "key"} {
		contains(t, fmt.Sprint(member.Must(s.connect(hosts[0]).Get(t.Context(), key)).Kvs), "newest")
	}
}
