package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"kontiki/tests/member"
)

const (
	// testTimeout bounds a load; generous, for loaded machines.
	testTimeout = 8 * time.Minute
	// writersPerServer write and list notes at the same time through each API server.
	writersPerServer = 2
	// changesPerWatch are read from a short watch. The next one goes on from there.
	changesPerWatch = 50
	// creators make the config maps.
	creators   = 8
	podCount   = 20
	configMaps = "/api/v1/namespaces/default/configmaps"
)

// load is the work of a control plane while its members are restarted.
type load struct {
	members []*host
	// cached lists from its watch cache. direct passes each list and watch on to the store, and knows all members.
	cached, direct *api
	signal         syscall.Signal
	configMapCount int
	// extraText is the number of characters by which each config map is longer than usual.
	extraText int
	// span makes the restarts last this long, one a minute, beside slower writers.
	span time.Duration
}

// run creates pods and config maps, and writes, lists and watches notes, while each member is ended and started again. Watches
// must show every write once and in order. Each list must be the state at its own revision.
func (l load) run(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), l.span+testTimeout)
	defer cancel()
	servers := []*api{l.cached, l.direct}
	defineNotes(t, servers...)
	first := member.Must(list(ctx, l.direct, notes, notesPerPage))
	uncertain.Store(0)

	group, work := errgroup.WithContext(ctx)
	stop := make(chan struct{})
	var writers []*writer
	for i := range writersPerServer * len(servers) {
		w := &writer{name: fmt.Sprint("w", i), server: servers[i%2], objects: map[string]*item{}, rounds: make(chan struct{})}
		w.pause = min(l.span+100*time.Millisecond, 3*time.Second)
		writers = append(writers, w)
		group.Go(func() error { return w.run(work, stop) })
	}
	// Not through the watch cache: it forgets old versions when it has to read the store anew.
	var short, long []change
	group.Go(func() (err error) {
		short, err = follow(work, l.direct, first.revision, len(writers), changesPerWatch)
		return err
	})
	group.Go(func() (err error) {
		long, err = follow(work, l.direct, first.revision, len(writers), math.MaxInt)
		return err
	})
	var created atomic.Int64
	for creator := range creators {
		group.Go(func() error {
			return createConfigMaps(work, l.cached, creator, l.configMapCount, l.extraText, &created)
		})
	}
	group.Go(func() error { return deploy(work, l.cached) })

	// Returns after a whole round of each writer of the direct server. The other one may have only the member that is down.
	awaitRounds := func() {
		for i := 1; i < len(writers); i += 2 {
			// A round ends when the next one begins.
			for range 2 {
				select {
				case <-writers[i].rounds:
				case <-work.Done():
					t.Fatal(group.Wait())
				}
			}
		}
	}
	for begun, count := time.Now(), 0; count < len(l.members) || time.Since(begun) < l.span; count++ {
		for created.Load() < int64(l.configMapCount*min(count+1, 3)/4) || time.Since(begun) < min(l.span, time.Duration(count)*time.Minute) {
			awaitRounds()
		}
		victim := l.members[count%len(l.members)]
		victim.hold("etcd", l.signal)
		awaitRounds()
		victim.release("etcd")
		victim.awaitMember()
	}
	// The API server's own compactor.
	compacted := fmt.Sprint(notes, "?resourceVersionMatch=Exact&resourceVersion=", first.revision)
	for codeOf(l.direct.settled(work, http.MethodGet, compacted, "", nil)) != http.StatusGone {
		awaitRounds()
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
		listings = append(listings, member.Must(list(ctx, server, notes, notesPerPage)))
		found := member.Must(list(ctx, server, configMaps, 500)).objects
		for number := range l.configMapCount {
			if text := found[fmt.Sprint("c", number)].text; text != document(number, l.extraText) {
				t.Fatalf("config map %d is missing, or has another text: %q", number, text)
			}
		}
	}
	for _, listed := range listings {
		want := stateAt(long, listed.revision)
		maps.Copy(want, first.objects)
		if !maps.Equal(listed.objects, want) {
			t.Fatalf("list at revision %d: got %v, want %v", listed.revision, listed.objects, want)
		}
	}
	awaitPods(t, l.direct)
	for _, m := range l.members {
		const prefix = "/registry/example.com/notes/"
		got := m.etcdctl("get", "--prefix", prefix)
		if want := len(listings[len(listings)-1].objects); strings.Count(got, prefix) != want || got != l.members[0].etcdctl("get", "--prefix", prefix) {
			t.Errorf("%s does not have the %d notes of the first member:\n%s", m.name, want, got)
		}
	}
}

// defineNotes waits until the servers serve the custom resource.
func defineNotes(t *testing.T, servers ...*api) {
	t.Helper()
	member.Must(0, servers[0].create(t.Context(), "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", notesDefinition))
	for _, server := range servers {
		member.Await(t, func() error { return server.call(t.Context(), http.MethodGet, notes, "", nil) })
	}
}

// prose is real text, which compresses as documents do.
var prose = []rune(string(member.Must(os.ReadFile("../../../CHANGELOG.md"))))

// document returns the text of a config map.
func document(number, extraText int) string {
	length := 1000 + extraText
	return string(prose[number*7%(len(prose)-length):][:length])
}

// createConfigMaps makes one creator's part of the config maps.
func createConfigMaps(ctx context.Context, server *api, creator, count, extraText int, created *atomic.Int64) error {
	for number := creator; number < count; number += creators {
		text := member.Must(json.Marshal(document(number, extraText)))
		if err := server.create(ctx, configMaps, fmt.Sprintf(`{"metadata": {"name": "c%d"}, "data": {"text": %s}}`, number, text)); err != nil {
			return err
		}
		created.Add(1)
	}
	return nil
}

// deploy makes a deployment, and a node for its pods.
func deploy(ctx context.Context, server *api) error {
	return errors.Join(
		server.create(ctx, "/api/v1/nodes", `{"metadata": {"name": "worker", "labels": {"role": "worker"}},
			"status": {"capacity": {"pods": "100"}}}`),
		server.create(ctx, "/apis/apps/v1/namespaces/default/deployments", fmt.Sprintf(`{"metadata": {"name": "web"}, "spec": {
			"replicas": %d, "selector": {"matchLabels": {"app": "web"}}, "template": {"metadata": {"labels": {"app": "web"}},
			"spec": {"tolerations": [{"operator": "Exists"}], "nodeSelector": {"role": "worker"},
			"containers": [{"name": "web", "image": "web"}]}}}}`, podCount)))
}

// awaitPods waits until the controllers have created the pods, and the scheduler has placed them.
func awaitPods(t *testing.T, server *api) {
	t.Helper()
	member.Await(t, func() error {
		var pods struct{ Items []item }
		err := server.call(t.Context(), http.MethodGet, "/api/v1/namespaces/default/pods?fieldSelector=spec.nodeName=worker", "", &pods)
		if len(pods.Items) != podCount {
			return errors.Join(err, fmt.Errorf("%d pods have a node", len(pods.Items)))
		}
		return nil
	})
}

// changesOf are the changes of a writer's objects, as the writer knows them: it is not told the revision of a deletion.
func changesOf(w *writer, history []change) []change {
	var own []change
	for _, one := range history {
		if w.owns(one.name) {
			if one.kind == "DELETED" {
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
		if one.kind == "DELETED" {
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
