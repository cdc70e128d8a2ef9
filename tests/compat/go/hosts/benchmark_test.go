//go:build hosts

package hosts

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// benchmark returns the command that measures the site at a low rate.
func (s *site) benchmark(flags ...string) *exec.Cmd {
	program, _ := s.command()
	command := exec.Command(os.Getenv("KONTIKI_LOAD_BIN"), "benchmark", "inventory.yaml", "--kontiki", program,
		"--rate", "50", "--duration", "1s", "--p99-max", "1s")
	command.Args, command.Dir = append(command.Args, flags...), s.directory
	// These are for another cluster.
	command.Env = append(os.Environ(), "ETCDCTL_USER=other:secret", "ETCDCTL_ENDPOINTS=10.0.0.200:1")
	return command
}

// TestBenchmark: one command measures a deployed cluster from its client hosts, with its links, disks and failovers. A wrong
// host, a refused login or a missing program stops it before any load. It leaves nothing behind, also after Ctrl-C.
func TestBenchmark(t *testing.T) {
	hosts := bootHosts(t, 5)
	members, clients := hosts[:3], hosts[3:]
	for _, h := range members {
		h.hasPeerNetwork = true
	}
	s := newSite(t, members)
	with := func(keys string) {
		s.more = fmt.Sprintf("clients: [{name: app0, address: %s}, {name: app1, address: %s%s}]", clients[0].address, clients[1].address, keys)
	}
	with("")
	s.apply()
	revision := func() int64 { return member.Must(s.connect(members...).Get(t.Context(), "k")).Header.Revision }
	before := revision()
	fails := func(reason string, flags ...string) {
		t.Helper()
		out, err := s.benchmark(flags...).CombinedOutput()
		if err == nil || revision() != before {
			t.Fatalf("the command has written, or succeeded: %s", out)
		}
		contains(t, string(out), reason)
	}
	fails("nothing was changed", "--fail-leader")
	with(", ssh: stranger@" + clients[1].address)
	fails("cannot log in at app1", "--yes")
	with("")
	clients[0].run("mv /usr/bin/kontiki-load /root")
	fails("cannot run /usr/bin/kontiki-load on app0", "--yes")
	clients[0].run("mv /root/kontiki-load /usr/bin")
	const unit = "/etc/systemd/system/kontiki.service.d/deploy.conf"
	members[2].run("mv " + unit + " /root")
	fails("does not run the member m2", "--yes")
	members[2].run("mv /root/deploy.conf " + unit)

	leavesNothing := func() {
		t.Helper()
		s.holds(nil, members...)
		key := strings.Split(strings.Split(run(t, "cat", s.pki("root.pem")), "PRIVATE KEY-----\n")[1], "\n")[1]
		// sudo logs the command, which must not match itself.
		key = "'[" + key[:1] + "]" + key[1:] + "'"
		for _, h := range hosts {
			h.await("! grep -q '^kontiki-load' /proc/[0-9]*/comm")
			if found := h.run("grep -rls -e " + key + " /tmp /run /root /var/tmp /etc/kontiki* || true"); found != "" {
				t.Fatalf("%s has root's key in %s", h.name, found)
			}
		}
	}
	interrupted := s.benchmark("--yes")
	interrupted.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	lines := bufio.NewScanner(member.Must(interrupted.StderrPipe()))
	member.Must(0, interrupted.Start())
	for lines.Scan() {
		if strings.Contains(lines.Text(), " 50/s offered") {
			member.Must(0, syscall.Kill(-interrupted.Process.Pid, syscall.SIGINT))
		}
	}
	contains(t, fmt.Sprint(interrupted.Wait()), "exit status 1")
	leavesNothing()

	out, err := s.benchmark("--yes", "--rate-max", "100", "--load-disks", "--fail-leader").CombinedOutput()
	t.Logf("%s", out)
	member.Must(0, err)
	contains(t, string(out), "from app0 and app1", "times this hardware's floor", "Timeouts: ")
	// On a busy machine, equal hosts may differ enough for the warning.
	timeAfter(t, strings.Join(strings.Fields(string(out)), " "),
		`After the (?:worst loss of one member, a put takes|loss of m\d, a put may take) about`)
	contains(t, run(t, "cat", s.directory+"/kontiki-benchmark/summary.txt"),
		"Where the time goes", "Preflight of m2", "sync latency", "Failover", "app1  m2", "m0    m1")
	leavesNothing()
}
