package migrate

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// The moments of a fault. All but the first are lines that `finish` prints.
const (
	following = "Following"
	comparing = "Comparing hashes"
	holding   = "Holding calls"
	stopping  = "Stopping the source's writes"
	promoting = "Promoting"
)

// The victims of a fault.
const (
	sourceLeader = "source leader"
	newLeader    = "new leader"
	theCommand   = "command"
)

// fault is a SIGKILL.
type fault struct{ moment, victim string }

// TestCutOver: clients move from three etcds to three new members, see no error, and lose no write, event, lease or lock.
// It runs alone, because an election on an overloaded machine would cause errors.
func TestCutOver(t *testing.T) {
	if errs := cutOver(t, nil).errs; len(errs) > 0 {
		t.Error(errors.Join(errs...))
	}
}

// TestCutOverWithFaults: kills lose nothing either. KONTIKI_MIGRATE_FAULTS=all adds each victim at each moment.
func TestCutOverWithFaults(t *testing.T) {
	t.Parallel()
	cases := map[string][]fault{
		"command": {{following, theCommand}, {comparing, theCommand}, {holding, theCommand}, {stopping, theCommand}, {promoting, theCommand}},
		"leaders": {{following, sourceLeader}, {following, newLeader}, {holding, newLeader}, {stopping, sourceLeader}},
	}
	if os.Getenv("KONTIKI_MIGRATE_FAULTS") == "all" {
		for _, moment := range []string{following, comparing, holding, stopping, promoting} {
			for _, victim := range []string{sourceLeader, newLeader, theCommand} {
				cases[strings.Fields(moment)[0]+" "+victim] = []fault{{moment, victim}}
			}
		}
	}
	for name, faults := range cases {
		t.Run(name, func(t *testing.T) { cutOver(t, faults) })
	}
}

func cutOver(t *testing.T, faults []fault) *load {
	// With simple tokens, a member of etcd may reject a token that another has just issued, and streams do not retry that.
	secret := member.WritePEM(t, "SECRET", []byte("shared by the source's members"))
	m := newMigration(t, member.Newest(t), 3, true, "--auth-token", "jwt,sign-method=HS256,priv-key="+secret)
	l := startLoad(m)
	lease := member.Must(l.clients[0].Load().Grant(m.ctx, leaseTTL)).ID
	l.awaitProgress()
	start := m.start()
	l.move()
	lessee := l.clients[0].Load()
	renewals := member.Must(lessee.KeepAlive(m.ctx, lease))
	<-renewals

	hasFaults := len(faults) > 0
	for ; len(faults) > 0 && faults[0].moment == following; faults = faults[1:] {
		if victim := m.leaders()[faults[0].victim]; victim != nil {
			victim.Kill(t)
			l.awaitProgress()
			victim.Restart(t)
		} else {
			start.kill()
			l.awaitProgress()
			start = m.start()
		}
		var revision int64
		l.locked(func() { revision = l.floor })
		m.awaitRevision(revision)
	}

	// A member that is killed now stays down until the promotion.
	leaders := m.leaders()
	for attempt := 1; ; attempt++ {
		finish := m.spawn("finish", "--yes")
		for line := range finish.lines {
			if len(faults) > 0 && strings.Contains(line, faults[0].moment) {
				if victim := leaders[faults[0].victim]; victim != nil {
					victim.Kill(t)
				} else {
					finish.kill()
				}
				faults = faults[1:]
			}
		}
		output, err := finish.wait()
		if err == nil {
			if !hasFaults && slices.ContainsFunc([]string{comparing, holding, stopping, promoting}, func(step string) bool { return !strings.Contains(output, step) }) {
				t.Fatalf("finish has not printed each step:\n%s", output)
			}
			break
		}
		if !hasFaults || attempt == 10 {
			t.Fatal(err)
		}
	}
	if len(faults) > 0 {
		t.Logf("finish was faster than the faults %v", faults)
	}
	m.succeeds(start)
	for _, one := range leaders {
		if one.HasEnded() {
			one.Relaunch(t)
		}
	}
	l.awaitProgress()
	for i := range m.source {
		client := m.dial(clientv3.Config{Endpoints: urls(m.source[i : i+1]), TLS: m.certified("root")})
		member.Await(t, func() error {
			_, err := client.Put(m.ctx, "late", "")
			if err == nil {
				t.Fatal("the source is writable after the promotion")
			}
			if errors.Is(err, rpctypes.ErrCorrupt) {
				return nil
			}
			return err
		})
	}

	// A client has one keep-alive stream. A response for another lease shows that it has resumed.
	member.Await(t, func() error {
		other, err := lessee.Grant(m.ctx, leaseTTL)
		if err == nil && <-member.Must(lessee.KeepAlive(m.ctx, other.ID)) == nil {
			err = errors.New("no keep-alive response after the promotion")
		}
		return err
	})
	select {
	case _, open := <-renewals:
		if !open {
			t.Error("the keep-alive of a lease has ended")
		}
	default:
	}
	l.locked(func() { l.leases[lease] = true })
	l.check()
	return l
}

// leaders returns the leader of each cluster, by its name as a victim.
func (m *migration) leaders() map[string]*member.Member {
	found := map[string]*member.Member{}
	for victim, members := range map[string][]*member.Member{sourceLeader: m.source, newLeader: m.target} {
		member.Await(m.t, func() error {
			for _, one := range members {
				if strings.Contains(page(one, "/metrics"), "\netcd_server_is_leader 1") {
					found[victim] = one
					return nil
				}
			}
			return fmt.Errorf("there is no %s", victim)
		})
	}
	return found
}

// TestFollowingRate: following keeps up with etcd's highest write rate for the duration in KONTIKI_MIGRATE_RATE.
func TestFollowingRate(t *testing.T) {
	span, err := time.ParseDuration(os.Getenv("KONTIKI_MIGRATE_RATE"))
	if err != nil {
		t.Skip("set KONTIKI_MIGRATE_RATE to a duration such as 1m, and KONTIKI_BIN to an optimised build")
	}
	m := newMigration(t, member.Newest(t), 1, false)
	m.start()
	client, value, begun := m.connect(m.source, ""), strings.Repeat("v", 256), time.Now()
	var count atomic.Int64
	var writers sync.WaitGroup
	defer writers.Wait()
	for range 500 {
		writers.Go(func() {
			for time.Since(begun) < span {
				if _, err := client.Put(m.ctx, fmt.Sprint(count.Add(1)%100_000), value); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	var lags []int64
	for tick := time.Tick(time.Second); time.Since(begun) < span; <-tick {
		lags = append(lags, m.awaitStatus("following", nil).Lag)
	}
	writers.Wait()
	ended, rate := time.Now(), float64(count.Load())/time.Since(begun).Seconds()
	m.awaitRevision(count.Load() + 1)
	t.Logf("%.0f puts/s; caught up %v after the last; lag in revisions, each second: %v", rate, time.Since(ended), lags)
	if last := lags[len(lags)-1]; last > count.Load()/10 {
		t.Errorf("the lag has grown to %d of %d revisions", last, count.Load())
	}
	m.succeeds(m.spawn("finish", "--yes"))
}
