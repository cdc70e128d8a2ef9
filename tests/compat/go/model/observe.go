package model

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Mismatch is a difference between a member and the model. Any other error may pass.
type Mismatch struct{ Cause error }

func (m Mismatch) Error() string { return m.Cause.Error() }

// Observer compares one member with one state.
type Observer struct {
	Context context.Context
	// Root has logged in, if authentication is enabled.
	Root, Anonymous *clientv3.Client
	Want            *State
	// IsDeployed means that Anonymous has the certificate of an unknown user, and that health checks grant short leases.
	IsDeployed bool
}

func (o Observer) CompareAll() error {
	// The first read is linearizable, so that the lists after it are current.
	for _, compare := range []func() error{o.compareKeys, o.compareHistory, o.compareEvents, o.compareLeases, o.compareAccess, o.compareAlarms} {
		if err := compare(); err != nil {
			return err
		}
	}
	return nil
}

func (o Observer) compareKeys() error { return o.CompareRange() }

// CompareRange reads the newest revision with these options.
func (o Observer) CompareRange(options ...clientv3.OpOption) error {
	response, err := o.Root.Get(o.Context, "", append(options, clientv3.WithPrefix())...)
	if err != nil {
		return err
	}
	got := append(describeKeyValues(response.Kvs), fmt.Sprint("revision ", response.Header.Revision))
	return compareLines("keys", got, append(o.describeKeysAt(o.Want.Revision), fmt.Sprint("revision ", o.Want.Revision)))
}

// compareHistory reads the oldest revision, and the compacted one before it.
func (o Observer) compareHistory() error {
	for revision := max(o.Want.Compacted-1, 1); revision <= max(o.Want.Compacted, 1); revision++ {
		got, want := []string{"compacted"}, []string{"compacted"}
		response, err := o.Root.Get(o.Context, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err == nil {
			got = describeKeyValues(response.Kvs)
		} else if !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		if revision >= o.Want.Compacted {
			want = o.describeKeysAt(revision)
		}
		if err := compareLines(fmt.Sprint("keys at revision ", revision), got, want); err != nil {
			return err
		}
	}
	return nil
}

// compareEvents watches the whole history. The member may report the oldest revision as compacted.
func (o Observer) compareEvents() error {
	err := o.compareEventsFrom(max(o.Want.Compacted, 1))
	if errors.Is(err, rpctypes.ErrCompacted) {
		return o.compareEventsFrom(o.Want.Compacted + 1)
	}
	return err
}

func (o Observer) compareEventsFrom(first int64) error {
	var got, want []string
	var reached, last int64
	for _, c := range o.Want.history {
		if c.revision >= first {
			want, last = append(want, c.String()), c.revision
		}
	}
	if len(want) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(o.Context)
	defer cancel()
	for response := range o.Root.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(first)) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			got, reached = append(got, changeOf(event.Kv).String()), event.Kv.ModRevision
		}
		if reached >= last {
			return compareLines(fmt.Sprint("events from revision ", first), got, want)
		}
	}
	return fmt.Errorf("a watch from revision %d has received %d of %d events", first, len(got), len(want))
}

func (o Observer) compareLeases() error {
	const format = "lease %d with TTL %d and %d keys"
	var got, want []string
	list, err := o.Root.Leases(o.Context)
	if err != nil {
		return err
	}
	for _, lease := range list.Leases {
		found, err := o.Root.TimeToLive(o.Context, lease.ID, clientv3.WithAttachedKeys())
		if err != nil {
			return err
		}
		if o.IsDeployed && found.GrantedTTL < leaseTTLLong {
			continue
		}
		got = append(got, fmt.Sprintf(format, lease.ID, found.GrantedTTL, len(found.Keys)))
	}
	counts := map[int64]int{}
	for _, c := range o.Want.keysAt(o.Want.Revision) {
		counts[c.lease]++
	}
	for id, ttl := range o.Want.leases {
		want = append(want, fmt.Sprintf(format, id, ttl, counts[id]))
	}
	return compareLines("leases", got, want)
}

func (o Observer) compareAccess() error {
	want := []string{fmt.Sprint("anonymous reads are denied: ", o.Want.Access.isEnabled)}
	for name, user := range o.Want.Access.users {
		want = append(want, fmt.Sprint("user ", name, user.roles))
	}
	for name, prefixes := range o.Want.Access.roles {
		want = append(want, fmt.Sprint("role ", name, prefixes))
	}
	denial := rpctypes.ErrUserEmpty
	if o.IsDeployed {
		denial = rpctypes.ErrPermissionDenied
	}
	_, err := o.Anonymous.Get(o.Context, "key")
	if err != nil && !errors.Is(err, denial) {
		return err
	}
	got := []string{fmt.Sprint("anonymous reads are denied: ", err != nil)}
	users, usersErr := o.describeUsers()
	roles, rolesErr := o.describeRoles()
	if err := errors.Join(usersErr, rolesErr); err != nil {
		return err
	}
	return compareLines("users and roles", slices.Concat(got, users, roles), want)
}

func (o Observer) describeUsers() (lines []string, err error) {
	list, err := o.Root.UserList(o.Context)
	if err != nil {
		return nil, err
	}
	for _, name := range list.Users {
		found, err := o.Root.UserGet(o.Context, name)
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprint("user ", name, found.Roles))
		_, err = o.Anonymous.Authenticate(o.Context, name, o.Want.Access.users[name].password)
		if errors.Is(err, rpctypes.ErrAuthFailed) {
			lines = append(lines, "another password for "+name)
		} else if err != nil && !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
			return nil, err
		}
	}
	return lines, nil
}

func (o Observer) describeRoles() (lines []string, err error) {
	list, err := o.Root.RoleList(o.Context)
	if err != nil {
		return nil, err
	}
	for _, name := range list.Roles {
		found, err := o.Root.RoleGet(o.Context, name)
		if err != nil {
			return nil, err
		}
		var prefixes []string
		for _, permission := range found.Perm {
			prefixes = append(prefixes, string(permission.Key))
		}
		lines = append(lines, fmt.Sprint("role ", name, prefixes))
	}
	return lines, nil
}

func (o Observer) compareAlarms() error {
	list, err := o.Root.AlarmList(o.Context)
	if err == nil && len(list.Alarms) > 0 {
		return Mismatch{Cause: fmt.Errorf("it has the alarms %v", list.Alarms)}
	}
	return err
}

func (o Observer) describeKeysAt(revision int64) (lines []string) {
	for _, c := range o.Want.keysAt(revision) {
		lines = append(lines, c.String())
	}
	return lines
}

func describeKeyValues(kvs []*mvccpb.KeyValue) (lines []string) {
	for _, kv := range kvs {
		lines = append(lines, changeOf(kv).String())
	}
	return lines
}

func changeOf(kv *mvccpb.KeyValue) change {
	return change{string(kv.Key), string(kv.Value), kv.ModRevision, kv.CreateRevision, kv.Version, kv.Lease}
}

func (c change) String() string {
	return fmt.Sprintf("%s=%s at %d, created %d, version %d, lease %d", brief(c.key), brief(c.value), c.revision, c.created, c.version, c.lease)
}

// brief quotes a text, and replaces the end of a long one by its size and checksum.
func brief(text string) string {
	const sizeMax = 24
	if len(text) <= sizeMax {
		return fmt.Sprintf("%q", text)
	}
	return fmt.Sprintf("%q(%d bytes, %08x)", text[:sizeMax/2], len(text), crc32.ChecksumIEEE([]byte(text)))
}

// compareLines ignores the order.
func compareLines(subject string, got, want []string) error {
	slices.Sort(got)
	slices.Sort(want)
	if slices.Equal(got, want) {
		return nil
	}
	return Mismatch{Cause: fmt.Errorf("%s differ\n  only the member has%s\n  only the model has%s", subject, surplus(got, want), surplus(want, got))}
}

// surplus lists the first lines that are not among the sorted others.
func surplus(lines, others []string) string {
	const countMax = 6
	lines = slices.DeleteFunc(slices.Clone(lines), func(line string) bool {
		_, found := slices.BinarySearch(others, line)
		return found
	})
	return strings.Join(append([]string{fmt.Sprintf(" %d:", len(lines))}, lines[:min(len(lines), countMax)]...), "\n    ")
}
