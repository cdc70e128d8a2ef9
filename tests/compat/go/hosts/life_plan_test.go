//go:build hosts

package hosts

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"kontiki/tests/go/model"
)

const stepCount = 3

// plan is the life of one seed.
type plan struct {
	size int
	// startsReleased lets the last release deploy the cluster, if KONTIKI_RELEASED_BIN names it.
	startsReleased bool
	// layout is that of all hosts, unless the last release deploys them.
	layout
	steps []step
}

// step is a task of the operator, or an outage and its repair.
type step struct {
	task task
	outage
	interruption interruption
}

type task string

const (
	create  task = "deploy a new cluster"
	change  task = "change a setting"
	restart task = "restart"
	upgrade task = "upgrade"
	replace task = "replace a host"
	rotate  task = "rotate the CAs"
	restore task = "restore a backup"
	repair  task = "repair"
)

// outage has faults that overlap. They begin in the order of the fields.
type outage struct {
	// cutCount hosts, a minority, lose their links to the other hosts, which keep taking writes.
	cutCount   int
	cutsLeader bool
	// lossCount hosts have the loss. With sparesCut, the hosts that are cut off come last.
	loss       loss
	lossCount  int
	sparesCut  bool
	losesState bool
	// With hitsLog, a lost mount or disk is the log disk, if the hosts have one.
	hitsLog bool
}

type loss string

const (
	lostPower  loss = "reboot"
	lostMount  loss = "reboot without the mount"
	lostDisk   loss = "reboot with an empty disk"
	lostSystem loss = "new system without the mount"
	lostHost   loss = "loss for good"
)

// interruption hits the first command of a step. The operator then repeats that command.
type interruption string

const (
	uninterrupted interruption = "uninterrupted"
	killed        interruption = "the command is killed"
	rebooted      interruption = "the command is killed, and the host of its step reboots"
)

func (s step) String() string {
	if s.task == repair {
		return fmt.Sprintf("repair %+v, %s", s.outage, s.interruption)
	}
	return fmt.Sprint(s.task, ", ", s.interruption)
}

func drawPlan(seed uint64) plan {
	random := rand.New(rand.NewPCG(seed, math.MaxUint64))
	p := plan{size: model.OneOf(random, 3, 5), startsReleased: random.IntN(4) == 0}
	p.layout = layout{random.IntN(2) == 0, random.IntN(2) == 0, model.OneOf(random, 0, 3000)}
	for i := range 1 + stepCount {
		s := step{interruption: model.OneOf(random, uninterrupted, uninterrupted, uninterrupted, killed, rebooted)}
		switch {
		case i == 0:
			s.task = create
		case random.IntN(2) == 0:
			s.task = model.OneOf(random, change, restart, upgrade, replace, rotate, restore)
		default:
			s.task, s.outage = repair, drawOutage(random, p.size)
		}
		p.steps = append(p.steps, s)
	}
	return p
}

// drawOutage prefers the limits: the largest minority, the smallest majority, and all hosts.
func drawOutage(random *rand.Rand, size int) outage {
	minority := size / 2
	return outage{
		cutCount:   model.OneOf(random, 0, 1, 1, minority),
		cutsLeader: random.IntN(3) > 0,
		loss:       model.OneOf(random, lostPower, lostMount, lostSystem, lostDisk, lostDisk, lostHost, lostHost),
		lossCount:  model.OneOf(random, random.IntN(size), minority, minority+1, minority+1, size),
		sparesCut:  random.IntN(3) > 0,
		losesState: random.IntN(6) == 0,
		hitsLog:    random.IntN(2) == 0,
	}
}

// rotatesAndRecovers ignores outages with a cut link, since a newer backup may turn their recovery into a restore.
func (p plan) rotatesAndRecovers() bool {
	recovers := func(s step) bool {
		return (s.loss == lostDisk || s.loss == lostHost) && s.cutCount == 0 && s.lossCount > p.size/2 && s.lossCount < p.size
	}
	return slices.ContainsFunc(p.steps, recovers) && slices.ContainsFunc(p.steps, func(s step) bool { return s.task == rotate })
}

// defaultSeed returns the first seed that has --rotate-ca and --recover on three hosts.
func defaultSeed() uint64 {
	for seed := uint64(1); ; seed++ {
		if p := drawPlan(seed); p.size == 3 && p.rotatesAndRecovers() {
			return seed
		}
	}
}
