// Package model has the expected data of a cluster, seeded operations that change it, and its comparison with a member.
package model

import (
	"maps"
	"slices"
	"strings"
)

// State is the model of a cluster's data. A state that a cluster has had is never changed, so backups can keep it.
type State struct {
	Revision int64
	// Compacted is the oldest revision that can be read, or 0 before the first compaction.
	Compacted int64
	// history has all changes of keys in their order, also compacted ones.
	history []change
	// leases has the granted TTLs by id.
	leases map[int64]int64
	Access Access
}

// change is one version of a key. A deletion has only the key and the revision.
type change struct {
	key, value                        string
	revision, created, version, lease int64
}

// Access is the state of authentication.
type Access struct {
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

func NewState() *State {
	return &State{Revision: 1, leases: map[int64]int64{}, Access: Access{users: map[string]user{}, roles: map[string][]string{}}}
}

func (s *State) HasAuth() bool { return s.Access.isEnabled }

// With returns a changed copy.
func (s *State) With(edit func(*State)) *State {
	next := *s
	next.history, next.leases = slices.Clip(s.history), maps.Clone(s.leases)
	next.Access.users, next.Access.roles = maps.Clone(s.Access.users), maps.Clone(s.Access.roles)
	edit(&next)
	return &next
}

// keysAt returns the keys that exist at a revision.
func (s *State) keysAt(revision int64) map[string]change {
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
func (s *State) commit(isDeleted func(change) bool, puts ...change) {
	keys, next, count := s.keysAt(s.Revision), s.Revision+1, len(s.history)
	for _, key := range SortedKeys(keys) {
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
		s.Revision = next
	}
}

func noKey(change) bool { return false }

func hasPrefix(prefix string) func(change) bool {
	return func(c change) bool { return strings.HasPrefix(c.key, prefix) }
}

// Bumped returns the state after a restore with this --bump-revision, which may be 0.
func (s *State) Bumped(bump int64) *State {
	if bump == 0 {
		return s
	}
	return s.With(func(s *State) {
		s.Revision += bump
		s.Compacted = s.Revision
	})
}

// AsPoint returns what an archive keeps of a state: no history, and no lease without keys. See "Restore to a point" in
// docs/operating/backup.md.
func (s *State) AsPoint() *State {
	return s.With(func(point *State) {
		point.Compacted, point.leases = s.Revision, map[int64]int64{}
		for _, c := range s.keysAt(s.Revision) {
			if c.lease != 0 {
				point.leases[c.lease] = s.leases[c.lease]
			}
		}
	})
}

func SortedKeys[K string | int64, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }

// including returns a sorted copy of a set, with one more element.
func including(set []string, element string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(slices.Clip(set), element))))
}
