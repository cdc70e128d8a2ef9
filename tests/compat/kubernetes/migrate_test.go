package kubernetes

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"kontiki/tests/member"
)

// TestMigrate: a control plane moves from a running etcd while it writes. Resource versions continue, and no watch lists again.
func TestMigrate(t *testing.T) {
	const pki = "/etc/kubernetes/pki/"
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	hosts := newHosts(t, 2)
	old, fresh := hosts[0], hosts[1]
	from, to := "https://"+old.address+":2379", "https://"+fresh.address+":2379"
	defineNotes(t, old.initStacked(withEtcd))

	old.copyTo(fresh, "pki/etcd/ca.crt", "pki/etcd/ca.key")
	fresh.configure(sample("stacked.yaml") + "    extraArgs:\n" + argument("migrate-from", from) + argument("migrate-trusted-ca-file", pki+"etcd/ca.crt") +
		argument("migrate-cert-file", pki+"apiserver-etcd-client.crt") + argument("migrate-key-file", pki+"apiserver-etcd-client.key"))
	fresh.kubeadm("certs", "all")
	fresh.kubeadm("etcd", "local")
	fresh.awaitMember()
	migrate := func(words ...string) []string {
		return append([]string{member.Subject(t).Binary, "migrate"}, append(words, "--from", from, "--endpoints", to, "--command-timeout=60s",
			"--cacert", pki+"etcd/ca.crt", "--cert", pki+"etcd/healthcheck-client.crt", "--key", pki+"etcd/healthcheck-client.key")...)
	}
	group, work := errgroup.WithContext(ctx)
	start, log := fresh.command(migrate("start")...), new(bytes.Buffer)
	start.Stderr = log
	member.Must(0, start.Start())
	context.AfterFunc(work, func() { _ = start.Process.Kill() })
	group.Go(func() error {
		if err := start.Wait(); err != nil {
			return fmt.Errorf("migrate start: %w\n%s", err, log)
		}
		return nil
	})
	member.Await(t, func() error {
		if work.Err() != nil {
			t.Fatal(group.Wait())
		}
		if out, _ := fresh.command(migrate("status", "-w", "json")...).CombinedOutput(); !bytes.Contains(out, []byte(`"following"`)) {
			return fmt.Errorf("migrate status: %s", out)
		}
		return nil
	})

	// On a slow machine, a compaction could pass a watch of a quiet resource while it resumes.
	edit := strings.NewReplacer("--etcd-servers=https://127.0.0.1:2379", "--etcd-servers="+to, "--etcd-compaction-interval=15s", "--etcd-compaction-interval=0")
	old.write(manifests+"kube-apiserver.yaml", []byte(edit.Replace(string(old.read(manifests+"kube-apiserver.yaml")))))
	old.sync()
	server := old.connect()
	defineNotes(t, server)
	first := member.Must(list(ctx, server, notes, notesPerPage))

	stop := make(chan struct{})
	w := &writer{name: "w", server: server, objects: map[string]*item{}, rounds: make(chan struct{}), pause: 10 * time.Millisecond}
	group.Go(func() error { return w.run(work, stop) })
	var watched []change
	group.Go(func() (err error) {
		watched, err = follow(work, server, first.revision, 1, math.MaxInt)
		return err
	})
	awaitRounds := func() {
		for range 10 {
			select {
			case <-w.rounds:
			case <-work.Done():
				t.Fatal(group.Wait())
			}
		}
	}
	awaitRounds()
	before := cacheInitializations(ctx, server)
	fresh.run(migrate("finish", "--yes", "--max-hold=5m")...)
	old.hold("etcd", syscall.SIGKILL)
	awaitRounds()
	member.Must(0, deploy(ctx, server))
	awaitPods(t, server)
	close(stop)
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	checkSame(t, "changes watched and written", changesOf(w, watched), w.changes)
	checkNoNewLists(ctx, t, server, before)
}

// checkNoNewLists compares an earlier result of cacheInitializations with the current one.
func checkNoNewLists(ctx context.Context, t *testing.T, server *api, before map[string]string) {
	t.Helper()
	after := cacheInitializations(ctx, server)
	for resource, count := range before {
		if after[resource] != count {
			t.Errorf("the API server has listed %s again", resource)
		}
	}
	if len(before) == 0 {
		t.Error("the API server reports no watch cache")
	}
}

// cacheInitializations returns how often the API server has filled the watch cache of each resource.
func cacheInitializations(ctx context.Context, server *api) map[string]string {
	body := member.Must(server.open(ctx, http.MethodGet, "/metrics", ""))
	defer body.Close()
	counts := map[string]string{}
	line := regexp.MustCompile(`(?m)^apiserver_watch_cache_initializations_total(\S+) (\d+)$`)
	for _, match := range line.FindAllStringSubmatch(string(member.Must(io.ReadAll(body))), -1) {
		counts[match[1]] = match[2]
	}
	return counts
}
