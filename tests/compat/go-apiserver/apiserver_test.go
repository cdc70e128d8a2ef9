// Package apiserver runs Kubernetes API servers on a cluster of kontiki whose members are killed.
//
// The API server is k8s.io/sample-apiserver. It uses its store through the same library as kube-apiserver.
package apiserver

import (
	"context"
	"fmt"
	"maps"
	"math"
	"path"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/sample-apiserver/pkg/apis/wardle/v1alpha1"
	wardle "k8s.io/sample-apiserver/pkg/generated/clientset/versioned/typed/wardle/v1alpha1"

	"kontiki/tests/member"
)

const (
	// testTimeout bounds the test; generous, for loaded machines.
	testTimeout = 3 * time.Minute
	// writersPerServer write and list at the same time through each API server.
	writersPerServer = 2
	// changesPerWatch are read from a short watch. The next one goes on from there.
	changesPerWatch = 50
	// resources begins the keys of all objects.
	resources = "/registry/wardle.example.com/wardle.example.com/"
)

// TestMembersAreKilled: objects are written, listed and watched through API servers, while each member of their store is killed
// and started again. Watches show every write once and in order. Each list is the state at its own revision.
func TestMembersAreKilled(t *testing.T) { restartEach(t, (*member.Member).Kill, 0) }

// TestShardsAreKilled: the same with each resource in a shard of its own, and the key of the compactor in the root shard.
func TestShardsAreKilled(t *testing.T) {
	restartEach(t, (*member.Member).Kill, 0, "--shard-prefixes="+resources+"flunders/,"+resources+"fischers/")
}

// restartEach ends and starts each member. With a span, it does so once a minute for that long, beside slower writers.
func restartEach(t *testing.T, end func(*member.Member, testing.TB), span time.Duration, more ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), span+testTimeout)
	defer cancel()
	ca := member.NewAuthority(t)
	own, client := ca.Issue("member", "127.0.0.1"), ca.Issue("kube-apiserver-etcd-client", "localhost")
	// The flags of both sides are those that kubeadm writes.
	flags := slices.Concat(ca.Flags("", own), ca.Flags("peer-", own), more,
		[]string{"--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s", "--snapshot-count=10000"})
	access := []string{"--etcd-cafile", ca.CertFile, "--etcd-certfile", client.CertFile, "--etcd-keyfile", client.KeyFile}
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{AdvertiseOwnURL: true, Secure: true, SecurePeers: true, Flags: flags})
	core := standIn(t)
	// The first one lists from its watch cache, which follows the store. The other passes each list and watch on to the store.
	cached, direct := startAPIServer(t, core, members, access...), startAPIServer(t, core, members, append(access, "--watch-cache=false")...)
	servers := []*apiServer{cached, direct}
	for _, server := range servers {
		server.awaitReady(ctx, t)
	}
	empty, err := list(ctx, direct.flunders)
	if err != nil {
		t.Fatal(err)
	}

	group, ctx := errgroup.WithContext(ctx)
	stop := make(chan struct{})
	var writers []*writer
	for i := range writersPerServer * len(servers) {
		w := newWriter(fmt.Sprintf("w%d", i), servers[i%len(servers)].flunders)
		w.pause = min(span, 3*time.Second)
		writers = append(writers, w)
		group.Go(func() error { return w.run(ctx, stop) })
	}
	// Not through the watch cache: it forgets old versions when it has to read the store anew.
	var short, long []change
	group.Go(func() (err error) {
		short, err = follow(ctx, direct.flunders, empty.revision, len(writers), changesPerWatch)
		return err
	})
	group.Go(func() (err error) {
		long, err = follow(ctx, direct.flunders, empty.revision, len(writers), math.MaxInt)
		return err
	})
	// Returns after a whole round of each writer.
	awaitRounds := func() {
		for _, w := range writers {
			// A round ends when the next one begins.
			for range 2 {
				select {
				case <-w.rounds:
				case <-ctx.Done():
					t.Fatal(group.Wait())
				}
			}
		}
	}
	uncertain.Store(0)
	var fischers []string
	for begun, count := time.Now(), 0; count < len(members) || time.Since(begun) < span; count++ {
		m := members[count%len(members)]
		end(m, t)
		fischers = append(fischers, fmt.Sprintf("f%04d", count))
		createFischer(ctx, t, direct, fischers[count])
		awaitRounds()
		m.Restart(t)
		for awaitRounds(); time.Since(begun) < min(span, time.Duration(count+1)*time.Minute); {
			awaitRounds()
		}
	}
	close(stop)
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}

	checkSame(t, "changes of short watches and of a long one", short, long)
	var listings []*listing
	for _, w := range writers {
		checkSame(t, "changes watched and written by "+w.name, changesOf(w, long), w.changes)
		listings = append(listings, w.listings...)
	}
	t.Logf("%d changes, %d lists, %d failed requests", len(long), len(listings), uncertain.Load())
	for _, server := range servers {
		last, err := list(context.Background(), server.flunders)
		if err != nil {
			t.Fatal(err)
		}
		listings = append(listings, last)
		checkFischers(t, server, fischers)
	}
	for _, listed := range listings {
		if want := stateAt(long, listed.revision); !maps.Equal(listed.objects, want) {
			t.Fatalf("list at revision %d: got %v, want %v", listed.revision, listed.objects, want)
		}
	}
	for _, m := range members {
		checkStore(t, m, listings[len(listings)-1].objects)
	}
}

// createFischer writes an object of the second resource.
func createFischer(ctx context.Context, t *testing.T, server *apiServer, name string) {
	t.Helper()
	err := settle(ctx, func() error {
		fischer := &v1alpha1.Fischer{ObjectMeta: metav1.ObjectMeta{Name: name}}
		_, err := server.clients.WardleV1alpha1().Fischers().Create(ctx, fischer, metav1.CreateOptions{})
		return err
	})
	// An earlier attempt may have got through.
	if err != nil && !apierrors.IsAlreadyExists(err) {
		t.Fatal(err)
	}
}

func checkFischers(t *testing.T, server *apiServer, want []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var names []string
	err := settle(ctx, func() error {
		listed, err := server.clients.WardleV1alpha1().Fischers().List(ctx, metav1.ListOptions{})
		if err == nil {
			for _, item := range listed.Items {
				names = append(names, item.Name)
			}
		}
		return err
	})
	if err != nil || !slices.Equal(names, want) {
		t.Errorf("fischers: got %v and error %v, want %v", names, err, want)
	}
}

// checkStore compares the keys of a member with the objects in a list.
func checkStore(t *testing.T, m *member.Member, want map[string]object) {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.URL()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	response, err := client.Get(ctx, resources+"flunders/", clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	if len(response.Kvs) != len(want) {
		t.Errorf("%s has %d objects, want %d", m.Address, len(response.Kvs), len(want))
	}
	for _, pair := range response.Kvs {
		if name := path.Base(string(pair.Key)); want[name].revision != pair.ModRevision {
			t.Errorf("%s has %s at revision %d, want %d", m.Address, name, pair.ModRevision, want[name].revision)
		}
	}
}

// changesOf are the changes of a writer's objects, as the writer knows them: it is not told the revision of a deletion.
func changesOf(w *writer, history []change) []change {
	var own []change
	for _, one := range history {
		if w.owns(one.name) {
			if one.kind == watch.Deleted {
				one.revision = 0
			}
			own = append(own, one)
		}
	}
	return own
}

// stateAt are the objects that exist at a revision, by name.
func stateAt(history []change, revision int64) map[string]object {
	objects := map[string]object{}
	for _, one := range history {
		if one.revision > revision {
			break
		}
		if one.kind == watch.Deleted {
			delete(objects, one.name)
		} else {
			objects[one.name] = one.object
		}
	}
	return objects
}

// checkSame compares two histories, and shows where they part.
func checkSame(t *testing.T, what string, got, want []change) {
	t.Helper()
	for i := range max(len(got), len(want)) {
		if i >= len(got) || i >= len(want) || got[i] != want[i] {
			t.Fatalf("%s differ after %d of %d and %d:\n got %+v\nwant %+v", what, i, len(got), len(want),
				got[i:min(i+3, len(got))], want[i:min(i+3, len(want))])
		}
	}
}

// flunders is a client for the objects of the sample API server.
type flunders = wardle.FlunderInterface
