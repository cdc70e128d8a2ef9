package migrate

import (
	"fmt"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// TestBacklog: the change stream reads the backlog of an etcd through several watches, and loses no change and no lease.
func TestBacklog(t *testing.T) {
	t.Parallel()
	const writerCount, revisionCount = 100, 18_500
	for _, kind := range []member.Kind{member.Older(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, kind, 1, false)
			source := m.connect(m.source, "")
			backup := m.follow(m.source[0].Address, "--segment-interval=50ms")
			backup.await(t, m.commit(source, clientv3.OpPut(lastKey, "")))
			backup.kill()
			var writers sync.WaitGroup
			for writer := range writerCount {
				writers.Go(func() {
					lease := clientv3.WithLease(member.Must(source.Grant(m.ctx, int64(leaseTTL+writer))).ID)
					for number := range revisionCount / writerCount {
						key := fmt.Sprint(writer, "/", number)
						// With values of this size, the stream cuts each batch into fragments.
						m.commit(source, clientv3.OpPut(key+"/leased", "", lease), clientv3.OpPut(key, member.RandomValue(1200)))
					}
				})
			}
			writers.Wait()
			last := m.commit(source, clientv3.OpPut(lastKey, ""))
			m.run(backup, backup.cmd.Args[1:])
			backup.await(t, last)

			metrics := page(m.source[0], "/metrics")
			// etcd 3.7 counts the end of a stream as a request too.
			requests := member.SumSamples(metrics, "grpc_server_msg_received_total", "Watch")
			if streams := member.SumSamples(metrics, "grpc_server_started_total", "Watch"); requests <= 2*streams {
				t.Errorf("%v requests on %v watch streams", requests, streams)
			}
			state := func(client *clientv3.Client) (lines []string) {
				for _, kv := range member.Must(client.Get(m.ctx, "", clientv3.WithPrefix())).Kvs {
					lines = append(lines, encode(kv))
				}
				return append(lines, m.leasesAndUsers(client)...)
			}
			m.same(state(m.restoreArchive(backup)), state(source))
		})
	}
}
