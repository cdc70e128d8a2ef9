package disaster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

const password = "secret"

// prefixes has the writer's keys. The first can be a shard.
var prefixes = []string{"/events/", "/keys/"}

// write is an acknowledged put. Checks accept any revision in place of 0.
type write struct {
	key      string
	revision int64
}

func valueOf(key string) string { return "<value of " + key + ">" }

// writer keeps putting new keys, also through failures.
type writer struct {
	*site
	stop   func()
	mutex  sync.Mutex
	writes []write
}

// connect returns a client of one host, once a member serves there.
func (h *host) connect(user string) (client *clientv3.Client) {
	h.t.Helper()
	config := clientv3.Config{Endpoints: []string{h.client}, Logger: zap.NewNop(), DialTimeout: time.Minute}
	if user != "" {
		config.Username, config.Password = user, password
	}
	member.Await(h.t, func() error {
		if h.server.hasExited() {
			h.t.Fatalf("member %s has exited", h.name)
		}
		response, err := http.Get("http://" + h.client + "/readyz")
		if err != nil {
			return err
		}
		if _ = response.Body.Close(); response.StatusCode != http.StatusOK {
			return fmt.Errorf("member %s is not ready", h.name)
		}
		client, err = clientv3.New(config)
		return err
	})
	h.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (h *host) login() *clientv3.Client {
	h.t.Helper()
	if h.hasAuth {
		return h.connect("root")
	}
	return h.connect("")
}

func (h *host) revision() int64 {
	return member.Must(h.login().Get(h.t.Context(), "new")).Header.Revision
}

// bootstrap starts the manual's cluster of three with further flags, and writes to it.
func (s *site) bootstrap(flags string) *writer {
	for _, h := range s.founders() {
		h.serve(h.usual() + " " + flags)
	}
	return s.startWriter(s.founders()...)
}

// startWriter sets up the site's authentication in a new cluster, and writes through each host.
func (s *site) startWriter(hosts ...*host) *writer {
	ctx, cancel := context.WithCancel(s.t.Context())
	if client := hosts[0].connect(""); s.hasAuth {
		member.Must(client.UserAdd(ctx, "root", password))
		member.Must(client.UserGrantRole(ctx, "root", "root"))
		member.Must(client.AuthEnable(ctx))
	}
	var group sync.WaitGroup
	w := &writer{site: s, stop: func() { cancel(); group.Wait() }}
	s.t.Cleanup(w.stop)
	for _, h := range hosts {
		client := h.login()
		for _, prefix := range prefixes {
			group.Go(func() { w.putKeys(ctx, client, prefix+h.name) })
		}
	}
	w.progress()
	return w
}

func (w *writer) putKeys(ctx context.Context, client *clientv3.Client, prefix string) {
	// The pace bounds the data on a fast machine.
	pace := time.Tick(5 * time.Millisecond)
	for number := 0; ctx.Err() == nil; number++ {
		key := fmt.Sprint(prefix, number)
		if response, err := client.Put(ctx, key, valueOf(key)); err == nil {
			w.mutex.Lock()
			w.writes = append(w.writes, write{key, response.Header.Revision})
			w.mutex.Unlock()
		}
		<-pace
	}
}

// acknowledged returns the writes so far.
func (w *writer) acknowledged() []write {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return slices.Clone(w.writes)
}

// progress waits for further writes, and returns all so far.
func (w *writer) progress() (writes []write) {
	w.t.Helper()
	count := len(w.acknowledged()) + 100
	member.Await(w.t, func() error {
		if writes = w.acknowledged(); len(writes) < count {
			return errors.New("the cluster accepts no writes")
		}
		return nil
	})
	return writes
}

// serves checks that a host has these writes at their revisions, accepts a new one, and is protected as before. It returns the
// writer's keys that the host has.
func (h *host) serves(writes []write) map[string]*mvccpb.KeyValue {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), commandTimeout)
	defer cancel()
	client, found := h.login(), map[string]*mvccpb.KeyValue{}
	member.Await(h.t, func() error { return model.ErrorOf(client.Put(ctx, "new", "")) })
	for _, prefix := range prefixes {
		for _, kv := range member.Must(client.Get(ctx, prefix, clientv3.WithPrefix())).Kvs {
			if found[string(kv.Key)] = kv; string(kv.Value) != valueOf(string(kv.Key)) {
				h.t.Fatalf("member %s has a wrong value: %v", h.name, kv)
			}
		}
		if _, err := h.connect("").Get(ctx, prefix, clientv3.WithPrefix()); errors.Is(err, rpctypes.ErrUserEmpty) != h.hasAuth {
			h.t.Fatalf("a read without a login at member %s: %v", h.name, err)
		}
	}
	for _, w := range writes {
		if kv := found[w.key]; kv == nil || w.revision != 0 && kv.ModRevision != w.revision {
			h.t.Fatalf("member %s has %v for the acknowledged write %v", h.name, kv, w)
		}
	}
	return found
}
