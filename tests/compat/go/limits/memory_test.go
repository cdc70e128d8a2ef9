//go:build limits

package limits

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"kontiki/tests/member"
)

// confined is kontiki in a new control group with a limit, whose file has another name in version 1 of control groups.
func confined(t *testing.T, controller, olderFile string, value int) member.Kind {
	parent, limit := "/sys/fs/cgroup", controller+".max"
	if own := regexp.MustCompile(":" + controller + "(?:,.*)?:(.*)").FindSubmatch(member.Must(os.ReadFile("/proc/self/cgroup"))); own != nil {
		parent, limit = filepath.Join(parent, controller, string(own[1])), olderFile
	}
	group := member.Must(os.MkdirTemp(parent, "kontiki-"))
	t.Cleanup(func() { _ = os.Remove(group) })
	member.Must(0, os.WriteFile(filepath.Join(group, limit), fmt.Append(nil, value), 0))
	kind := member.Subject(t)
	script := fmt.Sprintf("#!/bin/sh\necho $$ >%s/cgroup.procs && exec %q \"$@\"\n", group, kind.Binary)
	kind.Binary = filepath.Join(t.TempDir(), "confined")
	member.Must(0, os.WriteFile(kind.Binary, []byte(script), 0o700))
	return kind
}

// TestMemoryLimit: a member is filled until it refuses, emptied and filled again, and the kernel never kills it.
func TestMemoryLimit(t *testing.T) {
	for _, limit := range []int{244, 488, 1024} {
		t.Run(fmt.Sprint(limit, " MiB"), func(t *testing.T) {
			m := member.Start(t, confined(t, "memory", "memory.limit_in_bytes", limit*mib), member.Options{})
			l := connect(t, m)
			for _, valueBytes := range []int{256, 4096, 256} {
				t.Logf("values of %d B: refused at %d MiB of them, %d MiB resident", valueBytes, l.fill(valueBytes), residentMiB(m))
				l.empty()
			}
		})
	}
}

// TestCPUQuota: with the time of one CPU, a member uses one core.
func TestCPUQuota(t *testing.T) {
	m := member.Start(t, confined(t, "cpu", "cpu.cfs_quota_us", 100_000), member.Options{})
	if !regexp.MustCompile(`"cpus":"\[\d+\]"`).MatchString(m.Log()) {
		t.Error("the member does not report a single CPU")
	}
}

// inParallel makes a number of calls, 200 at a time.
func inParallel(count int, call func(number int)) {
	var callers sync.WaitGroup
	for caller := range 200 {
		callers.Go(func() {
			for number := caller; number < count; number += 200 {
				call(number)
			}
		})
	}
	callers.Wait()
}

// TestManyWatchesAndLeases: one member holds 100,000 watches and 1,000,000 leases, and all of them work.
func TestManyWatchesAndLeases(t *testing.T) {
	m := member.Start(t, member.Subject(t), member.Options{})
	l := connect(t, m)
	t.Logf("empty: %d MiB", residentMiB(m))
	var streams [100]pb.Watch_WatchClient
	inParallel(len(streams), func(number int) {
		stream := member.Must(pb.NewWatchClient(l.ActiveConnection()).Watch(l.ctx))
		for key := range 1000 {
			create := &pb.WatchCreateRequest{Key: fmt.Appendf(nil, "k/%09d", number*1000+key)}
			member.Must(0, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
			if response := member.Must(stream.Recv()); response.Canceled {
				t.Error(response.CancelReason)
			}
		}
		streams[number] = stream
	})
	t.Logf("with 100,000 watches: %d MiB", residentMiB(m))
	inParallel(1_000_000, func(int) { member.Must(l.Grant(l.ctx, 3600)) })
	t.Logf("with 1,000,000 leases too: %d MiB", residentMiB(m))
	inParallel(1000, func(number int) { member.Must(0, l.batch(number*100, 1)) })
	for _, stream := range streams {
		for events := 0; events < 1000; {
			events += len(member.Must(stream.Recv()).Events)
		}
	}
	m.Kill(t)
	m.Restart(t)
	if count := len(member.Must(l.Leases(l.soon())).Leases); count != 1_000_000 {
		t.Errorf("%d leases after a restart", count)
	}
}
