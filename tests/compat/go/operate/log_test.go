package operate

import (
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// TestLogLevel: between two signals each call is logged with its stages, and without its key or value.
func TestLogLevel(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--warning-unary-request-duration=1h"}})
	client, ctx := connect(t, m)
	member.Must(client.Delete(ctx, "k"))
	member.Must(0, syscall.Kill(m.Pid(), syscall.SIGUSR1))
	m.AwaitLog(t, `"executing":`, func() { member.Must(client.Put(ctx, "secret", "secret")) })
	member.Must(0, syscall.Kill(m.Pid(), syscall.SIGUSR2))
	m.AwaitLog(t, `"is_debug":false`, func() {})
	member.Must(client.Compact(ctx, member.Must(client.Delete(ctx, "k")).Header.Revision))
	m.AwaitLog(t, "finished scheduled compaction", func() {})
	if log := m.Log(); strings.Contains(log, "DeleteRange") || strings.Contains(log, "secret") {
		t.Error(log)
	}
}
