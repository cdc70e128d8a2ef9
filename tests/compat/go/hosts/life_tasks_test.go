//go:build hosts

package hosts

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

const revisionBumpMin = 1_000_000_000

// attempt runs a command with --apply, after the interruption of the step.
func (l *life) attempt(flags ...string) (string, error) {
	l.deb = l.versions + "/" + l.version + ".tar.gz"
	l.more = fmt.Sprintf("settings: {cores: 1, bcrypt-cost: 4, wal-write: written, heartbeat-interval: 200, election-timeout: 1500, max-txn-ops: %d}\n", l.txnOpsMax) +
		"backup: {schedule: '2099-01-01', keep: 1}\nclients: [{name: app, address: " + l.app.address + "}]"
	flags = append(flags, "--patience=90")
	if l.interruption != uninterrupted && l.program == "" {
		l.interruptAnywhere(flags)
	}
	return l.try(append(flags, "--apply")...)
}

func (l *life) deploy(flags ...string) {
	l.t.Helper()
	if _, err := l.attempt(flags...); err != nil {
		l.t.Fatalf("deploy %v has failed", flags)
	}
}

// interruptAnywhere kills a command during a step of one of its rounds, unless it has too few rounds.
func (l *life) interruptAnywhere(flags []string) {
	round, position := 1, l.Random.IntN(1000)
	if slices.Contains([]string{"--rotate-ca", "--restore", "--recover", "--replace-ca"}, flags[0]) {
		round += l.Random.IntN(2)
	}
	delay := time.Duration(l.Random.Int64N(int64(500 * time.Millisecond)))
	l.interruptIf(func(line string) bool {
		var number, count int
		var name string
		if _, err := fmt.Sscanf(line, "%d/%d %s", &number, &count, &name); err != nil || number != 1+position%count {
			return false
		}
		if round--; round > 0 {
			return false
		}
		<-time.After(delay)
		l.t.Log(l.interruption)
		if h := l.named(name[:len(name)-1]); l.interruption == rebooted && h.isOn() {
			h.powerOff()
			h.powerOn()
		}
		return true
	}, flags...)
	l.interruption = uninterrupted
	awaitBoot(where(l.hosts, (*host).isOn))
}

// awaitBoot waits until systemd has tried to start each unit.
func awaitBoot(hosts []*host) {
	for _, h := range hosts {
		h.await("systemctl is-active multi-user.target")
	}
}

func (l *life) named(name string) *host {
	return where(l.hosts, func(h *host) bool { return h.name == name })[0]
}

func (l *life) create() {
	l.deploy()
	if l.program != "" {
		// The hosts keep the released package until an upgrade.
		l.program = ""
		l.deploy()
	}
	l.issue()
	for wantsAuth := !l.OneIn(4); wantsAuth && !l.State.HasAuth(); {
		l.perform(l.hosts, l.DrawAuthChange())
	}
	l.perform(l.hosts, l.DrawPut())
}

func (l *life) change() {
	l.txnOpsMax++
	l.deployUnderWrites()
}

func (l *life) restart() {
	const invocation = "systemctl show --property InvocationID kontiki"
	before := map[*host]string{}
	for _, h := range l.hosts {
		before[h] = h.run(invocation)
	}
	l.deployUnderWrites("--restart")
	for h, id := range before {
		if h.run(invocation) == id {
			l.t.Errorf("%s was not restarted", h.name)
		}
	}
}

func (l *life) upgrade() {
	l.version = map[string]string{"released": "current", "current": "next", "next": "current"}[l.version]
	l.deployUnderWrites()
}

func (l *life) replace() {
	l.retire(l.shuffled(l.hosts)[:1])
	l.deployUnderWrites()
}

// retire lists a new host for each of these.
func (l *life) retire(hosts []*host) {
	for _, h := range hosts {
		l.hostCount++
		l.hosts, l.retired = append(l.hosts, boot(l.t, l.hostCount, filepath.Dir(h.sshConfig))), append(l.retired, h)
		delete(l.data, h)
	}
	added := l.hosts[len(l.hosts)-len(hosts):]
	awaitBoot(added)
	l.provide(added)
}

func (l *life) rotate() {
	l.revoked = append(l.revoked, l.credentials(rootFile).Certificates...)
	if l.OneIn(3) {
		l.deployUnderWrites("--rotate-ca", "--pause")
	}
	l.deployUnderWrites("--rotate-ca")
	l.issue()
}

func (l *life) issue() { member.Must(l.try("--issue", "stranger")) }

// restoreAny takes a serving cluster back to a backup of any history.
func (l *life) restoreAny() {
	seen := l.State.Revision
	l.restore(model.OneOf(l.Random, l.usableBackups()...))
	if l.State.Revision <= seen {
		l.t.Fatalf("the revision went back from %d to %d", seen, l.State.Revision)
	}
}

func (l *life) restore(b backup) {
	l.deploy("--restore", b.source())
	l.beginHistory(b.state)
}

// beginHistory expects a new cluster with this state, at a much higher revision.
func (l *life) beginHistory(s *model.State) {
	revision := l.status(without(l.hosts, l.retired)[0]).Header.Revision
	l.State = s.Bumped(max(revision-s.Revision, revisionBumpMin))
	l.history++
}
