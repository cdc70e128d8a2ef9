package kubernetes

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"kontiki/tests/member"
)

// TestUndo: deleted config maps return through `kontiki undo`, also in the API server's cache, and can be changed again.
func TestUndo(t *testing.T) {
	h, ctx := newHosts(t, 1)[0], t.Context()
	server := h.initStacked(sample("stacked.yaml"))
	member.Must(0, createConfigMaps(ctx, server, 0, 20*creators, 0, new(atomic.Int64)))
	before := member.Must(list(ctx, server, configMaps, 500))
	member.Must(0, server.settled(ctx, http.MethodDelete, configMaps+"?fieldSelector=metadata.name!=kube-root-ca.crt", "", nil))
	if err := server.settled(ctx, http.MethodGet, configMaps+"/c0", "", nil); codeOf(err) != http.StatusNotFound {
		t.Fatalf("after the deletion: %v", err)
	}

	const pki = "/etc/kubernetes/pki/etcd/"
	plan := h.run(member.Subject(t).Binary, "undo", "--prefix", "/registry/configmaps/default/c", "--to-revision", fmt.Sprint(before.revision),
		"--work-dir", t.TempDir(), "--endpoints", "https://127.0.0.1:2379", "--command-timeout", "1m",
		"--cacert", pki+"ca.crt", "--cert", pki+"healthcheck-client.crt", "--key", pki+"healthcheck-client.key")
	_, command, _ := strings.Cut(plan, "run:\n")
	if out := h.run("sh", "-c", command); !strings.Contains(out, "undone: 20 keys") {
		t.Fatal(plan, out)
	}

	member.Await(t, func() error {
		var cached struct{ Items []item }
		member.Must(0, server.settled(ctx, http.MethodGet, configMaps+"?resourceVersion=0", "", &cached))
		texts := map[string]string{}
		for _, one := range cached.Items {
			texts[one.Metadata.Name] = one.Data.Text
		}
		for name, old := range before.objects {
			if text, ok := texts[name]; !ok || text != old.text {
				return fmt.Errorf("%s has not returned", name)
			}
		}
		return nil
	})
	member.Must(0, server.settled(ctx, http.MethodPatch, configMaps+"/c0", `{"data": {"text": "new"}}`, nil))
}
