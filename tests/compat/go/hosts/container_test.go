//go:build hosts

package hosts

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// container runs the programs of an image under bubblewrap: as its user, with a read-only root, without capabilities, and
// with only the system calls of Podman's default profile.
type container struct {
	image
	t *testing.T
	// mounts are arguments of bwrap.
	mounts []string
	// network is a process in the network namespace to use.
	network int
	// etc has the files of /etc, and the seccomp filter.
	etc string
}

func newContainer(t *testing.T, of image) *container {
	c := &container{image: of, t: t, network: os.Getpid(), etc: publicDirectory(t)}
	c.writeEtc("filter", string(defaultFilter(t)))
	for path := range of.Volumes {
		c.mounts = append(c.mounts, "--bind", of.volume(t, path), path)
	}
	return c
}

func publicDirectory(t *testing.T) string {
	directory := member.Must(os.MkdirTemp("", "kontiki-image-"))
	member.Must(0, os.Chmod(directory, 0o755))
	t.Cleanup(func() { member.Must(0, os.RemoveAll(directory)) })
	return directory
}

// volume returns a new volume, which begins as a copy of the image's directory.
func (i image) volume(t *testing.T, path string) string {
	volume := publicDirectory(t) + "/volume"
	run(t, "cp", "-a", i.root+path, volume)
	return volume
}

func (i image) ids() (uid, gid int) {
	if i.User != "" {
		member.Must(fmt.Sscanf(i.User, "%d:%d", &uid, &gid))
	}
	return uid, gid
}

func (c *container) writeEtc(name, text string) {
	member.Must(0, os.WriteFile(c.etc+"/"+name, []byte(text), 0o644))
}

func (c *container) command(words ...string) *exec.Cmd {
	uid, gid := c.ids()
	arguments := strings.Fields(fmt.Sprintf("--net --target %d --setuid %d --setgid %d bwrap --unshare-pid --as-pid-1 "+
		"--die-with-parent --cap-drop ALL --seccomp 3 --clearenv --ro-bind %s / --proc /proc --dev /dev --ro-bind %s /etc --chdir /%s",
		c.network, uid, gid, c.root, c.etc, c.WorkingDir))
	for _, variable := range c.Env {
		name, value, _ := strings.Cut(variable, "=")
		arguments = append(arguments, "--setenv", name, value)
	}
	cmd := exec.Command("nsenter", slices.Concat(arguments, c.mounts, words)...)
	filter := member.Must(os.Open(c.etc + "/filter"))
	c.t.Cleanup(func() { _ = filter.Close() })
	cmd.ExtraFiles = []*os.File{filter}
	return cmd
}

// start starts the main process. The result stops it with SIGTERM, and expects the exit code 0.
func (c *container) start(words ...string) (stop func()) {
	cmd := c.command(words...)
	cmd.Stderr = c.t.Output()
	member.Must(0, cmd.Start())
	c.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return func() {
		// bwrap passes no signals on.
		child := run(c.t, "cat", fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", cmd.Process.Pid))
		member.Must(0, syscall.Kill(member.Must(strconv.Atoi(child)), syscall.SIGTERM))
		if err := cmd.Wait(); err != nil {
			c.t.Fatal(err)
		}
	}
}

// await repeats a command until it succeeds, and returns its output.
func (c *container) await(words ...string) (text string) {
	c.t.Helper()
	member.Await(c.t, func() error {
		out, err := c.command(words...).CombinedOutput()
		if text = string(out); err != nil {
			return fmt.Errorf("%v: %w\n%s", words, err, out)
		}
		return nil
	})
	return text
}

var compiledFilter []byte

// defaultFilter returns a BPF program that allows the calls which Podman's default profile allows without a condition on
// arguments or capabilities. All other calls fail with ENOSYS.
func defaultFilter(t *testing.T) []byte {
	if compiledFilter != nil {
		return compiledFilter
	}
	const loadNumber, jumpIfEqual, finish, allow, fail = 0x20, 0x15, 0x06, 0x7fff0000, 0x50000
	type profile struct {
		Syscalls []struct {
			Action   string
			Names    []string
			Args     []any
			Includes struct{ Caps []string }
		}
	}
	program := []syscall.SockFilter{{Code: loadNumber}}
	for _, rule := range parse[profile](run(t, "cat", "/usr/share/containers/seccomp.json")).Syscalls {
		if rule.Action != "SCMP_ACT_ALLOW" || len(rule.Args)+len(rule.Includes.Caps) > 0 {
			continue
		}
		for _, name := range rule.Names {
			// Calls of other architectures have negative numbers.
			if number := member.Must(strconv.Atoi(run(t, "scmp_sys_resolver", name))); number >= 0 {
				program = append(program, syscall.SockFilter{Code: jumpIfEqual, Jf: 1, K: uint32(number)}, syscall.SockFilter{Code: finish, K: allow})
			}
		}
	}
	// The profile allows sockets with a condition that excludes only the audit log.
	socket := syscall.SockFilter{Code: jumpIfEqual, Jf: 1, K: syscall.SYS_SOCKET}
	program = append(program, socket, syscall.SockFilter{Code: finish, K: allow}, syscall.SockFilter{Code: finish, K: fail | uint32(syscall.ENOSYS)})
	compiledFilter = member.Must(binary.Append(nil, binary.NativeEndian, program))
	return compiledFilter
}
