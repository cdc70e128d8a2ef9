package life

import (
	"fmt"
	"os"
	"slices"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

// snapshot is a file or a directory that `kontiki restore` accepts.
type snapshot struct {
	path  string
	state *model.State
}

// takeSnapshot saves a file at a member.
func (l *life) takeSnapshot(n *node) snapshot {
	s := snapshot{l.newPath("snapshot"), l.State}
	l.mustSucceed(l.command(asRoot(cluster{n}, "ctl", "snapshot", "save", s.path)...))
	l.snapshots = append(l.snapshots, s)
	return s
}

// saveSnapshot saves a file or a directory, and restores it. What a failed command has left must be rejected, or complete.
func (l *life) saveSnapshot() {
	save := l.saveRunning
	if l.fault.isDamage() || l.OneIn(4) {
		save = l.saveStopped
	}
	s := snapshot{l.newPath("snapshot"), l.State}
	saving := save(oneOf(l, l.cluster...), s.path)
	isSaved := l.succeeded(saving)
	if !isSaved && l.fault == noFault {
		l.fail("error without a fault: %v", saving)
	}
	if !l.restoresTo([]string{s.path}, s.state) && isSaved {
		l.fail("a snapshot cannot be restored, although it was saved without an error: %v", saving)
	}
	if isSaved {
		l.snapshots = append(l.snapshots, s)
	}
}

// saveRunning returns the command that saves from a running member. A kill hits either of them.
func (l *life) saveRunning(n *node, path string) *process {
	saving := l.command(asRoot(cluster{n}, oneOf(l, []string{"ctl", "snapshot", "save", path}, []string{"backup", path})...)...)
	if l.fault == kill && l.OneIn(2) {
		l.interrupt(saving, path)
	} else if l.fault == kill {
		l.awaitMoment(saving, path)
		l.kill(n)
		l.start(n)
	}
	return saving
}

// saveStopped returns the command that has saved from the directory of a member, which runs again afterwards.
func (l *life) saveStopped(n *node, path string) *process {
	l.check(cluster{n}, l.State)
	l.stop(n)
	repair := func() {}
	if l.fault.isDamage() {
		repair = l.damage(n.directory, l.otherDirectories(n)...)
	}
	saving := l.command("backup", path, "--data-dir", n.directory)
	if l.fault == kill {
		l.interrupt(saving, path)
	}
	l.awaitExit(saving)
	repair()
	l.start(n)
	return saving
}

// restoresTo returns false if `kontiki restore` fails. Otherwise a member beside the cluster must serve one of the states.
func (l *life) restoresTo(arguments []string, states ...*model.State) bool {
	n := l.newNode(l.kontiki)
	defer l.discard(n)
	if !l.succeeded(l.restoreInto(n, arguments)) {
		return false
	}
	l.launch(n)
	l.check(cluster{n}, states...)
	return true
}

func (l *life) restoreInto(n *node, arguments []string) *process {
	l.note("kontiki restore %v into %s", arguments, n.directory)
	return l.spawn(l.kontiki.Binary, slices.Concat([]string{"restore"}, arguments, n.identity())...)
}

func (l *life) drawBump() int64 { return oneOf[int64](l, 1, 1000, 1_000_000_000, 1<<40) }

func bumpFlags(bump int64) []string {
	if bump == 0 {
		return nil
	}
	return []string{fmt.Sprint("--bump-revision=", bump), "--mark-compacted"}
}

// restoreSnapshot replaces the cluster by one from any snapshot so far. Damage hits the snapshot or the new directory.
func (l *life) restoreSnapshot(bump int64) {
	if len(l.snapshots) == 0 || l.OneIn(2) {
		l.takeSnapshot(oneOf(l, l.cluster...))
	}
	s := oneOf(l, l.snapshots...)
	arguments, want := append([]string{s.path}, bumpFlags(bump)...), s.state.Bumped(bump)
	if l.fault.isDamage() && l.OneIn(2) {
		repair := l.damage(s.path, l.snapshotDonors(s)...)
		l.restoresTo(arguments, want)
		repair()
	}
	l.replaceByRestore(arguments, want)
}

// snapshotDonors returns the other snapshots for a directory. A single file has none, because any snapshot is valid there.
func (l *life) snapshotDonors(s snapshot) (paths []string) {
	for _, other := range l.snapshots {
		if other.path != s.path && member.Must(os.Stat(s.path)).IsDir() {
			paths = append(paths, other.path)
		}
	}
	return paths
}

// replaceByRestore runs `kontiki restore` for a new cluster, which must then serve one of the states.
func (l *life) replaceByRestore(arguments []string, states ...*model.State) {
	if l.fault == kill {
		l.interruptRestore(arguments, states)
	}
	c := cluster{oneOf(l, l.newNode(l.kontiki), l.successor(l.cluster[0], l.kontiki))}
	if l.fault == noFault && l.OneIn(6) {
		c = append(c, l.newNode(l.kontiki), l.newNode(l.kontiki))
	}
	for _, n := range c {
		n.founders = c.founders()
		l.mustSucceed(l.restoreInto(n, arguments))
	}
	l.replaceCluster(c, states[0])
	if len(c) == 1 && len(states) == 1 {
		l.startWithFault(c[0])
	} else {
		l.launch(c...)
	}
	l.State = l.check(c, states...)
}

// interruptRestore kills a restore. If that has left any data, a member must reject it or serve the whole state.
func (l *life) interruptRestore(arguments []string, states []*model.State) {
	n := l.newNode(l.kontiki)
	defer l.discard(n)
	l.interrupt(l.restoreInto(n, arguments), n.directory)
	if hasData(n.directory) {
		l.launch(n)
		l.servedState(n, states...)
	}
}
