//go:build limits

// Package limits takes a release build to the ends of its disk and its memory, and prints what it measures there. It needs
// root and half an hour: `tools/test limits`.
package limits

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const mib = 1 << 20

// load is a client of one member.
type load struct {
	*clientv3.Client
	t   *testing.T
	ctx context.Context
}

func connect(t *testing.T, m *member.Member) load { return connectTo(t, m.Address, nil) }

func connectTo(t *testing.T, address string, secure *tls.Config) load {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{address}, TLS: secure, Logger: zap.NewNop()}))
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	t.Cleanup(func() {
		cancel()
		_ = client.Close()
	})
	return load{client, t, ctx}
}

// soon is the context of one call, so that a member that has died fails the test.
func (l load) soon() context.Context {
	ctx, cancel := context.WithTimeout(l.ctx, 30*time.Second)
	l.t.Cleanup(cancel)
	return ctx
}

func (l load) check(_ any, err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// batch puts 100 keys from a number on.
func (l load) batch(first, valueBytes int) error {
	puts := make([]clientv3.Op, 100)
	for i := range puts {
		puts[i] = clientv3.OpPut(fmt.Sprintf("k/%09d", first+i), member.RandomValue(valueBytes))
	}
	_, err := l.Txn(l.soon()).Then(puts...).Commit()
	return err
}

// fill puts new keys until the member has no room, and returns the size of their values in MiB.
func (l load) fill(valueBytes int) int {
	l.t.Helper()
	for count := 0; count*valueBytes < 2048*mib; count += 100 {
		err := l.batch(count, valueBytes)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			return count * valueBytes / mib
		}
		l.check(nil, err)
	}
	l.t.Fatal("the member never refuses")
	return 0
}

func (l load) compact() {
	l.t.Helper()
	now, err := l.Get(l.soon(), "none")
	l.check(nil, err)
	l.check(l.Compact(l.soon(), now.Header.Revision, clientv3.WithCompactPhysical()))
}

// deleteFrom deletes the keys from a number on.
func (l load) deleteFrom(first int) {
	l.t.Helper()
	// On a busy machine, the deletion of two million keys outlasts the server's limit for a request.
	member.Await(l.t, func() error {
		_, err := l.Delete(l.soon(), key(first), clientv3.WithRange("k0"))
		return err
	})
}

// empty follows the way out that the manual names, and waits until puts work.
func (l load) empty() {
	l.t.Helper()
	l.deleteFrom(0)
	l.compact()
	l.check(l.AlarmDisarm(l.soon(), &clientv3.AlarmMember{}))
	member.Await(l.t, func() error { return l.batch(0, 4096) })
}

func run(t *testing.T, program string, arguments ...string) {
	t.Helper()
	if out, err := exec.Command(program, arguments...).CombinedOutput(); err != nil {
		t.Fatalf("%s %v: %v\n%s", program, arguments, err, out)
	}
}

func residentMiB(m *member.Member) int {
	pages := strings.Fields(string(member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/statm", m.Pid())))))[1]
	return member.Must(strconv.Atoi(pages)) * os.Getpagesize() / mib
}
