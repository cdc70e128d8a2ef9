// Package kubernetes runs control planes of Kubernetes on Kontiki, with the certificates and manifests that kubeadm writes.
//
// Each host is a network and a mount namespace. There is no container engine: the tests run the commands of the static pods.
// They need root, and Kubernetes' programs in the directory KUBERNETES_BIN: `tools/test kubernetes`.
package kubernetes

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// insideVariable is set in the process that has its own network.
const insideVariable = "KONTIKI_TESTS_INSIDE"

// TestMain runs the tests in a new network namespace, whose bridge connects the hosts.
func TestMain(m *testing.M) {
	if os.Getenv(insideVariable) != "" {
		os.Exit(m.Run())
	}
	if _, err := os.Stat(program("kubeadm")); err != nil || os.Geteuid() != 0 {
		fmt.Fprintln(os.Stderr, "these tests need root, and kubeadm, kube-apiserver, kube-controller-manager and kube-scheduler in "+
			"the directory KUBERNETES_BIN. conda-forge has them in kubernetes-server; `tools/test kubernetes` installs that")
		os.Exit(1)
	}
	const network = `ip link set lo up && ip link add name hosts type bridge && ip link set hosts up &&
		ip address add 192.0.2.254/24 dev hosts && exec "$@"`
	cmd := exec.Command("sh", append([]string{"-c", network, "sh"}, os.Args...)...)
	cmd.Env = append(os.Environ(), insideVariable+"=1")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func program(name string) string { return filepath.Join(os.Getenv("KUBERNETES_BIN"), name) }

// host is a machine with its own address, /etc and /var/lib.
type host struct {
	t             *testing.T
	name, address string
	// dir has its logs and its /var/lib.
	dir string
	// pid is that of a process that keeps its namespaces.
	pid int
	*kubelet
}

// newHosts makes hosts with the addresses 192.0.2.1 and so on.
func newHosts(t *testing.T, count int) []*host {
	t.Helper()
	var hosts []*host
	for number := 1; number <= count; number++ {
		h := &host{t: t, name: fmt.Sprint("host", number), address: fmt.Sprint("192.0.2.", number), dir: t.TempDir()}
		keeper := exec.Command("sleep", "infinity")
		keeper.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
		member.Must(0, keeper.Start())
		h.pid = keeper.Process.Pid
		t.Cleanup(func() {
			run(t, exec.Command("ip", "link", "delete", h.name))
			_ = keeper.Process.Kill()
			_ = keeper.Wait()
		})
		run(t, exec.Command("sh", "-ec", `ip link add name "$1" type veth peer name eth0 netns "$2"
			ip link set "$1" master hosts up; ip neighbour flush dev hosts`, "sh", h.name, fmt.Sprint(h.pid)))
		h.run("sh", "-ec", `ip link set lo up; ip link set eth0 up; ip address add "$1/24" dev eth0; ip route add default via 192.0.2.254
			cd "$2"; mkdir changes lib; mount -t tmpfs none changes; mkdir changes/etc changes/work
			mount -t overlay -o "lowerdir=/etc,upperdir=$2/changes/etc,workdir=$2/changes/work" none /etc
			mkdir -p /etc/kubernetes; mount -t tmpfs none /etc/kubernetes; mount --bind lib /var/lib`, "sh", h.address, h.dir)
		h.kubelet = startKubelet(h)
		hosts = append(hosts, h)
	}
	return hosts
}

// command runs on the host.
func (h *host) command(words ...string) *exec.Cmd {
	cmd := exec.Command("nsenter", append([]string{"--target", fmt.Sprint(h.pid), "--net", "--mount", "--"}, words...)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	// It must not outlive a test process that was killed.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (h *host) run(words ...string) string {
	h.t.Helper()
	return run(h.t, h.command(words...))
}

// path names a file of the host for this process.
func (h *host) path(name string) string { return fmt.Sprintf("/proc/%d/root%s", h.pid, name) }

func (h *host) read(name string) []byte { return member.Must(os.ReadFile(h.path(name))) }

// write replaces a file of the host in one step.
func (h *host) write(name string, content []byte) {
	member.Must(0, os.MkdirAll(filepath.Dir(h.path(name)), 0o700))
	member.Must(0, os.WriteFile(h.path(name)+".new", content, 0o600))
	member.Must(0, os.Rename(h.path(name)+".new", h.path(name)))
}

// copyTo copies files below /etc/kubernetes to another host.
func (h *host) copyTo(other *host, names ...string) {
	for _, name := range names {
		other.write("/etc/kubernetes/"+name, h.read("/etc/kubernetes/"+name))
	}
}

// run returns the output of a command that must succeed.
func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.Output()
	if failed := new(exec.ExitError); errors.As(err, &failed) {
		out = append(out, failed.Stderr...)
	}
	if err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(cmd.Args, " "), err, out)
	}
	return string(out)
}
