//go:build hosts

package hosts

import (
	"os"
	"regexp"
	"slices"

	"kontiki/tests/member"
)

const mountPoint, unmountedDisk = "/var/lib/kontiki", "/var/lib/unmounted"

var (
	newerLog    = regexp.MustCompile(`use --recover (m\d+)`)
	newerBackup = regexp.MustCompile(`the backup (\S+) on (m\d+) has revision`)
	lostLogs    = regexp.MustCompile(`without those writes, add --rejoin (\S+)`)
	lostData    = regexp.MustCompile(`--rejoin ([m\d,]*\d)`)
)

// survive causes an outage, checks what still runs, and repairs the cluster as the manual says.
func (l *life) survive(o outage) {
	l.checkMargin()
	cutOff := l.cutLinks(o)
	victims := l.shuffled(l.hosts)
	if o.sparesCut {
		victims = append(without(victims, cutOff), cutOff...)
	}
	victims = victims[:o.lossCount]
	disk := mountPoint
	if o.hitsLog && l.layout.hasLogDisk {
		disk = logs
	}
	l.strike(victims, o.loss, disk)
	l.checkOutage(cutOff)

	for _, h := range where(l.hosts, (*host).isOn) {
		h.cut(nil)
	}
	survivors := l.hosts
	switch o.loss {
	case lostSystem:
		if len(victims) > 0 {
			l.expectRejection("--apply")
		}
		for _, h := range victims {
			l.returnDisk(h)
		}
		l.deploy()
		l.checkData(l.hosts)
	case lostMount:
		for _, h := range victims {
			// Fails if the member has written beneath the mount.
			run(l.t, "mv", "-T", h.root+unmountedDisk, h.root+disk)
		}
		fallthrough
	case lostPower:
		// The cluster needs no command.
		l.checkData(l.hosts)
	case lostHost:
		survivors = without(l.hosts, victims)
		l.retire(victims)
	case lostDisk:
		survivors = without(l.hosts, victims)
	}
	hasMajority := 2*len(survivors) > len(l.hosts)-len(l.retired)
	if hasMajority {
		l.checkData(survivors)
	}
	if o.losesState {
		l.loseState()
	}
	switch {
	case hasMajority:
		l.rejoin()
	case len(survivors) > 0:
		l.recover(survivors)
	default:
		l.expectRejection("--apply")
		l.restore(slices.MaxFunc(l.usableBackups(), byAge))
	}
}

// checkMargin expects that the status notices followers which reach only their leader.
func (l *life) checkMargin() {
	leader := l.leaderOf(l.hosts)
	followers := without(l.hosts, leader)
	for _, h := range followers {
		h.cut(without(followers, []*host{h}))
	}
	l.awaitStatus("the loss of "+names(leader)+" would stop the cluster", true)
	for _, h := range followers {
		h.cut(nil)
	}
	l.awaitStatus(" healthy", false)
}

// cutLinks returns the hosts that it has cut off. They get writes that cannot commit, while the majority serves.
func (l *life) cutLinks(o outage) []*host {
	if o.cutCount == 0 {
		return nil
	}
	order := l.shuffled(l.hosts)
	leader := l.leaderOf(order)
	if order = without(order, leader); o.cutsLeader {
		order = append(leader, order...)
	}
	minority := order[:o.cutCount]
	majority := without(l.hosts, minority)
	l.t.Logf("cut off %s; the leader is %s", names(minority), names(leader))
	stop := l.keepBusy(minority[0], func() {
		for _, h := range slices.Backward(minority) {
			h.cut(majority)
		}
	})
	defer stop()
	for _, h := range majority {
		h.cut(minority)
	}
	for range 1 + l.Random.IntN(3) {
		l.serve(majority)
	}
	return minority
}

func (l *life) leaderOf(hosts []*host) []*host {
	return where(hosts, func(h *host) bool {
		status := l.status(h)
		return status.Leader == status.Header.MemberId
	})
}

func (l *life) strike(victims []*host, kind loss, disk string) {
	l.t.Logf("%s: %s", kind, names(victims))
	for _, h := range victims {
		h.powerOff()
	}
	for _, h := range victims {
		if kind != lostPower {
			delete(l.data, h)
		}
		switch kind {
		case lostHost:
			h.lose()
			member.Must(0, os.RemoveAll(h.root+mountPoint))
			continue
		case lostMount:
			member.Must(0, os.Rename(h.root+disk, h.root+unmountedDisk))
		case lostSystem:
			h.eraseSystem()
			l.backups = slices.DeleteFunc(l.backups, func(b backup) bool { return b.host == h })
		case lostDisk:
			member.Must(0, os.RemoveAll(h.root+disk))
		}
		h.powerOn()
	}
	awaitBoot(where(victims, (*host).isOn))
}

// checkOutage expects that any majority of running members has the data, and that the status hides no fault.
func (l *life) checkOutage(cutOff []*host) {
	isIntact := len(cutOff) == 0 && len(l.data) == len(l.hosts)
	running := where(where(without(l.hosts, cutOff), (*host).isOn), func(h *host) bool { return l.data[h] != nil || h.pid() != "0" })
	if 2*len(running) > len(l.hosts) {
		l.serve(running)
	}
	if !isIntact {
		l.expectRejection("--status")
	}
}

func (l *life) expectRejection(flag string) {
	l.t.Helper()
	if _, err := l.try(flag); err == nil {
		l.t.Fatalf("%s has succeeded in spite of the outage", flag)
	}
}

// loseState deletes the directory of certificates, and replaces them.
func (l *life) loseState() {
	l.revoked = append(l.revoked, l.credentials(rootFile).Certificates...)
	member.Must(0, os.RemoveAll(l.pki("")))
	l.expectRejection("--apply")
	// With lost data, the command fails after the replacement, and the repair follows.
	if _, err := l.attempt("--replace-ca"); err != nil && len(l.data) == len(l.hosts) {
		l.t.Fatal("--replace-ca has failed")
	}
	l.issue()
}

// rejoin deploys a cluster with a majority. It follows the advice for members without data.
func (l *life) rejoin() {
	if len(l.retired) > 0 || len(l.data) == len(l.hosts) {
		l.deployUnderWrites()
		return
	}
	out, _ := l.try("--apply")
	advice := lostData.FindStringSubmatch(out)
	if advice == nil {
		l.t.Fatal("the command does not name the members without data")
	}
	l.deployUnderWrites("--rejoin", advice[1])
}

// recover names any survivor, and follows the advice of each error. That must lead to the newest state on any host.
func (l *life) recover(survivors []*host) {
	chosen := l.shuffled(survivors)[0]
	newest := backup{history: l.history, state: l.data[chosen]}
	for _, h := range survivors {
		newest = slices.MaxFunc([]backup{newest, {history: l.history, state: l.data[h]}}, byAge)
	}
	newest = slices.MaxFunc(append(l.backupsOnHosts(), newest), byAge)
	var rejoin []string
	// Lost log disks and each survivor may be rejected.
	for range 1 + len(survivors) {
		out, err := l.attempt(append([]string{"--recover", chosen.name}, rejoin...)...)
		if advice := lostLogs.FindStringSubmatch(out); err != nil && advice != nil {
			rejoin = []string{"--rejoin", advice[1]}
			continue
		}
		if advice := newerLog.FindStringSubmatch(out); err != nil && advice != nil {
			chosen = l.named(advice[1])
			continue
		}
		if advice := newerBackup.FindStringSubmatch(out); advice != nil && newest.host != nil {
			l.deploy("--restore", advice[2]+":"+advice[1])
		} else if err != nil {
			break
		}
		l.beginHistory(newest.state)
		return
	}
	l.t.Fatal("--recover has failed")
}
