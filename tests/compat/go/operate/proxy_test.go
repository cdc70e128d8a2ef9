package operate

import (
	"os/exec"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// TestProxiesOfEtcd: keys, leases and watches work through etcd's grpc-proxy and gateway.
func TestProxiesOfEtcd(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{AdvertiseOwnURL: true})
	for _, command := range []string{"grpc-proxy", "gateway"} {
		front := &member.Member{Address: member.FreeAddress(t)}
		proxy := exec.CommandContext(t.Context(), member.Newest(t).Binary, command, "start", "--endpoints", m.Address, "--listen-addr", front.Address)
		if command == "grpc-proxy" {
			proxy.Args = append(proxy.Args, "--advertise-client-url", front.Address)
		}
		proxy.Dir, proxy.SysProcAttr = t.TempDir(), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		member.Must(0, proxy.Start())
		t.Cleanup(func() { _ = proxy.Wait() })

		client, ctx := connect(t, front)
		lease := member.Must(client.Grant(ctx, 600)).ID
		put := member.Must(client.Put(ctx, command, "v", clientv3.WithLease(lease)))
		member.Must(client.KeepAliveOnce(ctx, lease))
		if count := member.Must(client.Get(ctx, command)).Count; count != 1 {
			t.Errorf("%s: %d keys", command, count)
		}
		watch := client.Watch(ctx, command, clientv3.WithRev(put.Header.Revision+1))
		member.Must(client.Revoke(ctx, lease))
		if events := (<-watch).Events; len(events) != 1 || events[0].Type != clientv3.EventTypeDelete {
			t.Errorf("%s: %v", command, events)
		}
	}
}
