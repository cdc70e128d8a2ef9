package life

import (
	"path/filepath"
	"slices"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

const (
	importFlag = "--import-etcd-data"
	// hugeValueBytes exceeds the largest write of Kontiki. See "Writes" in docs/reference/limits.md.
	hugeValueBytes = 16 << 20
	hugeKey        = "huge"
)

// moveToEtcd replaces the cluster by a real etcd with the same data, and changes that.
func (l *life) moveToEtcd() {
	n := l.newNode(l.etcd)
	l.restoreEtcd(n, l.takeSnapshot(oneOf(l, l.cluster...)))
	l.changeAnything(n)
	l.check(l.cluster, l.State)
}

// restoreEtcd replaces the cluster by an etcd that is restored from a file.
func (l *life) restoreEtcd(n *node, s snapshot) {
	l.note("etcdutl snapshot restore %s into %s", s.path, n.directory)
	l.mustSucceed(l.spawn(member.Etcdutl(l.t), slices.Concat([]string{"snapshot", "restore", s.path}, n.identity())...))
	l.replaceCluster(cluster{n}, s.state)
	l.start(n)
	l.check(l.cluster, l.State)
}

// importEtcd moves to etcd and back, in place or with a snapshot.
func (l *life) importEtcd() {
	l.moveToEtcd()
	if l.OneIn(16) {
		l.offerHugeValue()
	}
	if l.OneIn(4) {
		l.replaceByRestore([]string{l.takeSnapshot(l.cluster[0]).path}, l.State)
	} else {
		l.importInPlace()
	}
}

// importInPlace starts Kontiki on the directory of the serving etcd.
func (l *life) importInPlace() {
	n := l.cluster[0]
	launch := func() {
		n.kind, n.flags = l.kontiki, []string{importFlag}
		if l.fault == kill {
			l.interruptStart(n)
		}
		l.launch(n)
	}
	// Nothing can show that the end of a killed etcd's WAL is missing, so only a stopped etcd is damaged.
	if l.fault.isDamage() {
		l.stop(n)
		repair := l.damage(filepath.Join(n.directory, "member"))
		if launch(); l.servedState(n, l.State) != nil {
			return
		}
		repair()
	} else if l.OneIn(2) {
		l.kill(n)
		if launch(); l.servedState(n, l.State) != nil {
			return
		}
		// The import may reject a killed etcd. See "From a single etcd, in place" in docs/start/migrating.md.
		n.kind, n.flags = l.etcd, nil
		l.start(n)
		l.check(l.cluster, l.State)
		l.stop(n)
	} else {
		l.stop(n)
	}
	launch()
}

// offerHugeValue lets the serving etcd have a value that is too large for Kontiki's clients. A restore must serve it or
// fail. Then the value is removed from the history, because no later step has to accept it.
func (l *life) offerHugeValue() {
	l.perform(model.Put(hugeKey, l.DrawValue(hugeValueBytes)))
	s := l.takeSnapshot(l.cluster[0])
	l.snapshots = l.snapshots[:len(l.snapshots)-1]
	l.restoresTo([]string{s.path}, s.state)
	l.perform(model.Transaction(hugeKey))
	l.perform(model.Compaction(l.State.Revision))
}
