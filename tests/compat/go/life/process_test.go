package life

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

const (
	// waitTimeout bounds every wait; generous, for loaded machines.
	waitTimeout = 90 * time.Second
	// panicExitCode is that of a Rust program whose panic unwinds.
	panicExitCode = 101
)

// process is a member or a command.
type process struct {
	cmd *exec.Cmd
	// log is the file with both of its outputs.
	log string
	// running ends at the exit.
	running context.Context
	// wasKilled is set if the test has ended the process.
	wasKilled bool
}

func (l *life) spawn(program string, arguments ...string) *process {
	running, exit := context.WithCancel(context.Background())
	p := &process{cmd: exec.Command(program, arguments...), running: running}
	p.log = filepath.Join(l.directory, fmt.Sprintf("%d.log", len(l.processes)))
	log := member.Must(os.Create(p.log))
	defer log.Close()
	p.cmd.Dir, p.cmd.Env, p.cmd.Stdout, p.cmd.Stderr = l.directory, []string{"TMPDIR=" + l.directory}, log, log
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	member.Must(0, p.cmd.Start())
	go func() {
		_ = p.cmd.Wait()
		exit()
	}()
	l.processes = append(l.processes, p)
	return p
}

// command starts a command of Kontiki.
func (l *life) command(arguments ...string) *process {
	l.note("kontiki %s", strings.Join(arguments, " "))
	return l.spawn(l.kontiki.Binary, arguments...)
}

// asRoot adds the flags with which a command reaches a cluster.
func asRoot(c cluster, arguments ...string) []string {
	return append(arguments, "--endpoints", c.urls(), "--user=root:"+model.RootPassword, "--dial-timeout=60s", "--command-timeout=60s")
}

func (p *process) hasExited() bool { return p.running.Err() != nil }

func (p *process) kill() {
	if !p.hasExited() {
		p.wasKilled = true
		_ = p.cmd.Process.Kill()
		<-p.running.Done()
	}
}

func (p *process) output() string { return string(member.Must(os.ReadFile(p.log))) }

// String returns the command line and the end of the output.
func (p *process) String() string {
	const sizeMax = 3000
	output := p.output()
	return fmt.Sprintf("%s %s\n%s", filepath.Base(p.cmd.Path), strings.Join(p.cmd.Args[1:], " "), output[max(0, len(output)-sizeMax):])
}

func (l *life) awaitExit(p *process) {
	select {
	case <-p.running.Done():
	case <-time.After(waitTimeout):
		l.fail("no exit within %v: %v", waitTimeout, p)
	}
}

// succeeded waits for the exit. A process that fails by itself must name a cause, and must not crash.
func (l *life) succeeded(p *process) bool {
	l.awaitExit(p)
	code := p.cmd.ProcessState.ExitCode()
	if code == 0 || p.wasKilled {
		return code == 0
	}
	lines := strings.Split(strings.TrimSpace(p.output()), "\n")
	cause := lines[len(lines)-1]
	if code < 0 || code == panicExitCode || cause == "" {
		l.fail("crash, or error without a cause (%v): %v", p.cmd.ProcessState, p)
	}
	l.note("  exit %d: %.400s", code, cause)
	return false
}

func (l *life) mustSucceed(p *process) {
	if !l.succeeded(p) {
		l.fail("error without a fault: %v", p)
	}
}

// terminate sends SIGTERM, and expects the exit code 0.
func (l *life) terminate(p *process) {
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	l.mustSucceed(p)
}

// await repeats an attempt until it returns nil or a mismatch, and returns that.
func (l *life) await(attempt func() error) error {
	const intervalMax = 50 * time.Millisecond
	deadline := time.Now().Add(waitTimeout)
	for interval := time.Millisecond; ; interval = min(interval*3/2, intervalMax) {
		err := attempt()
		if err == nil || errors.As(err, new(model.Mismatch)) {
			return err
		}
		if time.Now().After(deadline) {
			l.fail("still after %v: %v", waitTimeout, err)
		}
		<-time.After(interval)
	}
}

// awaitSuccess is like await, and fails at a mismatch.
func (l *life) awaitSuccess(attempt func() error) {
	if err := l.await(attempt); err != nil {
		l.fail("%v", err)
	}
}
