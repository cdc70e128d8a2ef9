//go:build guest

// Package guest runs members on Debian's kernels, under QEMU's software emulation. A guest cannot open connections to the
// outside. See docs/internals/testing.md.
package guest

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	tools = "../../../../tools/"
	// patience limits each wait. Emulation on a busy machine is a hundred times slower than a server.
	patience   = 15 * time.Minute
	membersMax = 3
)

var (
	kernels     = []string{"6.1", "6.12"}
	fileSystems = []string{"ext4", "xfs"}
	// mkfs has commands for file systems that need no background work.
	mkfs = map[string]string{"ext4": "mkfs.ext4 -q -F -N 4096 -J size=16 -E lazy_itable_init=0", "xfs": "mkfs.xfs -q -f"}
)

// host runs a program on this machine, and returns its standard output.
func host(t *testing.T, program string, arguments ...string) string {
	t.Helper()
	var problems strings.Builder
	command := exec.Command(program, arguments...)
	command.Stderr = &problems
	out, err := command.Output()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", program, arguments, err, &problems)
	}
	return strings.TrimSpace(string(out))
}

func contains(t *testing.T, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Fatalf("%q is missing in:\n%s", part, text)
	}
}

// await repeats a check until it succeeds.
func await(t *testing.T, check func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for err := check(ctx); err != nil; err = check(ctx) {
		select {
		case <-time.After(250 * time.Millisecond):
		case <-ctx.Done():
			t.Fatal(err)
		}
	}
}

// machine describes a guest. Each has one CPU and an empty NVMe disk.
type machine struct {
	kernel, commandLine string
	// fileSystem is that of the NVMe disk, ext4 by default.
	fileSystem string
	// files are copied into the root of the initramfs.
	files []string
	// drives has QEMU's options for /dev/vda and the following disks.
	drives []string
}

type guest struct {
	// endpoints are addresses of this machine that lead to the members' client ports.
	endpoints []string
	// peerAddress is the loopback address at which members reach each other.
	peerAddress string
	commands    io.Writer
	output      *os.File
	lines       *bufio.Scanner
}

// boot returns a guest that accepts commands.
func (m machine) boot(t *testing.T) *guest {
	directory, kernel := t.TempDir(), host(t, tools+"fetch-guest", "kernel", m.kernel)
	for _, file := range m.files {
		host(t, "install", "-D", "--target-directory", directory+"/root", file)
	}
	host(t, "./pack", directory, kernel, member.Subject(t).Binary)
	host(t, "truncate", "--size", "8G", directory+"/nvme")
	host(t, "sh", "-c", mkfs[cmp.Or(m.fileSystem, "ext4")]+` "$0"`, directory+"/nvme")
	g, network := &guest{peerAddress: "127.0.0.1"}, "user,model=virtio-net-pci,restrict=on"
	for number := range membersMax {
		g.endpoints = append(g.endpoints, member.FreeAddress(t))
		network += fmt.Sprintf(",hostfwd=tcp:%s-:%d", g.endpoints[number], clientPort+number)
	}
	qemu := exec.Command("qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", "1536M", "-nic", network,
		// Without vector extensions: checksums from tables are faster than emulated instructions.
		"-accel", "tcg", "-cpu", "qemu64,+rdrand",
		// While the guest works, its clock counts instructions. So its timeouts do not depend on the load of this machine.
		"-icount", "shift=2",
		"-serial", "file:"+directory+"/console", "-serial", "stdio",
		"-drive", "if=none,id=nvme,format=raw,cache=unsafe,file="+directory+"/nvme", "-device", "nvme,serial=1,drive=nvme",
		"-kernel", kernel+"/vmlinux", "-initrd", directory+"/initramfs",
		// With fixed addresses, QEMU translates a program only once. The checks of timers fail on a busy machine.
		"-append", "console=ttyS0 quiet norandmaps mitigations=off cryptomgr.notests init_on_alloc=0 no_timer_check tsc=reliable "+
			"nvme_core.io_timeout=600 "+m.commandLine)
	for _, drive := range m.drives {
		qemu.Args = append(qemu.Args, "-drive", "if=virtio,format=raw,"+drive)
	}
	qemu.Stderr, qemu.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	g.commands, g.output = member.Must(qemu.StdinPipe()), member.Must(qemu.StdoutPipe()).(*os.File)
	g.lines = bufio.NewScanner(g.output)
	member.Must(0, qemu.Start())
	t.Cleanup(func() {
		_ = qemu.Process.Kill()
		_ = qemu.Wait()
		if t.Failed() {
			t.Log("console:\n" + host(t, "tail", "--lines", "40", directory+"/console"))
		}
	})
	g.awaitBoot(t)
	release := g.run(t, "uname -r")
	contains(t, release, m.kernel+".")
	t.Log("Linux", release)
	return g
}

func (g *guest) awaitBoot(t *testing.T) {
	t.Helper()
	g.read(t)
}

// read returns the output up to the next exit status, and that status.
func (g *guest) read(t *testing.T) (out, status string) {
	t.Helper()
	member.Must(0, g.output.SetReadDeadline(time.Now().Add(patience)))
	for g.lines.Scan() {
		line, status, isLast := strings.Cut(g.lines.Text(), "@exit ")
		out += line + "\n"
		if isLast {
			return strings.TrimSpace(out), status
		}
	}
	t.Fatalf("the guest has exited or does not respond: %v\n%s", g.lines.Err(), out)
	return "", ""
}

// try runs a script as root in the guest. An error includes its output.
func (g *guest) try(t *testing.T, script string) (string, error) {
	t.Helper()
	if _, err := fmt.Fprintf(g.commands, "(set -e\n%s\n) </dev/null; echo @exit $?\n", script); err != nil {
		t.Fatal("the guest has exited: ", err)
	}
	out, status := g.read(t)
	if status != "0" {
		return out, fmt.Errorf("%s: exit status %s\n%s", script, status, out)
	}
	return out, nil
}

func (g *guest) run(t *testing.T, script string) string {
	t.Helper()
	out, err := g.try(t, script)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// await repeats a script until it succeeds.
func (g *guest) await(t *testing.T, script string) {
	t.Helper()
	await(t, func(context.Context) error {
		_, err := g.try(t, script)
		return err
	})
}
