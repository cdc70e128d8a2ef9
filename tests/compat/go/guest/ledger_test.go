//go:build guest

package guest

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	writerCount = 4
	keyCount    = 64
	// Writes of one writer between two compactions, which keep checkpoints small.
	writesPerCompaction = 4
)

var errLost = errors.New("an acknowledged write is lost")

type receipt struct{ version, revision int64 }

// receipts has the last acknowledged write of each key. A write requires that version, so at most one more can exist.
type receipts [keyCount]receipt

// ledger writes keys, and records the acknowledgements.
type ledger struct {
	mutex    sync.Mutex
	receipts receipts
}

func (l *ledger) acknowledged() receipts {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.receipts
}

// value returns bytes that depend on all arguments.
func value(key int, version int64, size int) []byte {
	var seed [32]byte
	_, _ = binary.Encode(seed[:], binary.BigEndian, []int64{int64(key), version, int64(size)})
	data := make([]byte, size)
	_, _ = rand.NewChaCha8(seed).Read(data)
	return data
}

// put writes the next version of a key, unless a write without a response has done so.
func (l *ledger) put(ctx context.Context, client *clientv3.Client, key, size int) error {
	name, version := strconv.Itoa(key), l.acknowledged()[key].version
	get := clientv3.OpGet(name, clientv3.WithKeysOnly())
	response, err := client.Txn(ctx).If(clientv3.Compare(clientv3.Version(name), "=", version)).
		Then(clientv3.OpPut(name, string(value(key, version+1, size)))).Else(get).Commit()
	if err != nil {
		return err
	}
	next := receipt{version + 1, response.Header.Revision}
	if !response.Succeeded {
		pairs := response.Responses[0].GetResponseRange().Kvs
		if len(pairs) != 1 || pairs[0].Version != next.version {
			return fmt.Errorf("%w: key %d had version %d, and is now %v", errLost, key, version, pairs)
		}
		next.revision = pairs[0].ModRevision
	}
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.receipts[key] = next
	return nil
}

// write puts values through all clients until the context ends, and calls back after each acknowledgement.
func (l *ledger) write(ctx context.Context, t *testing.T, clients []*clientv3.Client, sizeMax int, acknowledged func()) {
	// Large values go to fewer keys, so that the state stays within a few MiB.
	keysEach := max(1, min(keyCount, (2<<20)/sizeMax)/writerCount)
	var writers sync.WaitGroup
	for writer := range writerCount {
		writers.Go(func() {
			client := clients[writer%len(clients)]
			for count := 1; ctx.Err() == nil; count++ {
				key := writer + writerCount*(count%keysEach)
				// Other errors are timeouts and elections of a slow guest.
				if err := l.put(ctx, client, key, 16+rand.IntN(sizeMax)); errors.Is(err, errLost) {
					t.Error(err)
					return
				} else if err == nil {
					acknowledged()
				}
				if writer == 0 && count%writesPerCompaction == 0 {
					_, _ = client.Compact(ctx, l.acknowledged()[key].revision)
				}
			}
		})
	}
	writers.Wait()
}

// check compares each member's keys with the receipts. What a member has returned counts as acknowledged from then on.
func (l *ledger) check(t *testing.T, clients []*clientv3.Client) error {
	t.Helper()
	for number, client := range clients {
		var response *clientv3.GetResponse
		await(t, func(ctx context.Context) (err error) {
			response, err = client.Get(ctx, "", clientv3.WithPrefix())
			return err
		})
		var found receipts
		revision := int64(1)
		for _, pair := range response.Kvs {
			key, err := strconv.Atoi(string(pair.Key))
			if err != nil || len(pair.Value) == 0 || !bytes.Equal(pair.Value, value(key, pair.Version, len(pair.Value))) {
				return fmt.Errorf("member %d: key %q has a value that was never written", number, pair.Key)
			}
			found[key] = receipt{pair.Version, pair.ModRevision}
			revision += pair.Version
		}
		for key, expected := range l.receipts {
			if found[key] != expected && found[key].version != expected.version+1 {
				return fmt.Errorf("%w: member %d has %+v of key %d, expected %+v", errLost, number, found[key], key, expected)
			}
		}
		if response.Header.Revision != revision {
			return fmt.Errorf("member %d has revision %d after %d writes", number, response.Header.Revision, revision-1)
		}
		l.receipts = found
	}
	return nil
}
