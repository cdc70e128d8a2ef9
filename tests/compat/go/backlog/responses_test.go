//go:build root

package backlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

const (
	// The responses to txnCount transactions have 80 MB, which exceeds the leader's queue for a follower.
	txnCount, keyCount, valueSize = 20, 40, 100_000
	dataPrefix                    = "data/"
	// A transaction writes resultKey if switchKey is "on".
	switchKey, resultKey = dataPrefix + "switch", dataPrefix + "result"
)

// Goal: a follower serves a burst of transactions that read 4 MB each, whether their compares fail or succeed.
func TestLargeResponses(t *testing.T) {
	for name, position := range map[string]string{"failing": "off", "succeeding": "on"} {
		t.Run(name, func(t *testing.T) {
			l := fill(start(t, member.Subject(t), member.Options{}), position)
			// Together, the responses exceed what one connection may hold.
			l.checkNone(together(3*txnCount, l.transact)())
			l.checkResponses()
		})
	}
}

// Goal: the compare and the reads of each transaction see one revision, while its keys change and are compacted.
func TestLargeResponsesBesideCompactions(t *testing.T) {
	l := fill(start(t, member.Subject(t), member.Options{}), "off")
	round := 0
	stop := l.repeat(1, func(context.Context, int) {
		round++
		_, dataErr := l.putData(round)
		revision, switchErr := l.put(switchKey, []string{"off", "on"}[round%2])
		_, compactErr := l.clients[leader].Compact(l.ctx, revision)
		if err := errors.Join(dataErr, switchErr, compactErr); err != nil {
			t.Error(err)
		}
	})
	defer stop()
	// One burst may take only one of the branches.
	for branches := map[bool]bool{}; len(branches) < 2; {
		l.checkNone(together(txnCount, l.transact)())
		for _, response := range l.responses {
			branches[response.Succeeded] = true
		}
	}
	stop()
	l.checkResponses()
}

// Goal: a lagging follower serves transactions with large responses across a change of the leader.
func TestLargeResponsesAtLaggingFollower(t *testing.T) {
	c, disks := startOnDisks(t, member.Subject(t))
	c.checkNone(transactAcrossHandOver(c, disks[follower]))
}

// Goal: the same follower serves them among members of the last release.
func TestLargeResponsesOfReleasedLeader(t *testing.T) {
	released := member.Subject(t)
	if released.Binary = os.Getenv("KONTIKI_RELEASED_BIN"); released.Binary == "" {
		t.Skip("KONTIKI_RELEASED_BIN is not set")
	}
	c, disks := startOnDisks(t, released)
	upgraded := c.members[follower]
	upgraded.Stop(t)
	upgraded.Kind = member.Subject(t)
	upgraded.Restart(t)
	c.check(c.clients[follower].Get(c.ctx, "key"))
	c.checkNone(transactAcrossHandOver(c, disks[follower]))
}

// transactAcrossHandOver moves the leader while failing transactions wait at a follower whose syncs hang.
func transactAcrossHandOver(c cluster, disk *member.Disk) (failures []error) {
	// The leader stops sending entries to the follower before the last of these puts.
	const putCount = 400
	l := fill(c, "off")
	resume := disk.Hang()
	defer resume()
	for number := range putCount {
		c.check(l.put(dataPrefix+"small", fmt.Sprint(number)))
	}
	wait := together(txnCount, l.transact)
	time.Sleep(time.Second)
	// With this pause, the follower commits the end of the old term and the start of the new term in one step.
	c.members[follower].Signal(syscall.SIGSTOP)
	c.moveLeader(third)
	c.check(l.put(dataPrefix+"small", "new term"))
	c.members[follower].Signal(syscall.SIGCONT)
	resume()
	failures = wait()
	// Unlike the client's other calls, this fails at once if the member has exited.
	c.status(follower)
	c.check(nil, l.transact(txnCount))
	l.checkResponses()
	return failures
}

// ledger records all writes to a cluster, and the responses to transactions.
type ledger struct {
	cluster
	mutex     sync.Mutex
	writes    map[int64]write
	responses []*clientv3.TxnResponse
}

type write struct{ key, value string }

// fill writes the data, sets switchKey, and waits until the follower has both.
func fill(c cluster, position string) *ledger {
	l := &ledger{cluster: c, writes: map[int64]write{}}
	for number := range keyCount {
		c.check(l.putData(number))
	}
	c.check(l.put(switchKey, position))
	c.check(c.clients[follower].Get(c.ctx, switchKey))
	return l
}

func (l *ledger) putData(number int) (revision int64, err error) {
	return l.put(fmt.Sprint(dataPrefix, number%keyCount), member.RandomValue(valueSize))
}

func (l *ledger) put(key, value string) (revision int64, err error) {
	response, err := l.clients[leader].Put(l.ctx, key, value)
	if err != nil {
		return 0, err
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.writes[response.Header.Revision] = write{key, value}
	return response.Header.Revision, nil
}

// transact sends a transaction to the follower. Both branches read all data at their end.
func (l *ledger) transact(number int) error {
	l.mutex.Lock()
	acknowledged := slices.Max(slices.Collect(maps.Keys(l.writes)))
	l.mutex.Unlock()
	value, readAll := fmt.Sprint(number), clientv3.OpGet(dataPrefix, clientv3.WithPrefix())
	response, err := l.clients[follower].Txn(l.ctx).If(clientv3.Compare(clientv3.Value(switchKey), "=", "on")).
		Then(clientv3.OpGet(resultKey), clientv3.OpPut(resultKey, value), readAll).Else(readAll).Commit()
	if err != nil {
		return err
	}
	if response.Header.Revision < acknowledged {
		return fmt.Errorf("stale response: revision %d after a write at %d", response.Header.Revision, acknowledged)
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.responses = append(l.responses, response); response.Succeeded {
		l.writes[response.Header.Revision] = write{resultKey, value}
	}
	return nil
}

// checkResponses compares each response with the writes up to its revision. Call it after all calls have ended.
func (l *ledger) checkResponses() {
	last, err := l.clients[follower].Get(l.ctx, switchKey)
	l.check(last, err)
	if last.Header.Revision != int64(len(l.writes))+1 {
		l.t.Fatalf("the revision is %d after %d writes", last.Header.Revision, len(l.writes))
	}
	for _, response := range l.responses {
		revision, parts := response.Header.Revision, response.Responses
		if position := string(l.read(switchKey, revision)[0].Value); response.Succeeded != (position == "on") {
			l.t.Fatalf("at revision %d the switch is %s, but succeeded is %t", revision, position, response.Succeeded)
		}
		l.checkRead((*clientv3.GetResponse)(parts[len(parts)-1].GetResponseRange()), dataPrefix, revision)
		if response.Succeeded {
			l.checkRead((*clientv3.GetResponse)(parts[0].GetResponseRange()), resultKey, revision-1)
		}
	}
}

func (l *ledger) checkRead(got *clientv3.GetResponse, prefix string, revision int64) {
	want := l.read(prefix, revision)
	if got.Header.Revision != revision || len(got.Kvs) != len(want) || got.Count != int64(len(want)) || got.More {
		l.t.Fatalf("%s: got %d of %d keys at revision %d, want %d at %d", prefix, len(got.Kvs), got.Count, got.Header.Revision, len(want), revision)
	}
	describe := func(kv *mvccpb.KeyValue) string {
		return fmt.Sprintf("%s=%.10q (created %d, modified %d, version %d)", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version)
	}
	for i, kv := range got.Kvs {
		if describe(kv) != describe(want[i]) || string(kv.Value) != string(want[i].Value) {
			l.t.Fatalf("revision %d: got %s, want %s", revision, describe(kv), describe(want[i]))
		}
	}
}

// read returns the keys that a prefix must have at a revision.
func (l *ledger) read(prefix string, revision int64) (kvs []*mvccpb.KeyValue) {
	revisions := map[string][]int64{}
	for at, w := range l.writes {
		if at <= revision && strings.HasPrefix(w.key, prefix) {
			revisions[w.key] = append(revisions[w.key], at)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(revisions)) {
		all := revisions[key]
		kvs = append(kvs, &mvccpb.KeyValue{
			Key: []byte(key), Value: []byte(l.writes[slices.Max(all)].value),
			CreateRevision: slices.Min(all), ModRevision: slices.Max(all), Version: int64(len(all)),
		})
	}
	return kvs
}
