//go:build hosts

package hosts

import (
	"bufio"
	"bytes"
	"fmt"
	"math"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

// setSyncTime restarts a member with a library that replaces each sync by a pause, so that no verdict depends on the real disk.
func (h *host) setSyncTime(t *testing.T, pause time.Duration) {
	source := fmt.Sprintf("#include <unistd.h>\nint fdatasync(int) { return usleep(%d); }", pause.Microseconds())
	library := fmt.Sprintf("/sync-%d.so", pause.Microseconds())
	run(t, "sh", "-ec", `echo "$0" | gcc -std=gnu23 -shared -fPIC -x c -o "$1" -; chmod 755 "$1"`, source, h.root+library)
	h.run("mkdir -p /run/systemd/system/kontiki.service.d; printf '[Service]\\nEnvironment=LD_PRELOAD=" + library + "\\n' " +
		">/run/systemd/system/kontiki.service.d/sync.conf; systemctl daemon-reload; systemctl restart kontiki")
}

// impair puts a faulty cable between a host and all others, until the end of the test.
func (h *host) impair(t *testing.T, impairment member.Impairment) {
	ip := func(commands string) {
		run(t, "sh", "-ec", `echo "$0" | ip -batch -`, strings.ReplaceAll(commands, "#", fmt.Sprint(h.systemd.Process.Pid)))
	}
	member.Cable(t, [2]string{fmt.Sprint("near", h.systemd.Process.Pid), fmt.Sprint("far", h.systemd.Process.Pid)}, impairment)
	ip("link add side# up type bridge\nlink set far# up master side#\nlink set near# up master hub\nlink set to# master side#")
	t.Cleanup(func() { ip("link set to# master hub\nlink delete side#") })
}

// network runs a command in the host's network namespace.
func (h *host) network(t *testing.T, command string) {
	run(t, "nsenter", "--net", "--target", fmt.Sprint(h.systemd.Process.Pid), "sh", "-ec", command)
}

// timeAfter returns the time that follows a text.
func timeAfter(t *testing.T, report, text string) time.Duration {
	t.Helper()
	found := regexp.MustCompile(text + ` ([\d.]+) (us|ms|s)\b`).FindStringSubmatch(report)
	if found == nil {
		t.Fatalf("no time follows %q in: %s", text, report)
	}
	return member.Must(time.ParseDuration(found[1] + found[2]))
}

// TestVerdicts: the benchmark names each fault of the hosts, and its predictions come true. It needs a quiet machine.
func TestVerdicts(t *testing.T) {
	hosts := bootHosts(t, 4)
	members, app := hosts[:3], hosts[3]
	for _, h := range members {
		h.hasPeerNetwork = true
	}
	members[0].rack, members[1].rack = "r1", "r1"
	s := newSite(t, members)
	s.more = fmt.Sprintf("clients: [{name: app, address: %s}]", app.address)
	const rack = "the loss of rack r1 (m0, m1) would stop the cluster"
	contains(t, s.once(), rack)
	contains(t, member.Must(s.try("--status")), rack)
	for _, h := range members {
		h.setSyncTime(t, 200*time.Microsecond)
		member.Must(s.connect(h).Get(t.Context(), "k"))
	}

	// cli runs a program with root's certificate at the members, and returns its words.
	cli := func(t *testing.T, at []*host, program string, arguments ...string) string {
		return strings.Join(strings.Fields(run(t, program, append(arguments, "--endpoints", strings.Join(endpoints(at), ","),
			"--cacert", s.pki("ca.crt"), "--cert", s.pki("root.pem"), "--key", s.pki("root.pem"))...)), " ")
	}
	kontiki, load := member.Subject(t).Binary, s.benchmark().Path
	lead := func(t *testing.T, h *host) {
		if status := member.Must(s.connect(h).Status(t.Context(), h.clientURL())); status.Leader != status.Header.MemberId {
			cli(t, members, kontiki, "ctl", "move-leader", fmt.Sprintf("%x", status.Header.MemberId))
		}
	}
	command := func(flags ...string) *exec.Cmd {
		command := exec.Command(load, append([]string{"benchmark", "inventory.yaml", "--kontiki", kontiki, "--yes", "--verbose"}, flags...)...)
		if !strings.Contains(strings.Join(flags, " "), "--duration") {
			command.Args = append(command.Args, "--duration=1s")
		}
		command.Dir = s.directory
		return command
	}
	// measure returns the words of the report. The exit code must be 1 if no rate holds or a bound is missed, and else 0.
	measure := func(t *testing.T, flags ...string) string {
		benchmark := command(flags...)
		out, err := benchmark.CombinedOutput()
		t.Logf("%s", bytes.Split(out, []byte("Latency at rising rates"))[0])
		report, code := strings.Join(strings.Fields(string(out)), " "), 0
		if strings.Contains(report, "no rate held") || strings.Contains(report, "is not met") {
			code = 1
		}
		if benchmark.ProcessState.ExitCode() != code {
			t.Errorf("expected exit code %d, got %v", code, err)
		}
		return report
	}
	comesTrue := func(t *testing.T, predicted time.Duration, at ...*host) {
		p50 := timeAfter(t, cli(t, at, load, "put", "--target", "leader", "--rate", "100", "--duration", "2s", "--warm-up", "200ms", "--clean"), "with p50")
		t.Logf("predicted %v, measured %v", predicted, p50)
		if math.Abs(float64(p50-predicted)) > float64(predicted)/3 {
			t.Error("the prediction is off by over a third")
		}
	}

	t.Run("equal hosts", func(t *testing.T) {
		advice := map[string]bool{}
		for range 5 {
			report := measure(t, "--p99-max=1s", "--rate-max=100", "--out", "equal")
			contains(t, report, "After the worst loss", rack)
			if !strings.Contains(report, "Improve first: the leader's CPU") {
				contains(t, report, "No other leader")
			}
			if strings.Contains(report, "differs from") || strings.Contains(report, "Improve first: the network") {
				t.Error("the report blames equal hosts")
			}
			advice[regexp.MustCompile(`Improve first: [^.]*`).FindString(report)] = true
		}
		if len(advice) > 1 {
			t.Errorf("the advice differs between runs: %v", advice)
		}
	})
	t.Run("one pause", func(t *testing.T) {
		lead(t, members[0])
		pause := "kill -STOP " + members[0].pid() + "; sleep 0.15; kill -CONT " + members[0].pid()
		var report bytes.Buffer
		search := command("--rate", "50", "--rate-max", "200", "--p99-max", "50ms", "--duration", "3s")
		search.Stdout = &report
		lines := bufio.NewScanner(member.Must(search.StderrPipe()))
		member.Must(0, search.Start())
		for lines.Scan() {
			if strings.Contains(lines.Text(), " 50/s offered") {
				// The next rate has a warm-up.
				members[0].run("sleep 1; " + pause)
			}
		}
		member.Must(0, search.Wait())
		contains(t, report.String(), "100/s held only when repeated", "waiting for a pause of m0", "ended at --rate-max")
	})
	t.Run("far leader", func(t *testing.T) {
		for _, h := range members[1:] {
			h.impair(t, member.Impairment{Delay: 2 * time.Millisecond})
		}
		members[0].impair(t, member.Impairment{Delay: 15 * time.Millisecond})
		lead(t, members[0])
		report := measure(t, "--p99-max=1s", "--rate-max=100", "--baseline", "equal")
		// The faster of the two equal members comes first.
		contains(t, strings.Replace(report, "m2 or m1", "m1 or m2", 1), "Move the leader from m0 to m1 or m2", "m0 differs from its peers", "Saved: ")
		lead(t, members[1])
		comesTrue(t, timeAfter(t, report, "a put then takes about"), members...)
	})
	t.Run("slower links", func(t *testing.T) {
		lead(t, members[0])
		members[2].impair(t, member.Impairment{Delay: 50 * time.Millisecond})
		member.Await(t, func() error {
			advice := cli(t, members, kontiki, "tune")
			estimate := regexp.MustCompile(`\d+ ms \(failover in about [^,]*`).FindString(advice)
			t.Log(estimate)
			timeout := timeAfter(t, " "+estimate, "^")
			if failover := timeAfter(t, estimate, `about(?: \d+ to)?`); failover < timeout+400*time.Millisecond {
				return fmt.Errorf("the estimate lacks four round trips: %s", advice)
			}
			return nil
		})
	})
	t.Run("narrow links", func(t *testing.T) {
		for _, h := range members {
			h.network(t, "tc qdisc add dev eth0 root tbf rate 10mbit burst 3kb latency 500ms")
			t.Cleanup(func() { h.network(t, "tc qdisc delete dev eth0 root") })
		}
		contains(t, measure(t, "--p99-max=1s", "--rate-max=15", "--duration=3s", "--value-size", "16384"), "check its bandwidth")
	})
	t.Run("lost packets", func(t *testing.T) {
		app.impair(t, member.Impairment{Loss: 0.015})
		report := measure(t, "--p99-max=100ms", "--rate-max=100", "--duration=3s")
		contains(t, report, "waiting for the connection to", "Check the network")
	})
	t.Run("firewall", func(t *testing.T) {
		for _, h := range members {
			h.network(t, "nft 'add table ip wall; add chain ip wall incoming { type filter hook input priority 0; };"+
				"add rule ip wall incoming ip saddr 10.0.2.0/24 tcp dport 2379 reject'")
			t.Cleanup(func() { h.network(t, "nft delete table ip wall") })
		}
		if floor := timeAfter(t, measure(t, "--p99-max=1s", "--rate-max=100"), "floor of"); floor > 100*time.Millisecond {
			t.Errorf("the floor is %v", floor)
		}
	})
	t.Run("slow spare disk", func(t *testing.T) {
		members[2].setSyncTime(t, 20*time.Millisecond)
		member.Must(s.connect(members[2]).Get(t.Context(), "k"))
		lead(t, members[0])
		report := measure(t, "--p99-max=1s", "--rate-max=100", "--baseline", "equal", "--require", "after-loss<15ms")
		contains(t, report, "m2 differs from its peers: its disk", "after-loss<15ms is not met", "sync at m2")
		members[1].run("systemctl stop kontiki")
		comesTrue(t, timeAfter(t, report, "a put may take about"), members[0], members[2])
	})
}
