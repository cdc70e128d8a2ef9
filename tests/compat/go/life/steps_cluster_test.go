package life

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/go/model"
)

const (
	membersMax = 3
	// restartDamageCount is the number of files that a restart damages, one after the other. Many files are redundant.
	restartDamageCount = 2
	forceFlag          = "--force-new-cluster"
)

func (l *life) write() {
	for range 3 + l.Random.IntN(6) {
		l.perform(l.DrawWrite())
	}
	if l.OneIn(8) {
		l.perform(l.DrawManyKeys()...)
	}
	l.performWithFault(l.DrawWrite())
}

func (l *life) changeAuth() {
	for range 4 + l.Random.IntN(6) {
		l.perform(l.DrawAuthChange())
	}
	l.performWithFault(l.DrawAuthChange())
}

func (l *life) compact() {
	l.perform(l.DrawWrite())
	l.performWithFault(l.drawCompaction())
}

func (l *life) performWithFault(op model.Operation) {
	if l.fault == kill {
		l.performKilled(op)
	} else {
		l.perform(op)
	}
}

// changeAnything performs a few operations of all kinds at a member.
func (l *life) changeAnything(n *node) {
	for range 1 + l.Random.IntN(4) {
		l.performAt(n, oneOf(l, l.DrawWrite, l.DrawWrite, l.DrawWrite, l.DrawAuthChange, l.drawCompaction)())
	}
}

func (l *life) restart() {
	// A majority must be intact to rebuild a member. See "Rebuilding a corrupt log" in docs/internals/log-format.md.
	if l.fault.isDamage() && len(l.cluster) == 2 {
		l.addMember()
	}
	n := oneOf(l, l.cluster...)
	if l.OneIn(2) {
		n.flags = nil
	}
	switch {
	case l.fault.isDamage():
		l.restartDamaged(n)
	case l.fault == kill:
		stopped := oneOf(l, cluster{n}, l.cluster)
		l.kill(stopped...)
		l.interruptStart(n)
		l.start(stopped...)
	default:
		l.stop(n)
		l.mustSucceed(l.command("verify", "--data-dir", n.directory))
		l.start(n)
	}
}

// restartDamaged may first add a checkpoint.
func (l *life) restartDamaged(n *node) {
	if l.OneIn(2) {
		l.mustSucceed(l.command(asRoot(cluster{n}, "ctl", "defrag", "--checkpoint")...))
		l.perform(l.DrawWrite())
	}
	for range restartDamageCount {
		l.check(l.cluster, l.State)
		oneOf(l, l.stop, l.kill)(n)
		l.startDamaged(n)
	}
}

func (l *life) changeMembers() {
	if len(l.cluster) == 1 || len(l.cluster) < membersMax && l.OneIn(2) {
		l.addMember()
		l.changeAnything(l.cluster[len(l.cluster)-1])
	}
	// Most lives return to a lone member, which costs less.
	if l.OneIn(4) {
		return
	}
	l.removeMember(oneOf(l, l.cluster...))
}

// addMember adds a learner, and promotes it.
func (l *life) addMember() {
	n := l.newNode(l.kontiki)
	n.founders, n.flags = append(slices.Clone(l.cluster), n).founders(), []string{"--initial-cluster-state=existing"}
	l.changeMember("add", n, func(m *pb.Member) bool { return m != nil }, func(ctx context.Context, client *clientv3.Client, _ uint64) error {
		return model.ErrorOf(client.MemberAddAsLearner(ctx, []string{n.peerURL}))
	})
	if l.fault == kill && l.OneIn(2) {
		l.interruptStart(n)
	}
	l.start(n)
	l.cluster = append(l.cluster, n)
	l.changeMember("promote", n, func(m *pb.Member) bool { return m != nil && !m.IsLearner }, func(ctx context.Context, client *clientv3.Client, id uint64) error {
		return model.ErrorOf(client.MemberPromote(ctx, id))
	})
}

func (l *life) removeMember(n *node) {
	l.changeMember("remove", n, func(m *pb.Member) bool { return m == nil }, func(ctx context.Context, client *clientv3.Client, id uint64) error {
		return model.ErrorOf(client.MemberRemove(ctx, id))
	})
	l.cluster = l.cluster.without(n)
	l.discard(n)
}

// changeMember repeats a call until the entry of n in the member list, which may be nil, shows its effect. The fault kill
// may end all members during the first call.
func (l *life) changeMember(verb string, n *node, isDone func(*pb.Member) bool, call func(context.Context, *clientv3.Client, uint64) error) {
	l.note("%s %s", verb, n.name)
	kills := l.fault == kill && l.OneIn(2)
	l.awaitSuccess(func() error {
		wasKilled := false
		err := l.cluster.without(n)[0].withClient(func(ctx context.Context, client *clientv3.Client) error {
			entry, err := findMember(ctx, client, n)
			if err != nil || isDone(entry) {
				return err
			}
			send := func() error { return call(ctx, client, entry.GetID()) }
			if kills {
				kills, wasKilled = false, true
				err = l.killDuring(send)
			} else {
				err = send()
			}
			return errors.Join(fmt.Errorf("the member list does not show the call %s", verb), err)
		})
		if wasKilled {
			// A member that was removed exits by itself.
			l.launch(l.cluster...)
			l.becomesReady(l.cluster.without(n)[0])
		}
		return err
	})
}

func findMember(ctx context.Context, client *clientv3.Client, n *node) (*pb.Member, error) {
	list, err := client.MemberList(ctx)
	if err != nil {
		return nil, err
	}
	for _, entry := range list.Members {
		if slices.Contains(entry.PeerURLs, n.peerURL) {
			return entry, nil
		}
	}
	return nil, nil
}

// forceNewCluster loses all members but one.
func (l *life) forceNewCluster() {
	if len(l.cluster) == 1 {
		l.addMember()
	}
	survivor := oneOf(l, l.cluster...)
	// The flag acts only after a start without it. See "Recover from the loss of a majority" in docs/operating/operations.md.
	if slices.Contains(survivor.flags, forceFlag) {
		survivor.flags = nil
		l.kill(survivor)
		l.start(survivor)
	}
	l.perform(l.DrawWrite())
	// Writes that only the lost members have are gone, so the survivor must have all of them.
	l.check(cluster{survivor}, l.State)
	l.cluster = l.cluster.without(survivor)
	l.replaceCluster(cluster{survivor}, l.State)
	l.stop(survivor)
	survivor.flags = []string{forceFlag}
	l.startWithFault(survivor)
}

// startWithFault starts a lone member, after a kill or damage if the step has that fault.
func (l *life) startWithFault(n *node) {
	if l.fault.isDamage() {
		l.startDamaged(n)
		return
	}
	if l.fault == kill {
		l.interruptStart(n)
	}
	l.start(n)
}
