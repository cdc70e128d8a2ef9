package operate

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// TestLinesOfStartScripts: Bitnami's script starts a member, and reads its log to learn whether it still belongs to the cluster.
func TestLinesOfStartScripts(t *testing.T) {
	t.Parallel()
	const belongs = "established TCP streaming connection with remote peer"
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{MayFail: true})
	for _, m := range members {
		m.AwaitLog(t, belongs, func() {})
	}
	client, ctx := connect(t, members[2])
	id := member.Must(client.Status(ctx, members[2].Address)).Header.MemberId
	members[2].Kill(t)
	client, ctx = connect(t, members[0])
	member.Await(t, func() error { return errorOf(client.MemberRemove(ctx, id)) })
	// The first start learns of the removal from the peers, the second from the data directory.
	for range 2 {
		before := strings.LastIndex(members[2].Log(), "\n")
		members[2].Restart(t)
		member.Await(t, func() error {
			if !members[2].HasEnded() {
				return errors.New("the removed member keeps running")
			}
			return nil
		})
		log := members[2].Log()[before:]
		if strings.Contains(log, belongs) || !strings.Contains(log, "the member has been permanently removed from the cluster") {
			t.Error(log)
		}
	}
}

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
