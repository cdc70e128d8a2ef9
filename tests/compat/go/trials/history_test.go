//go:build trials

package trials

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// lastKey is written after all calls. A watch is complete at its first event.
const lastKey = dataPrefix + "last"

// history has what the applications of one side were told, and what the cluster has stored.
type history struct {
	mutex sync.Mutex
	// revisionMax is the highest revision of a completed read or write.
	revisionMax int64
	// writes has the revision of each acknowledged write, by its unique value.
	writes  map[string]int64
	watches map[string][]event
	tenures map[string][]tenure
	// stored is read from the cluster at the end.
	stored     []event
	violations []string
}

type event struct {
	key, value                          string
	revision, version, previousRevision int64
}

// tenure has the revisions at which a session got a lock, and released it while it was still the owner.
type tenure struct{ acquired, released int64 }

func eventOf(e *clientv3.Event) event {
	return event{string(e.Kv.Key), strings.TrimSpace(string(e.Kv.Value)), e.Kv.ModRevision, e.Kv.Version, e.PrevKv.GetModRevision()}
}

// floor returns the revision that a call must see if it begins now.
func (h *history) floor() int64 {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return h.revisionMax
}

func (h *history) addRead(name string, floor, revision int64) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if h.revisionMax = max(h.revisionMax, revision); revision < floor {
		h.violate("%s has revision %d, after another call has returned %d", name, revision, floor)
	}
}

func (h *history) addWrite(value string, floor, revision int64) {
	h.addRead(value, floor, revision)
	update(h, &h.writes, value, func(int64) int64 { return revision })
}

func (h *history) addWatch(name string, events []event) {
	update(h, &h.watches, name, func([]event) []event { return events })
}

func (h *history) addTenure(lock string, held tenure) {
	update(h, &h.tenures, lock, func(earlier []tenure) []tenure { return append(earlier, held) })
}

func update[V any](h *history, entries *map[string]V, key string, change func(V) V) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	if *entries == nil {
		*entries = map[string]V{}
	}
	(*entries)[key] = change((*entries)[key])
}

func (h *history) violate(format string, arguments ...any) {
	h.violations = append(h.violations, fmt.Sprintf(format, arguments...))
}

// readHistory writes the last key, and reads all events up to it with a new watch.
func (s *side) readHistory() error {
	client := s.connect(s.members...)
	return s.settle(func(ctx context.Context) error {
		if _, err := client.Put(ctx, lastKey, ""); err != nil {
			return err
		}
		var events []event
		for response := range client.Watch(ctx, dataPrefix, clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV()) {
			for _, received := range response.Events {
				if events = append(events, eventOf(received)); string(received.Kv.Key) == lastKey {
					s.history.stored = events
					return nil
				}
			}
		}
		return errors.New("a new watch does not reach the last write")
	})
}

// check returns the broken guarantees. Call it after all applications have finished.
func (h *history) check() []string {
	if h.stored != nil {
		h.checkWrites()
		h.checkWatches()
	}
	for lock, tenures := range h.tenures {
		slices.SortFunc(tenures, func(a, b tenure) int { return cmp.Compare(a.acquired, b.acquired) })
		for i := 1; i < len(tenures); i++ {
			if tenures[i].acquired < tenures[i-1].released {
				h.violate("two sessions held %s: at revisions %v and %v", lock, tenures[i-1], tenures[i])
			}
		}
	}
	return h.violations
}

func (h *history) checkWrites() {
	revisions, latest := map[string]int64{}, map[string]event{}
	for _, e := range h.stored {
		if first, found := revisions[e.value]; found {
			h.violate("%s was applied twice, at revisions %d and %d", e.value, first, e.revision)
		}
		if previous := latest[e.key]; e.version != previous.version+1 || e.previousRevision != previous.revision {
			h.violate("event %+v does not follow %+v", e, previous)
		}
		revisions[e.value], latest[e.key] = e.revision, e
	}
	for value, revision := range h.writes {
		if revisions[value] != revision {
			h.violate("%s was acknowledged at revision %d, and is stored at %d", value, revision, revisions[value])
		}
	}
}

func (h *history) checkWatches() {
	for name, events := range h.watches {
		for i := range max(len(events), len(h.stored)) {
			if i >= len(events) || i >= len(h.stored) || events[i] != h.stored[i] {
				h.violate("%s differs from the history after %d events: got %+v, want %+v",
					name, i, events[i:min(i+1, len(events))], h.stored[i:min(i+1, len(h.stored))])
				break
			}
		}
	}
}

// Goal: the check accepts a valid history, and finds each kind of violation.
func TestHistoryCheck(t *testing.T) {
	a, b, c := event{"k", "a", 2, 1, 0}, event{"k", "b", 3, 2, 2}, event{"k", "c", 4, 3, 3}
	check := func(want string, change func(*history)) {
		t.Helper()
		h := &history{stored: []event{a, b, c}}
		h.addWrite("b", 0, 3)
		h.addTenure("lock", tenure{5, 7})
		change(h)
		if got := strings.Join(h.check(), "; "); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	check("", func(h *history) {
		h.addWatch("w", h.stored)
		h.addTenure("lock", tenure{7, 8})
		h.addRead("r", h.floor(), 3)
	})
	check("after another call", func(h *history) { h.addRead("r", h.floor(), 2) })
	check("applied twice", func(h *history) { h.stored[2].value = "a" })
	check("was acknowledged", func(h *history) { h.addWrite("d", 0, 5) })
	check("does not follow", func(h *history) { h.stored = []event{b, c} })
	check("differs", func(h *history) { h.addWatch("gap", []event{a, c}) })
	check("differs", func(h *history) { h.addWatch("duplicate", []event{a, b, b, c}) })
	check("differs", func(h *history) { h.addWatch("stuck", []event{a, b}) })
	check("two sessions", func(h *history) { h.addTenure("lock", tenure{6, 8}) })
}
