//go:build hosts

// Package hosts tests the package, the image and `kontiki deploy` with a real systemd, sshd and container runtime. It needs root
// on Debian. All processes, mounts and addresses are in namespaces that end with the tests.
package hosts

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

const deployTools = "../../../../tools/deploy/"

// freezePackages replaces dpkg's database with a copy, and then runs its arguments. Other sections of tools/test may install
// packages meanwhile, and the hosts would see their half-written records. After the mount, "." is still the original.
const freezePackages = `mkdir -p ../../../../target
flock ../../../../target/apt.lock sh -ec 'cd /var/lib/dpkg; mount -t tmpfs -o mode=755 tmpfs /var/lib/dpkg; cp -a . /var/lib/dpkg'
exec "$0" "$@"`

// TestMain starts the tests again as the first process of new namespaces.
func TestMain(m *testing.M) {
	const inside = "HOSTS_TEST_IS_ISOLATED"
	if os.Getenv(inside) != "" {
		os.Exit(m.Run())
	}
	words := append([]string{"unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", freezePackages}, os.Args...)
	panic(syscall.Exec(member.Must(exec.LookPath("unshare")), words, append(os.Environ(), inside+"=1")))
}

// try returns the output of a program. An error includes it.
func try(program string, arguments ...string) (string, error) {
	out, err := exec.Command(program, arguments...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s %v: %w\n%s", program, arguments, err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func run(t *testing.T, program string, arguments ...string) string {
	t.Helper()
	out, err := try(program, arguments...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Fatalf("%q is missing in:\n%s", part, text)
		}
	}
}

func write(path, text string) { member.Must(0, os.WriteFile(path, []byte(text), 0o600)) }

// host is a running systemd with an address on the bridge of the test.
type host struct {
	t *testing.T
	// root is the path of its root directory, without the overlays.
	name, address, root, sshConfig string
	number                         int
	systemd                        *exec.Cmd
	// cutFrom has the hosts that get none of its packets, also after a reboot.
	cutFrom []*host
	rack    string
	// moreKeys continues its entry in the inventory.
	moreKeys string
	layout
}

// bootHosts returns hosts that accept logins.
func bootHosts(t *testing.T, count int) []*host {
	run(t, "sh", "-ec", "ip link add hub up type bridge; ip link set hub address 02:00:00:00:00:01; ip address add 10.0.0.254/24 dev hub")
	t.Cleanup(func() { run(t, "ip", "link", "delete", "hub") })
	keys := t.TempDir()
	run(t, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", keys+"/key")
	write(keys+"/config", fmt.Sprintf(`User deployer
IdentityFile %[1]s/key
IdentityAgent none
UserKnownHostsFile %[1]s/known
StrictHostKeyChecking accept-new
KexAlgorithms curve25519-sha256
LogLevel error
`, keys))
	var hosts []*host
	for number := range count {
		hosts = append(hosts, boot(t, number+1, keys))
	}
	for _, h := range hosts {
		h.await("true")
	}
	return hosts
}

func boot(t *testing.T, number int, keys string) *host {
	h := &host{t: t, name: fmt.Sprint("m", number-1), address: fmt.Sprint("10.0.0.", number), root: t.TempDir() + "/root",
		sshConfig: keys + "/config", number: number}
	h.powerOn()
	return h
}

func (h *host) powerOn() {
	t := h.t
	h.systemd = exec.Command("./boot", filepath.Dir(h.root), fmt.Sprint(h.number), run(t, "cat", filepath.Dir(h.sshConfig)+"/key.pub"))
	h.systemd.Stderr = os.Stderr
	h.systemd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWNET | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC,
		// After the clone, so that the new control group is the root.
		Unshareflags: syscall.CLONE_NEWCGROUP,
		UseCgroupFD:  true,
		CgroupFD:     int(controlGroup(t).Fd()),
		Setsid:       true,
	}
	member.Must(0, h.systemd.Start())
	t.Cleanup(func() {
		if t.Failed() && h.isOn() {
			journal, _ := h.try("journalctl --lines 25 --output cat --unit 'kontiki*'")
			t.Logf("%s:\n%s", h.address, journal)
		}
		h.powerOff()
	})
	// The hardware address is fixed, because the neighbours remember it across a reboot.
	run(t, "sh", "-ec", fmt.Sprintf("ip link add to%[1]d up master hub type veth peer eth0 address 02:00:00:00:01:%02[2]x netns %[1]d",
		h.systemd.Process.Pid, h.number))
	h.cut(h.cutFrom)
	h.ip("address add "+h.address+"/24 dev eth0", "address add "+h.peerAddress()+"/24 dev eth0", "link set eth0 up")
}

func (h *host) isOn() bool { return h.systemd.ProcessState == nil }

// ip changes the network of the host.
func (h *host) ip(commands ...string) {
	run(h.t, "sh", "-ec", `echo "$1" | nsenter --net --target "$0" ip -batch -`, fmt.Sprint(h.systemd.Process.Pid), strings.Join(commands, "\n"))
}

// cut drops the host's packets to exactly these hosts.
func (h *host) cut(others []*host) {
	commands := []string{"route flush table all type blackhole"}
	for _, other := range others {
		commands = append(commands, "route add blackhole "+other.address, "route add blackhole "+other.peerAddress())
	}
	h.cutFrom = others
	h.ip(commands...)
}

// controlGroup makes a group below that of the test.
func controlGroup(t *testing.T) *os.File {
	mount := run(t, "findmnt", "--first-only", "--noheadings", "--types", "cgroup2", "--output", "target")
	own := run(t, "sed", "-n", "s/^0:://p", "/proc/self/cgroup")
	group := member.Must(os.Open(member.Must(os.MkdirTemp(filepath.Join(mount, own), "kontiki-host"))))
	t.Cleanup(func() {
		_ = group.Close()
		run(t, "find", group.Name(), "-type", "d", "-delete")
	})
	return group
}

// powerOff kills all processes of the host. A second call does nothing.
func (h *host) powerOff() {
	if !h.isOn() {
		return
	}
	// Fails unless the test shares connections.
	_, _ = try("ssh", "-F", h.sshConfig, "-O", "exit", h.address)
	// First, so that peers see no connection close.
	_, _ = try("ip", "link", "delete", fmt.Sprint("to", h.systemd.Process.Pid))
	_ = h.systemd.Process.Kill()
	_ = h.systemd.Wait()
}

// lose powers the host off, and spares ssh its timeouts.
func (h *host) lose() {
	h.powerOff()
	h.cutFromOperator()
}

func (h *host) cutFromOperator() {
	run(h.t, "ip", "route", "add", "unreachable", h.address)
	h.t.Cleanup(func() { run(h.t, "ip", "route", "delete", h.address) })
}

// eraseSystem makes the next boot that of a new system. Only the data disk stays, at unmountedDisk.
func (h *host) eraseSystem() {
	h.powerOff()
	member.Must(0, os.Rename(h.root+mountPoint, h.root+unmountedDisk))
	for _, path := range []string{"../upper", "../scratch", "installed", "var/log", "var/lib/systemd", mountPoint + "-backups", mountPoint + "-previous"} {
		member.Must(0, os.RemoveAll(filepath.Join(h.root, path)))
	}
	run(h.t, "ssh-keygen", "-R", h.address, "-f", filepath.Dir(h.sshConfig)+"/known")
}

// try runs a script as root on the host.
func (h *host) try(script string) (string, error) {
	return try("ssh", "-F", h.sshConfig, h.address, "$([ $USER = root ] || echo sudo) sh -ec '"+strings.ReplaceAll(script, "'", `'\''`)+"'")
}

func (h *host) run(script string) string {
	h.t.Helper()
	out, err := h.try(script)
	if err != nil {
		h.t.Fatal(err)
	}
	return out
}

// await repeats a script until it succeeds.
func (h *host) await(script string) {
	h.t.Helper()
	member.Await(h.t, func() error {
		_, err := h.try(script)
		if err != nil {
			// Each attempt costs a login.
			<-time.After(300 * time.Millisecond)
		}
		return err
	})
}

// pid returns the process id of the member, or "0".
func (h *host) pid() string { return h.run("systemctl show --value --property MainPID kontiki") }
