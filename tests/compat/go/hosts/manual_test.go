//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

const bareMetalPage = "docs/operating/bare-metal.md"

// needsHosts matches the commands that a local cluster cannot serve.
var needsHosts = regexp.MustCompile(`^kontiki deploy|--ssh|--fault-command`)

// uses returns the commands of the README and of the pages of its three uses, by the cluster that they need. The README's
// `console` blocks are run by tests/process/manual.rs.
func uses(t *testing.T) (local, deployed []example) {
	deployed = examples(bareMetalPage, "sh|console")
	for _, e := range slices.Concat(examples("README.md", "sh"),
		examples("docs/operating/benchmarking.md", "sh|console"), examples("docs/operating/timeouts.md", "sh|console")) {
		switch {
		case slices.Contains(strings.Fields(e.command), "cargo"):
			// The programs under test are built already.
		case slices.ContainsFunc(deployed, func(other example) bool { return other.command == e.command }):
			// The README repeats commands of the deployment.
		case strings.Contains(e.command, "--workload"):
			// The result of this search depends on the machine. The load tool's tests run it.
		case needsHosts.MatchString(e.command):
			deployed = append(deployed, e)
		default:
			local = append(local, e)
		}
	}
	if len(local) < 10 || len(deployed) < 10 {
		t.Fatalf("the pages have only these commands: %v %v", local, deployed)
	}
	return local, deployed
}

// TestThreeUses: the quick commands work as the manual shows them: benchmarks, timeouts and the plan of a deployment.
func TestThreeUses(t *testing.T) {
	local, deployed := uses(t)
	local = slices.DeleteFunc(local, func(e example) bool { return strings.Contains(e.command, "--prove") })
	t.Run("local", func(t *testing.T) { runLocally(t, local) })
	t.Run("plan", func(t *testing.T) { runOnHosts(t, deployed[:1]) })
}

// TestOperationsOfTheThreeUses: all commands work, also those that change hosts or measure failovers.
func TestOperationsOfTheThreeUses(t *testing.T) {
	local, deployed := uses(t)
	t.Run("local", func(t *testing.T) { runLocally(t, local) })
	t.Run("deployed", func(t *testing.T) { runOnHosts(t, deployed) })
}

// runLocally runs commands beside `kontiki local-cluster`, and an etcd for --against.
func runLocally(t *testing.T, commands []example) {
	run(t, "sh", "-ec", "ip link set lo up; ip address add 10.0.1.1/24 dev lo")
	t.Cleanup(func() { run(t, "sh", "-ec", "ip address delete 10.0.1.1/24 dev lo; ip link set lo down") })
	// Data in memory and a long timeout, so that a stall of this machine fails no request.
	data := t.TempDir()
	member.Must(0, syscall.Mount("tmpfs", data, "tmpfs", 0, ""))
	t.Cleanup(func() { member.Must(0, syscall.Unmount(data, syscall.MNT_DETACH)) })

	term := newTerminal(t)
	cluster := term.shell(fmt.Sprintf("exec kontiki local-cluster --data-dir %q -- --election-timeout 5000", data+"/kontiki"))
	cluster.Stderr = os.Stderr
	member.Must(0, cluster.Start())
	t.Cleanup(func() {
		_ = cluster.Process.Signal(syscall.SIGTERM)
		_ = cluster.Wait()
	})
	// These need a leader that has raised the feature level, and has measured round trips.
	term.await(`(export ETCDCTL_ENDPOINTS=127.0.0.1:2379,127.0.0.1:12379,127.0.0.1:22379
		kontiki ctl endpoint health; kontiki timeouts auto; kontiki timeouts reset; kontiki tune)`)
	member.Start(t, member.Newest(t), member.Options{Flags: []string{"--data-dir", data + "/etcd", "--listen-client-urls",
		member.OwnURL + ",http://10.0.1.1:2379,http://10.0.1.2:2379,http://10.0.1.3:2379"}})
	for _, e := range commands {
		term.run(e)
		if strings.HasPrefix(e.command, "kontiki timeouts set") {
			// An overloaded machine cannot keep a leader with the timeouts of the pages.
			term.await("kontiki timeouts set --heartbeat-interval 100 --election-timeout 5000")
		}
	}
	term.run(example{command: "test -s results/report.html"})
}

// runOnHosts runs commands beside the first inventory of the manual, and its three hosts.
func runOnHosts(t *testing.T, commands []example) {
	hosts, term := bootHosts(t, 3), newTerminal(t)
	for _, h := range hosts {
		// Empty directories hide this machine's settings from `preflight-fix`.
		h.run("for tree in kernel/mm devices/system block; do mount -t tmpfs tmpfs /sys/$tree; done")
	}
	inventory := blocks(bareMetalPage, "yaml")[0][1]
	write(term.directory+"/inventory.yaml", inventory)
	member.Must(0, os.Symlink(makePackage(t), term.directory+"/"+regexp.MustCompile(`package: (\S+)`).FindStringSubmatch(inventory)[1]))
	// ssh uses the first login name that it gets.
	term.mock("ssh", fmt.Sprintf(`exec %q -F %q -l deployer "$@"`, member.Must(exec.LookPath("ssh")), hosts[0].sshConfig))
	term.mock("docker", `case "$1 $2" in "pause "[abc]) signal=STOP ;; "unpause "[abc]) signal=CONT ;; *) exit 1 ;; esac
		ssh "$FAULT_HOST" sudo systemctl kill --signal $signal kontiki`)
	for _, e := range commands {
		switch {
		case strings.Contains(e.command, "--restore"):
			term.run(example{command: "ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*} kontiki ctl snapshot save snapshot.db"})
		case strings.Contains(e.command, "--recover"):
			for _, h := range hosts[1:] {
				h.run("systemctl stop kontiki; rm -r /var/lib/kontiki/data")
			}
		}
		if output := term.run(e); strings.Contains(e.command, "--apply") {
			// The reader pastes these lines.
			term.run(example{command: strings.Join(regexp.MustCompile(`(?m)^export .*`).FindAllString(output, -1), "\n")})
		}
	}
}
