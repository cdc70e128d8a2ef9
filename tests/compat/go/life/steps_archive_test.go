package life

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"kontiki/tests/go/model"
)

// archive is the model of the directory of `kontiki backup --follow`. It outlives the clusters that it follows.
type archive struct {
	directory string
	// cluster is the id of the cluster that was followed last, or 0.
	cluster uint64
	// points were all reported as restorable. The last one is the newest.
	points []point
	// accesses has each state of authentication that a snapshot may have.
	accesses []model.Access
}

type point struct {
	timeline string
	time     time.Time
	state    *model.State
}

// follower is a running `kontiki backup --follow`.
type follower struct {
	*process
	metricsURL string
}

var (
	lagMetric      = regexp.MustCompile(`(?m)^kontiki_backup_lag_seconds (\S+)$`)
	revisionMetric = regexp.MustCompile(`(?m)^kontiki_backup_revision\{shard="0"\} (\S+)$`)
)

// follow runs a follower while the cluster changes. Before that, a compaction may end the last timeline.
func (l *life) follow() {
	if len(l.archive.points) > 0 && !l.OneIn(3) {
		l.perform(l.DrawPut(), l.DrawPut())
		l.perform(model.Compaction(l.State.Revision))
	}
	l.archive.accesses = append(l.archive.accesses, l.State.Access)
	if l.fault == kill && l.OneIn(3) {
		l.interrupt(l.startFollower(l.cluster).process, l.archive.directory)
	}
	f := l.startFollower(l.cluster)
	if l.archive.isOfAnother(l.clusterID(l.cluster)) && !l.catchesUp(f, l.State) {
		l.mustSucceed(l.command("restore", l.archive.directory, "--verify"))
		l.archive = archive{directory: l.newPath("archive"), accesses: []model.Access{l.State.Access}}
		f = l.startFollower(l.cluster)
	}
	l.archive.cluster = l.clusterID(l.cluster)
	l.recordPoint(f, l.State)
	draws := []func() model.Operation{l.DrawWrite}
	if l.OneIn(4) {
		draws = append(draws, l.DrawAuthChange, l.DrawAuthChange)
	}
	for range 2 + l.Random.IntN(5) {
		l.perform(oneOf(l, draws...)())
		l.archive.accesses = append(l.archive.accesses, l.State.Access)
	}
	if l.fault == kill && l.OneIn(2) {
		l.performKilled(l.DrawWrite())
	} else if l.fault == kill {
		l.note("kill the follower")
		f.kill()
		f = l.startFollower(l.cluster)
	}
	l.recordPoint(f, l.State)
	l.terminate(f.process)
	if l.fault == wrongCluster {
		l.followStranger()
	}
	l.mustSucceed(l.command("restore", l.archive.directory, "--verify"))
}

// isOfAnother returns whether the archive belongs to another cluster, which is a reason for a follower to refuse it.
func (a archive) isOfAnother(cluster uint64) bool { return a.cluster != 0 && a.cluster != cluster }

// followStranger lets a follower write another cluster into the archive, unless it refuses.
func (l *life) followStranger() {
	f := l.startFollower(l.strangerCluster())
	if l.catchesUp(f, l.strangerState) {
		l.archive.accesses = append(l.archive.accesses, l.strangerState.Access)
		l.recordPoint(f, l.strangerState)
		l.terminate(f.process)
	}
	if !l.restoresTo(l.archive.newestPoint(), l.archive.newest()) {
		l.fail("the newest point cannot be restored")
	}
}

func (a archive) newest() *model.State { return a.points[len(a.points)-1].state }

// newestPoint returns the arguments that restore the newest point. It needs its timeline if an earlier one went further.
func (a archive) newestPoint() []string {
	last := a.points[len(a.points)-1]
	for _, earlier := range a.points {
		if earlier.state.Revision > last.state.Revision {
			return []string{a.directory, "--timeline", last.timeline}
		}
	}
	return []string{a.directory}
}

func (l *life) startFollower(c cluster) follower {
	address := l.newAddress()
	arguments := asRoot(c, "backup", "--follow", l.archive.directory, "--segment-interval=20ms", "--listen-metrics", address)
	return follower{l.command(arguments...), "http://" + address + "/metrics"}
}

// recordPoint waits until the follower reports that it has stored a state.
func (l *life) recordPoint(f follower, s *model.State) {
	if !l.catchesUp(f, s) {
		l.fail("error without a fault: %v", f.process)
	}
	p := point{time: time.Now(), state: s.AsPoint()}
	// The name of each object begins with the id of its timeline, and ids grow.
	for _, file := range filesBelow(l.archive.directory) {
		if id, _, found := strings.Cut(filepath.Base(file), "-"); found && kindOf(file) == ".manifest" {
			p.timeline = id
		}
	}
	l.note("the archive has revision %d in timeline %s", s.Revision, p.timeline)
	l.archive.points = append(l.archive.points, p)
	// The archive counts milliseconds, and the next write must be later than this point.
	<-time.After(time.Until(p.time.Add(time.Millisecond)))
}

// catchesUp waits until the lag says that the archive lacks nothing. Returns false if the follower exits with an error.
func (l *life) catchesUp(f follower, s *model.State) bool {
	// The lag is rounded to milliseconds.
	since := time.Now().Add(2 * time.Millisecond)
	l.awaitSuccess(func() error {
		asked := time.Now()
		lag, revision, err := f.metrics()
		switch {
		case f.hasExited():
			return nil
		case err != nil || revision == 0 || asked.Add(-lag).Before(since):
			return fmt.Errorf("the follower lags by %v at revision %d (%v): %v", lag, revision, err, f.process)
		case revision != s.Revision:
			return model.Mismatch{Cause: fmt.Errorf("the follower reports no lag at revision %d of %d: %v", revision, s.Revision, f.process)}
		}
		return nil
	})
	if f.hasExited() && l.succeeded(f.process) {
		l.fail("a follower has exited with 0 by itself: %v", f.process)
	}
	return !f.hasExited()
}

func (f follower) metrics() (lag time.Duration, revision int64, err error) {
	response, err := (&http.Client{Timeout: waitTimeout}).Get(f.metricsURL)
	if err != nil {
		return 0, 0, err
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	lagMatch, revisionMatch := lagMetric.FindSubmatch(page), revisionMetric.FindSubmatch(page)
	if lagMatch == nil || revisionMatch == nil {
		return 0, 0, errors.Join(errors.New("a metric is missing"), err)
	}
	lag, lagErr := time.ParseDuration(string(lagMatch[1]) + "s")
	revision, revisionErr := strconv.ParseInt(string(revisionMatch[1]), 10, 64)
	return lag, revision, errors.Join(lagErr, revisionErr)
}

// restorePoint replaces the cluster by a point of the archive. Damage hits the archive and then the new directory.
func (l *life) restorePoint() {
	if len(l.archive.points) == 0 {
		l.follow()
	}
	if l.fault.isDamage() {
		// A second run leaves more objects to damage.
		l.follow()
		for _, file := range l.drawFileOfEachKind(l.archive.directory) {
			if hasData(file) {
				l.restoreDamagedArchive(file)
			}
		}
	}
	arguments, states := l.drawPoint(l.OneIn(2))
	bump := oneOf(l, 0, l.drawBump())
	for i := range states {
		states[i] = states[i].Bumped(bump)
	}
	l.replaceByRestore(append(arguments, bumpFlags(bump)...), states...)
}

// restoreDamagedArchive expects that a restore fails or is right, and that it does not fail after a successful --verify.
func (l *life) restoreDamagedArchive(file string) {
	repair := l.damageFile(file, l.archive.directory)
	defer repair()
	isVerified := l.succeeded(l.command("restore", l.archive.directory, "--verify"))
	// A fault that --verify misses is most likely to change the newest point.
	arguments, states := l.drawPoint(isVerified || l.OneIn(2))
	if !isVerified {
		// The restore may start from an earlier snapshot. See "Restore to a point" in docs/operating/backup.md.
		states = l.archive.withAnyAccess(states[0])
	}
	if !l.restoresTo(arguments, states...) && isVerified {
		l.fail("--verify has found no fault, but a point cannot be restored")
	}
}

// drawPoint returns the arguments that restore a point, and the states that it may have.
func (l *life) drawPoint(isNewest bool) (arguments []string, states []*model.State) {
	a := l.archive
	if isNewest {
		return a.newestPoint(), []*model.State{a.newest()}
	}
	p := oneOf(l, a.points...)
	byTime := []string{a.directory, "--to-time", p.time.UTC().Format("2006-01-02T15:04:05.000Z")}
	byRevision := []string{a.directory, "--timeline", p.timeline, fmt.Sprint("--to-revision=", p.state.Revision)}
	// Users have no revision: they are those of a snapshot. See "Restore to a point" in docs/operating/backup.md.
	return append(oneOf(l, byTime, byRevision), "--accept-earlier-users"), a.withAnyAccess(p.state)
}

// withAnyAccess returns a state, and its variants with the users and roles of other times.
func (a archive) withAnyAccess(s *model.State) []*model.State {
	states, seen := []*model.State{s}, map[string]bool{fmt.Sprint(s.Access): true}
	for _, other := range a.accesses {
		if text := fmt.Sprint(other); !seen[text] {
			states, seen[text] = append(states, s.With(func(s *model.State) { s.Access = other })), true
		}
	}
	return states
}
