//go:build hosts

package hosts

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

// resultsVariable names a directory through which runs share their seeds.
const resultsVariable = "KONTIKI_LIFE_RESULTS"

// TestSeededLife: in any sequence of tasks and outages, the commands of the manual bring a deployed cluster back. It
// keeps its authentication, its good backups, and each acknowledged write that a host still has. An application behind a
// gateway reaches the cluster whenever a majority serves.
//
//	life -> life_plan -> life_tasks, life_outages -> life_backups -> life_clients -> package model
func TestSeededLife(t *testing.T) {
	current, released := member.Subject(t).Binary, os.Getenv("KONTIKI_RELEASED_BIN")
	versions := makeVersions(t, map[string]string{"released": cmp.Or(released, current), "current": current, "next": current})
	results := resultsDirectory(os.Args[0], current, released)
	for _, seed := range model.Seeds(t, defaultSeed()) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if results != "" {
				claim(t, filepath.Join(results, fmt.Sprint(seed)))
			}
			p := drawPlan(seed)
			l := newLife(t, p.size, versions)
			if p.startsReleased && released != "" {
				l.program, l.version = released, "released"
			} else {
				l.layout = p.layout
			}
			l.provide(l.hosts)
			l.run(seed, p.steps)
		})
	}
}

// makeVersions returns a directory with the program NAME/kontiki and the release archive NAME.tar.gz of each version.
// An archive has only a script that starts its program, since copies and digests of programs are slow.
func makeVersions(t *testing.T, programs map[string]string) string {
	directory := t.TempDir()
	for name, program := range programs {
		run(t, "sh", "-ec", `install -D "$2" "$0/$1/kontiki"; cd "$0"; chmod 755 .; mkdir "$1/bin"
			printf '#!/bin/sh\nexec /versions/%s/kontiki "$@"\n' "$1" >"$1/bin/kontiki"; tar -czf "$1.tar.gz" "$1/bin"`, directory, name, program)
	}
	return directory
}

// resultsDirectory returns the directory for the results of exactly these programs, or "".
func resultsDirectory(programs ...string) string {
	parent := os.Getenv(resultsVariable)
	if parent == "" {
		return ""
	}
	digest := sha256.New()
	for _, program := range programs {
		if program != "" {
			digest.Write(member.Must(os.ReadFile(program)))
		}
	}
	directory := fmt.Sprintf("%s/%.6x", parent, digest.Sum(nil))
	member.Must(0, os.MkdirAll(directory, 0o755))
	return directory
}

// claim ends a test that has a result, or that another process runs. Otherwise the file gets its result.
func claim(t *testing.T, path string) {
	file := member.Must(os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644))
	t.Cleanup(func() { _ = file.Close() })
	err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		t.Skip("another process runs this seed")
	}
	member.Must(0, err)
	switch string(member.Must(io.ReadAll(file))) {
	case "":
	case "passed\n":
		t.Skip("passed in an earlier run")
	default:
		t.Fatalf("failed in an earlier run; delete %s to repeat it", path)
	}
	t.Cleanup(func() {
		result := "passed\n"
		if t.Failed() {
			result = "failed\n"
		}
		member.Must(file.WriteString(result))
	})
}

// life is the run of one seed. State has all acknowledged writes.
type life struct {
	*site
	model.Generator
	// versions is the directory of makeVersions.
	versions string
	// version and txnOpsMax are those of the inventory.
	version   string
	txnOpsMax int
	hostCount int
	layout    layout
	// app is a client host. The Unix socket appSocket leads to its gateway.
	app       *host
	appSocket string

	// data has the state on each host's disk. A host without its disk is missing.
	data map[*host]*model.State
	// history counts the restores and recoveries.
	history int
	backups []backup
	// offSite is the copy of a backup on the operator's machine.
	offSite backup
	// revoked has root's certificates from replaced CAs.
	revoked []tls.Certificate
	// interruption is still to come in the running step.
	interruption interruption
}

func newLife(t *testing.T, size int, versions string) *life {
	hosts := bootHosts(t, size+1)
	l := &life{site: &site{t: t, directory: t.TempDir(), hosts: hosts[:size:size]}, app: hosts[size], versions: versions,
		version: "current", txnOpsMax: 200, hostCount: len(hosts), data: map[*host]*model.State{}}
	l.State = model.NewState()
	// Handshakes and sudo would take most of the time. The path of a socket must be short.
	sockets, config := member.Must(os.MkdirTemp("", "ssh")), l.hosts[0].sshConfig
	t.Cleanup(func() { _ = os.RemoveAll(sockets) })
	write(config, "User root\n"+run(t, "cat", config)+"\nControlMaster auto\nControlPersist 300\nControlPath "+sockets+"/%h\n")
	l.provide(hosts[size:])
	l.appSocket = sockets + "/gateway"
	tunnel := exec.CommandContext(t.Context(), "ssh", "-F", config, "-S", "none", "-N", "-L", l.appSocket+":"+gatewayAddress, l.app.address)
	member.Must(0, tunnel.Start())
	t.Cleanup(func() { _ = tunnel.Wait() })
	return l
}

// provide gives new hosts their layout, and the programs that the archives start.
func (l *life) provide(hosts []*host) {
	for _, h := range hosts {
		h.layout = l.layout
		run(l.t, "cp", "--archive", "--link", l.versions, h.root+"/versions")
	}
}

func (l *life) run(seed uint64, steps []step) {
	var journal []string
	defer func() {
		if cause := recover(); cause != nil {
			l.t.Errorf("panic: %v", cause)
		}
		if l.t.Failed() {
			l.t.Logf("%s=%d:\n%s", model.SeedsVariable, seed, strings.Join(journal, "\n"))
		}
	}()
	for i, s := range steps {
		journal = append(journal, fmt.Sprintf("step %d on %d hosts %+v with the %s package: %v", i, len(l.hosts), l.layout, l.version, s))
		l.t.Log(journal[i])
		// With numbers of its own, a step does not depend on the timing of earlier steps.
		l.Random, l.interruption = rand.New(rand.NewPCG(seed, uint64(i))), s.interruption
		map[task]func(){create: l.create, change: l.change, restart: l.restart, upgrade: l.upgrade, replace: l.replace, rotate: l.rotate,
			restore: l.restoreAny, repair: func() { l.survive(s.outage) }}[s.task]()
		l.hosts, l.retired = without(l.hosts, l.retired), nil
		l.checkDeployment()
		l.serve(l.hosts)
	}
}

// serve is the time between events: clients write through these hosts, and backup timers fire.
func (l *life) serve(hosts []*host) {
	l.checkData(hosts)
	// Also after a mismatch, to show what it does to the backups.
	l.backUp(l.shuffled(hosts)[:1+l.Random.IntN(2)])
	if l.t.Failed() {
		l.t.FailNow()
	}
	for range 1 + l.Random.IntN(4) {
		l.perform(hosts, model.OneOf(l.Random, l.DrawWrite, l.DrawAuthChange)())
	}
	// States are ordered by their revisions, which a change of users or leases does not raise.
	l.perform(hosts, l.DrawPut())
	l.checkData(hosts)
	l.checkApplication()
}

// checkDeployment expects that the hosts run what the inventory says, and that the command agrees.
func (l *life) checkDeployment() {
	member.Await(l.t, func() error {
		out, err := l.try()
		if err == nil && (strings.Count(out, "Nothing to do") != 2 || strings.Count(out, " healthy") != len(l.hosts) || strings.Contains(out, "unfinished")) {
			return errors.New("the deployment has succeeded, but is incomplete")
		}
		return err
	})
	for _, h := range l.hosts {
		found := h.run(`cd /proc/$(systemctl show --value --property MainPID kontiki); readlink exe; cat cmdline`)
		contains(l.t, found, "/versions/"+l.version, fmt.Sprint("--max-txn-ops=", l.txnOpsMax))
		l.checkRevoked(h)
	}
}

func (l *life) shuffled(hosts []*host) []*host {
	hosts = slices.Clone(hosts)
	l.Random.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	return hosts
}

func without(hosts, others []*host) []*host {
	return where(hosts, func(h *host) bool { return !slices.Contains(others, h) })
}

func where(hosts []*host, keeps func(*host) bool) []*host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return !keeps(h) })
}

func names(hosts []*host) string {
	var all []string
	for _, h := range hosts {
		all = append(all, h.name)
	}
	return strings.Join(all, ",")
}
