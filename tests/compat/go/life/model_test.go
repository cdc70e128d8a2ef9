package life

import (
	"maps"
	"slices"
	"strings"
)

// state is the model of a cluster's data. A state that a cluster has had is never changed, so backups can keep it.
type state struct {
	revision int64
	// compacted is the oldest revision that can be read, or 0 before the first compaction.
	compacted int64
	// history has all changes of keys in their order, also compacted ones.
	history []change
	// leases has the granted TTLs by id.
	leases map[int64]int64
	access access
}

// change is one version of a key. A deletion has only the key and the revision.
type change struct {
	key, value                        string
	revision, created, version, lease int64
}

// access is the state of authentication.
type access struct {
	isEnabled bool
	users     map[string]user
	// roles has the prefixes that each role may read and write, sorted.
	roles map[string][]string
}

type user struct {
	password string
	// roles is sorted.
	roles []string
}

func newState() *state {
	return &state{revision: 1, leases: map[int64]int64{}, access: access{users: map[string]user{}, roles: map[string][]string{}}}
}

// with returns a changed copy.
func (s *state) with(edit func(*state)) *state {
	next := *s
	next.history, next.leases = slices.Clip(s.history), maps.Clone(s.leases)
	next.access.users, next.access.roles = maps.Clone(s.access.users), maps.Clone(s.access.roles)
	edit(&next)
	return &next
}

// keysAt returns the keys that exist at a revision.
func (s *state) keysAt(revision int64) map[string]change {
	keys := map[string]change{}
	for _, c := range s.history {
		switch {
		case c.revision > revision:
			return keys
		case c.version == 0:
			delete(keys, c.key)
		default:
			keys[c.key] = c
		}
	}
	return keys
}

// commit adds one revision with the deletions of the matching keys and then the puts, unless it would be empty.
func (s *state) commit(isDeleted func(change) bool, puts ...change) {
	keys, next, count := s.keysAt(s.revision), s.revision+1, len(s.history)
	for _, key := range sortedKeys(keys) {
		if isDeleted(keys[key]) {
			s.history = append(s.history, change{key: key, revision: next})
		}
	}
	for _, put := range puts {
		put.revision, put.created, put.version = next, next, 1
		if old, exists := keys[put.key]; exists {
			put.created, put.version = old.created, old.version+1
		}
		s.history = append(s.history, put)
	}
	if len(s.history) > count {
		s.revision = next
	}
}

func noKey(change) bool { return false }

func hasPrefix(prefix string) func(change) bool {
	return func(c change) bool { return strings.HasPrefix(c.key, prefix) }
}

// bumped returns the state after a restore with this --bump-revision, which may be 0.
func (s *state) bumped(bump int64) *state {
	if bump == 0 {
		return s
	}
	return s.with(func(s *state) {
		s.revision += bump
		s.compacted = s.revision
	})
}

// asPoint returns what an archive keeps of a state: no history, and no lease without keys. See "Restore to a point" in
// docs/operating/backup.md.
func (s *state) asPoint() *state {
	return s.with(func(point *state) {
		point.compacted, point.leases = s.revision, map[int64]int64{}
		for _, c := range s.keysAt(s.revision) {
			if c.lease != 0 {
				point.leases[c.lease] = s.leases[c.lease]
			}
		}
	})
}

func sortedKeys[K string | int64, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// including returns a sorted copy of a set, with one more element.
func including(set []string, element string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(slices.Clip(set), element))))
}
