package life

import (
	"math"
	"math/rand/v2"
	"slices"
)

const stepCount = 10

// stepKind is something that happens to a cluster. It makes what it needs, such as a snapshot for a restore.
type stepKind struct {
	name string
	run  func(*life)
	// faults are those that run injects.
	faults []fault
}

var (
	killOnly     = []fault{kill}
	killOrDamage = []fault{kill, removeFile, shortenFile, swapFile}
	ofMigrations = []fault{kill, wrongCluster, wrongHistory}
)

var stepKinds = []stepKind{
	{"write", (*life).write, killOnly},
	{"change auth", (*life).changeAuth, killOnly},
	{"compact", (*life).compact, killOnly},
	{"restart", (*life).restart, killOrDamage},
	{"change members", (*life).changeMembers, killOnly},
	{"force a new cluster", (*life).forceNewCluster, killOrDamage},
	{"save a snapshot", (*life).saveSnapshot, killOrDamage},
	{"restore", func(l *life) { l.restoreSnapshot(0) }, killOrDamage},
	{"restore with a bump", func(l *life) { l.restoreSnapshot(l.drawBump()) }, killOrDamage},
	{"import", (*life).importEtcd, killOrDamage},
	{"migrate and finish", func(l *life) { l.migrate((*migration).finish) }, ofMigrations},
	{"migrate and abort", func(l *life) { l.migrate((*migration).abort) }, ofMigrations},
	{"back up continuously", (*life).follow, []fault{kill, wrongCluster}},
	{"restore to a point", (*life).restorePoint, killOrDamage},
}

type step struct {
	kind  stepKind
	fault fault
}

func (s step) String() string { return s.kind.name + ", " + string(s.fault) }

// drawPlan returns the steps of a seed. Two of three have a fault.
func drawPlan(seed uint64) (plan []step) {
	random := rand.New(rand.NewPCG(seed, math.MaxUint64))
	for range stepCount {
		kind := stepKinds[random.IntN(len(stepKinds))]
		faults := slices.Concat(kind.faults, kind.faults, slices.Repeat([]fault{noFault}, len(kind.faults)))
		plan = append(plan, step{kind, faults[random.IntN(len(faults))]})
	}
	return plan
}
