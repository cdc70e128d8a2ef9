//go:build limits

package limits

import (
	"flag"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"

	"kontiki/tests/member"
)

var deletedKeys = flag.Int("deleted", 6_000_000, "keys of TestSessionsOutliveDeletion")

// TestSessionsOutliveDeletion: twenty sessions with a TTL of 2 s outlive a large deletion beside two busy threads.
func TestSessionsOutliveDeletion(t *testing.T) {
	const ttl = 2
	m := member.Start(t, member.Subject(t), member.Options{Flags: roomy})
	l := connect(t, m)
	l.putKeys(*deletedKeys, 16)
	for range 2 {
		busy := exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done")
		busy.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		l.check(nil, busy.Start())
		t.Cleanup(func() { _ = busy.Wait() })
	}
	var sessions [20]*concurrency.Session
	for i := range sessions {
		sessions[i] = member.Must(concurrency.NewSession(connect(t, m).Client, concurrency.WithTTL(ttl)))
	}
	begun := time.Now()
	l.deleteFrom(0)
	t.Logf("deleted %d keys in %.1f s", *deletedKeys, time.Since(begun).Seconds())
	// Once a later lease has expired, so has each lease that missed its renewals.
	later := member.Must(l.Grant(l.ctx, ttl)).ID
	l.until(func() bool { return member.Must(l.TimeToLive(l.ctx, later)).TTL < 0 })
	for i, session := range sessions {
		select {
		case <-session.Done():
			t.Errorf("session %d has ended", i)
		default:
			l.check(l.KeepAliveOnce(l.ctx, session.Lease()))
		}
	}
}
