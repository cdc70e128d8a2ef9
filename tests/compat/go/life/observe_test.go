package life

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

// mismatch is a difference between a member and the model. Any other error may pass.
type mismatch struct{ error }

// observer compares one member with one state.
type observer struct {
	ctx context.Context
	// root has logged in, if authentication is enabled.
	root, anonymous *clientv3.Client
	want            *state
}

func (o observer) compareAll() error {
	// The first read is linearizable, so that the lists after it are current.
	for _, compare := range []func() error{o.compareKeys, o.compareHistory, o.compareEvents, o.compareLeases, o.compareAccess, o.compareAlarms} {
		if err := compare(); err != nil {
			return err
		}
	}
	return nil
}

func (o observer) compareKeys() error { return o.compareRange() }

// compareRange reads the newest revision with these options.
func (o observer) compareRange(options ...clientv3.OpOption) error {
	response, err := o.root.Get(o.ctx, "", append(options, clientv3.WithPrefix())...)
	if err != nil {
		return err
	}
	got := append(describeKeyValues(response.Kvs), fmt.Sprint("revision ", response.Header.Revision))
	return compareLines("keys", got, append(o.describeKeysAt(o.want.revision), fmt.Sprint("revision ", o.want.revision)))
}

// compareHistory reads the oldest revision, and the compacted one before it.
func (o observer) compareHistory() error {
	for revision := max(o.want.compacted-1, 1); revision <= max(o.want.compacted, 1); revision++ {
		got, want := []string{"compacted"}, []string{"compacted"}
		response, err := o.root.Get(o.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err == nil {
			got = describeKeyValues(response.Kvs)
		} else if !errors.Is(err, rpctypes.ErrCompacted) {
			return err
		}
		if revision >= o.want.compacted {
			want = o.describeKeysAt(revision)
		}
		if err := compareLines(fmt.Sprint("keys at revision ", revision), got, want); err != nil {
			return err
		}
	}
	return nil
}

// compareEvents watches the whole history. The member may report the oldest revision as compacted.
func (o observer) compareEvents() error {
	err := o.compareEventsFrom(max(o.want.compacted, 1))
	if errors.Is(err, rpctypes.ErrCompacted) {
		return o.compareEventsFrom(o.want.compacted + 1)
	}
	return err
}

func (o observer) compareEventsFrom(first int64) error {
	var got, want []string
	var reached, last int64
	for _, c := range o.want.history {
		if c.revision >= first {
			want, last = append(want, c.String()), c.revision
		}
	}
	if len(want) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(o.ctx)
	defer cancel()
	for response := range o.root.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(first)) {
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

func (o observer) compareLeases() error {
	const format = "lease %d with TTL %d and %d keys"
	var got, want []string
	list, err := o.root.Leases(o.ctx)
	if err != nil {
		return err
	}
	for _, lease := range list.Leases {
		found, err := o.root.TimeToLive(o.ctx, lease.ID, clientv3.WithAttachedKeys())
		if err != nil {
			return err
		}
		got = append(got, fmt.Sprintf(format, lease.ID, found.GrantedTTL, len(found.Keys)))
	}
	counts := map[int64]int{}
	for _, c := range o.want.keysAt(o.want.revision) {
		counts[c.lease]++
	}
	for id, ttl := range o.want.leases {
		want = append(want, fmt.Sprintf(format, id, ttl, counts[id]))
	}
	return compareLines("leases", got, want)
}

func (o observer) compareAccess() error {
	want := []string{fmt.Sprint("anonymous reads are denied: ", o.want.access.isEnabled)}
	for name, user := range o.want.access.users {
		want = append(want, fmt.Sprint("user ", name, user.roles))
	}
	for name, prefixes := range o.want.access.roles {
		want = append(want, fmt.Sprint("role ", name, prefixes))
	}
	_, err := o.anonymous.Get(o.ctx, "key")
	if err != nil && !errors.Is(err, rpctypes.ErrUserEmpty) {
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

func (o observer) describeUsers() (lines []string, err error) {
	list, err := o.root.UserList(o.ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range list.Users {
		found, err := o.root.UserGet(o.ctx, name)
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprint("user ", name, found.Roles))
		_, err = o.anonymous.Authenticate(o.ctx, name, o.want.access.users[name].password)
		if errors.Is(err, rpctypes.ErrAuthFailed) {
			lines = append(lines, "another password for "+name)
		} else if err != nil && !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
			return nil, err
		}
	}
	return lines, nil
}

func (o observer) describeRoles() (lines []string, err error) {
	list, err := o.root.RoleList(o.ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range list.Roles {
		found, err := o.root.RoleGet(o.ctx, name)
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

func (o observer) compareAlarms() error {
	list, err := o.root.AlarmList(o.ctx)
	if err == nil && len(list.Alarms) > 0 {
		return mismatch{fmt.Errorf("it has the alarms %v", list.Alarms)}
	}
	return err
}

func (o observer) describeKeysAt(revision int64) (lines []string) {
	for _, c := range o.want.keysAt(revision) {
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
	return mismatch{fmt.Errorf("%s differ\n  only the member has%s\n  only the model has%s", subject, surplus(got, want), surplus(want, got))}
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
