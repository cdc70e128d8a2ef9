package life

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

// migration copies the serving cluster, its source, to a new member.
type migration struct {
	*life
	target *node
	// copier is the last `kontiki migrate start`.
	copier *process
	// startFrom and endFrom are the --from of start, and of finish and abort.
	startFrom, endFrom string
	// isForced is set if the source will be lost before the finish.
	isForced bool
}

type migrationStatus struct {
	Phase    string
	Revision int64
	Loading  bool
	// Lag is missing if the source was not read.
	Lag *int64
}

// migrate runs a migration from Kontiki or etcd. If `end` does not promote the new member, the source must still serve.
func (l *life) migrate(end func(*migration) (isPromoted bool)) {
	if l.OneIn(3) {
		l.moveToEtcd()
	}
	m := l.newMigration()
	l.launch(m.target)
	if l.becomesReady(m.target) {
		m.copy()
		if end(m) {
			m.takeOver()
		}
		m.copier.kill()
	} else if l.fault != wrongCluster {
		l.fail("a member has exited without a fault: %v", m.target.process)
	}
	if l.cluster[0] != m.target {
		l.discard(m.target)
		l.check(l.cluster, l.State)
		l.perform(l.DrawPut())
	}
	if l.fault == wrongCluster {
		l.check(l.stranger, l.strangerState)
	}
	if l.cluster[0].kind == l.etcd {
		l.importInPlace()
	}
}

func (l *life) newMigration() *migration {
	if l.fault == wrongHistory && l.cluster[0].kind == l.kontiki {
		// A restore keeps the ids only if the member has founded its cluster alone, as each etcd has.
		l.restoreSource(l.takeSnapshot(l.cluster[0]))
	}
	source := l.cluster.urls()
	m := &migration{life: l, target: l.newNode(l.kontiki), startFrom: source, endFrom: source}
	memberFrom := source
	if l.fault == wrongCluster {
		stranger := l.strangerCluster().urls()
		mixed := oneOf(l, source+","+stranger, stranger+","+source)
		switch l.Random.IntN(5) {
		case 0, 1:
			m.startFrom, m.endFrom = stranger, stranger
		case 2:
			m.startFrom, m.endFrom = mixed, mixed
		case 3:
			m.endFrom = stranger
		default:
			memberFrom = mixed
		}
	} else {
		m.isForced = l.OneIn(4) || l.fault == wrongHistory && l.OneIn(2)
	}
	m.target.flags = []string{"--migrate-from", memberFrom}
	return m
}

// restoreSource replaces the cluster by a lone member with the URLs of its first one.
func (l *life) restoreSource(s snapshot) {
	n := l.successor(l.cluster[0], l.cluster[0].kind)
	if n.kind == l.etcd {
		l.restoreEtcd(n, s)
		return
	}
	l.mustSucceed(l.restoreInto(n, []string{s.path}))
	l.replaceCluster(cluster{n}, s.state)
	l.start(n)
}

// mayFail returns whether the commands have a reason to fail that a repetition does not remove.
func (m *migration) mayFail() bool { return m.fault == wrongCluster || m.fault == wrongHistory }

func (m *migration) run(from string, arguments ...string) *process {
	// A busy machine must not prevent the cut-over. Released programs, which may be under test, lack the flag.
	if arguments[0] == "finish" && m.knowsMaxHold() {
		arguments = append(slices.Clone(arguments), "--max-hold=5m")
	}
	words := asRoot(cluster{m.target}, append([]string{"migrate", "--from", from}, arguments...)...)
	if slices.Contains(words, "--force") {
		// It waits for the dead source, first itself and then through the member, so it keeps the default timeouts.
		words = slices.DeleteFunc(words, func(word string) bool { return strings.Contains(word, "-timeout=") })
	}
	return m.command(words...)
}

func (m *migration) knowsMaxHold() bool {
	help := member.Must(exec.Command(m.kontiki.Binary, "migrate", "finish", "--help").Output())
	return bytes.Contains(help, []byte("--max-hold"))
}

// copy starts the copier, and changes the data meanwhile.
func (m *migration) copy() {
	var earlier snapshot
	if m.fault == wrongHistory {
		earlier = m.takeSnapshot(m.cluster[0])
		m.perform(m.DrawPut(), m.DrawPut())
	}
	m.copier = m.run(m.startFrom, "start")
	if m.fault == kill && m.OneIn(2) {
		m.killAnySide(m.copier)
		m.copier.kill()
		m.copier = m.run(m.startFrom, "start")
	}
	if !m.catchesUp() {
		if m.fault != wrongCluster {
			m.fail("error without a fault: %v", m.copier)
		}
		return
	}
	m.changeData()
	if m.fault == wrongHistory {
		m.switchHistory(earlier)
	}
}

func (m *migration) changeData() {
	switch {
	case m.fault == wrongCluster:
		_ = m.attempt(m.target, m.DrawPut())
	case m.isForced:
		// A forced finish may lack recent leases and users. See "A standby for a second site" in docs/start/migrating.md.
		m.performAt(m.target, m.DrawPut(), m.DrawPut())
		if !m.catchesUp() {
			m.fail("error without a fault: %v", m.copier)
		}
	default:
		m.changeAnything(m.target)
		m.perform(m.DrawWrite())
	}
}

// switchHistory restores the source, which then reaches other data at the revisions of the copy.
func (m *migration) switchHistory(earlier snapshot) {
	m.copier.kill()
	m.restoreSource(earlier)
	for range 1 + m.Random.IntN(8) {
		m.perform(m.DrawPut())
	}
	for range oneOf(m.life, 1, 2) {
		m.copier.kill()
		m.copier = m.run(m.startFrom, "start")
		m.catchesUp()
	}
}

// catchesUp waits until `status` reports no lag, which must be true. Returns false if the copier fails instead.
func (m *migration) catchesUp() bool {
	var isHealthy bool
	m.awaitSuccess(func() error {
		var status migrationStatus
		status, isHealthy = m.status(m.startFrom)
		isCurrent := status.Phase == "following" && !status.Loading && status.Lag != nil && *status.Lag == 0
		// With a wrong name in the member's flag, the copier may run although status reports a fault.
		if isHealthy && isCurrent || m.copier.hasExited() || !isHealthy && m.fault == wrongCluster {
			isHealthy = isHealthy && isCurrent
			return nil
		}
		return fmt.Errorf("the copy does not catch up (%+v): %v", status, m.copier)
	})
	if m.copier.hasExited() && m.succeeded(m.copier) {
		m.fail("the copier has exited with 0 by itself: %v", m.copier)
	}
	if isHealthy && m.fault != wrongCluster {
		if err := m.await(m.compareCopy); err != nil {
			m.fail("status reports no fault and no lag, but in the copy the %v", err)
		}
	}
	return isHealthy
}

// status returns what the command prints, and whether it has exited with 0.
func (m *migration) status(from string) (status migrationStatus, isHealthy bool) {
	length := len(m.journal)
	p := m.run(from, "status", "-w", "json")
	isHealthy = m.succeeded(p)
	m.journal = m.journal[:length]
	for line := range strings.Lines(p.output()) {
		if json.Unmarshal([]byte(line), &status) == nil {
			break
		}
	}
	return status, isHealthy
}

// compareCopy reads the keys of the new member itself, and not those of the source.
func (m *migration) compareCopy() error {
	local := grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, request, response any, connection *grpc.ClientConn,
		invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		return invoke(metadata.AppendToOutgoingContext(ctx, "kontiki-local", "true"), method, request, response, connection, options...)
	})
	return m.target.withClient(func(ctx context.Context, client *clientv3.Client) error {
		return model.Observer{Context: ctx, Root: client, Want: m.State}.CompareRange(clientv3.WithSerializable())
	}, local)
}

// killAnySide kills a command, the new member or the source, and starts the killed members again.
func (m *migration) killAnySide(p *process) {
	nodes := oneOf(m.life, nil, nil, cluster{m.target}, m.cluster)
	// Before a forced finish, the source is down and stays down.
	if nodes == nil || m.cluster[0].hasExited() {
		m.interrupt(p, "")
		return
	}
	m.awaitMoment(p, "")
	m.kill(nodes...)
	m.start(nodes...)
}

// conclude runs finish or abort. After a kill, its repetition must succeed.
func (m *migration) conclude(arguments ...string) bool {
	p := m.run(m.endFrom, arguments...)
	if m.fault == kill {
		if m.killAnySide(p); !m.succeeded(p) {
			p = m.run(m.endFrom, arguments...)
		}
	}
	if !m.mayFail() {
		m.mustSucceed(p)
	}
	return m.succeeded(p)
}

func (m *migration) finish() (isPromoted bool) {
	arguments := []string{"finish", "--yes"}
	if m.isForced {
		m.kill(m.cluster...)
		arguments = append(arguments, "--force")
	}
	if m.conclude(arguments...) {
		return true
	}
	if m.isForced {
		m.start(m.cluster...)
	}
	// A failed finish may have stopped the source's writes. The abort may fail too, if there is nothing to undo.
	m.succeeded(m.run(m.cluster.urls(), "abort"))
	return false
}

// abort may follow a killed finish, and then comes too late if that has promoted the new member.
func (m *migration) abort() (isPromoted bool) {
	if m.fault == kill && m.OneIn(2) {
		m.interrupt(m.run(m.endFrom, "finish", "--yes"), "")
		if m.succeeded(m.run(m.endFrom, "abort")) {
			return false
		}
		if status, _ := m.status(m.endFrom); status.Phase != "promoted" {
			m.fail("abort has failed in the phase %q", status.Phase)
		}
		return true
	}
	m.conclude("abort")
	return false
}

// takeOver lets the promoted member serve. A source that still runs must reject writes.
func (m *migration) takeOver() {
	m.check(cluster{m.target}, m.State)
	if source := m.cluster[0]; !source.hasExited() {
		m.awaitSuccess(func() error {
			err := source.withClient(m.DrawPut().Send)
			if err == nil {
				return model.Mismatch{Cause: errors.New("the source accepts writes after the promotion")}
			}
			if model.IsTransient(err) {
				return err
			}
			return nil
		})
	}
	m.replaceCluster(cluster{m.target}, m.State)
}
