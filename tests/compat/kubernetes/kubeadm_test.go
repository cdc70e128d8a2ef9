package kubernetes

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"sigs.k8s.io/yaml"

	"kontiki/tests/member"
)

const (
	samples    = "../../../tools/deploy/kubeadm/"
	configFile = "/etc/kubernetes/kubeadm.yaml"
	// allMembers is --initial-cluster of three hosts.
	allMembers   = "host1=https://192.0.2.1:2380,host2=https://192.0.2.2:2380,host3=https://192.0.2.3:2380"
	allEndpoints = "https://192.0.2.1:2379,https://192.0.2.2:2379,https://192.0.2.3:2379"
	// withEtcd configures a cluster with etcd's image.
	withEtcd = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\netcd:\n  local:\n    dataDir: /var/lib/etcd\n"
	// objectCount is the number of config maps in a full load.
	objectCount = 5_000
)

// authorities are the files that control-plane nodes share.
var authorities = strings.Fields("pki/ca.crt pki/ca.key pki/sa.pub pki/sa.key pki/front-proxy-ca.crt pki/front-proxy-ca.key " +
	"pki/etcd/ca.crt pki/etcd/ca.key super-admin.conf")

// TestNewStacked: kubeadm founds a cluster with Kontiki's image, joins two nodes through learners, and removes one.
func TestNewStacked(t *testing.T) {
	hosts := newHosts(t, 3)
	server := hosts[0].initStacked(sample("stacked.yaml"))
	grow(hosts, server)

	// kubeadm finds its node by the kubelet's certificate, and its address by the pod of its API server. Newer versions look
	// for that pod only if the host has its manifest.
	last := hosts[2]
	last.configure(sample("stacked.yaml"))
	last.kubeadm("kubeconfig", "kubelet")
	hosts[0].copyTo(last, "admin.conf")
	apiServer := bytes.ReplaceAll(hosts[0].read(manifests+"kube-apiserver.yaml"), []byte(hosts[0].address), []byte(last.address))
	last.write(manifests+"kube-apiserver.yaml", apiServer)
	last.announce(server, "kube-apiserver", apiServer)
	last.hold("etcd", 0)
	out, err := last.command(program("kubeadm"), "reset", "phase", "remove-etcd-member").CombinedOutput()
	if left := hosts[0].etcdctl("member", "list"); err != nil || strings.Count(left, "started") != 2 {
		t.Errorf("members after a reset:\n%s%s%v", left, out, err)
	}
	member.Must(0, deploy(t.Context(), server))
	awaitPods(t, server)
}

// TestNewExternal: the control plane uses three members on other hosts, with events, leases and notes in shards of their own.
func TestNewExternal(t *testing.T) {
	l := external(t, argument("shard-prefixes", "/registry/events/,/registry/leases/,/registry/example.com/"))
	l.signal, l.configMapCount = syscall.SIGKILL, objectCount
	l.run(t)
}

// TestPacked: the control plane has more objects than the members' memory budget holds without compression.
func TestPacked(t *testing.T) {
	const budget = 48 << 20
	l := external(t, argument("memory-budget-bytes", fmt.Sprint(budget)))
	l.signal, l.configMapCount, l.extraText = syscall.SIGKILL, 3_000, 19_000
	l.run(t)
	for _, h := range l.members {
		plain, stored := h.metric("etcd_mvcc_db_total_size_in_use_in_bytes"), h.metric("kontiki_keyspace_stored_bytes")
		t.Logf("%s stores %.0f bytes in %.0f", h.name, plain, stored)
		if plain <= budget || stored >= budget {
			t.Errorf("%s: the budget of %d bytes is not between these sizes", h.name, budget)
		}
	}
}

// metric returns a figure of the host's member.
func (h *host) metric(name string) (value float64) {
	h.t.Helper()
	_, rest, _ := strings.Cut(h.run("curl", "--silent", "http://127.0.0.1:2381/metrics"), "\n"+name+" ")
	member.Must(fmt.Sscan(rest, &value))
	return value
}

// TestImport: a single member changes its image, and has every object as it was. It can go back, or grow and serve a load.
func TestImport(t *testing.T) {
	hosts := newHosts(t, 3)
	first := hosts[0]
	fill(t, first.initStacked(withEtcd))
	first.hold("kube-apiserver", syscall.SIGKILL)
	before, original := first.objects(), first.read(manifests+"etcd.yaml")

	first.configure(sample("stacked.yaml"))
	first.write(configFile, fmt.Appendf(first.read(configFile), "patches: {directory: %q}\n", member.Must(filepath.Abs(samples+"patches"))))
	first.kubeadm("etcd", "local")
	first.awaitObjects(true, before)
	first.release("kube-apiserver")
	cached := first.connect()
	grow(hosts, cached)
	load{members: hosts, cached: cached, direct: hosts[1].startDirect(first), signal: syscall.SIGKILL, configMapCount: objectCount}.run(t)

	// Each API server would renew its Lease object in the returned etcd.
	for _, h := range hosts[:2] {
		h.hold("kube-apiserver", syscall.SIGKILL)
	}
	for _, h := range hosts[1:] {
		h.hold("etcd", syscall.SIGTERM)
	}
	first.write(manifests+"etcd.yaml", original)
	first.awaitObjects(false, before)
}

// TestRestore: three members of etcd are replaced through a snapshot, and then go back the same way with the later writes.
func TestRestore(t *testing.T) {
	hosts := newHosts(t, 4)
	members, control := hosts[:3], hosts[3]
	startMembers(members, withEtcd, "")
	fill(t, control.initExternal(members[0]))
	for _, toKontiki := range []bool{true, false} {
		control.hold("kube-apiserver", syscall.SIGKILL)
		before, snapshot := members[0].objects(), filepath.Join(t.TempDir(), "snapshot.db")
		members[0].etcdctl("snapshot", "save", snapshot)
		for _, h := range members {
			h.hold("etcd", syscall.SIGTERM)
		}
		for _, h := range members {
			h.run("mv", "/var/lib/etcd", fmt.Sprint("/var/lib/etcd.before-", toKontiki))
			h.run(filepath.Join(h.images[toKontiki], "etcdutl"), "snapshot", "restore", snapshot, "--data-dir", "/var/lib/etcd", "--name", h.name,
				"--initial-advertise-peer-urls", "https://"+h.address+":2380", "--initial-cluster", allMembers)
			h.configure(map[bool]string{true: sample("stacked.yaml"), false: withEtcd}[toKontiki] + memberArguments)
			h.kubeadm("etcd", "local")
			h.release("etcd")
		}
		for _, h := range members {
			h.awaitObjects(toKontiki, before)
		}
		control.release("kube-apiserver")
		member.Must(0, control.connect().create(t.Context(), configMaps, fmt.Sprintf(`{"metadata": {"name": "on-kontiki-%t"}}`, toKontiki)))
	}
}

func sample(name string) string { return string(member.Must(os.ReadFile(samples + name))) }

// argument is an entry of etcd.local.extraArgs.
func argument(name, value string) string {
	return fmt.Sprintf("      - {name: %s, value: %q}\n", name, value)
}

// memberArguments make three hosts of external members one cluster.
var memberArguments = "    extraArgs:\n" + argument("initial-cluster", allMembers)

// configure writes the host's configuration of kubeadm. The API server compacts often, so that each load meets that.
func (h *host) configure(cluster string) {
	version := strings.TrimSpace(h.run(program("kubeadm"), "version", "--output", "short"))
	h.write(configFile, fmt.Appendf(nil, `%s
kubernetesVersion: %s
controlPlaneEndpoint: %s
encryptionAlgorithm: ECDSA-P256
apiServer: {extraArgs: [{name: etcd-compaction-interval, value: 15s}]}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: %[3]s}
nodeRegistration: {name: %s, criSocket: "unix:///none"}
`, cluster, version, h.address, h.name))
}

// kubeadm runs a phase of `kubeadm init`.
func (h *host) kubeadm(phase ...string) {
	h.t.Helper()
	h.run(slices.Concat([]string{program("kubeadm"), "init", "phase"}, phase, []string{"--config", configFile})...)
}

func (h *host) initStacked(cluster string) *api {
	h.t.Helper()
	h.configure(cluster)
	h.kubeadm("certs", "all")
	h.kubeadm("etcd", "local")
	h.awaitMember()
	return h.initControlPlane()
}

// initExternal starts a control plane for external members.
func (h *host) initExternal(issuer *host) *api {
	h.t.Helper()
	h.configureExternal(issuer)
	return h.initControlPlane()
}

// configureExternal prepares a control plane with the client certificate that a member's host has made.
func (h *host) configureExternal(issuer *host) {
	h.t.Helper()
	issuer.copyTo(h, "pki/etcd/ca.crt", "pki/apiserver-etcd-client.crt", "pki/apiserver-etcd-client.key")
	h.configure(sample("external.yaml"))
	h.kubeadm("certs", "all")
}

func (h *host) initControlPlane() *api {
	h.t.Helper()
	h.kubeadm("kubeconfig", "all")
	h.kubeadm("control-plane", "all")
	return h.connect()
}

// startMembers starts external members as static pods.
func startMembers(members []*host, cluster, arguments string) {
	for i, h := range members {
		if i > 0 {
			members[0].copyTo(h, "pki/etcd/ca.crt", "pki/etcd/ca.key")
		}
		h.configure(cluster + memberArguments + arguments)
		h.kubeadm("certs", "all")
		h.kubeadm("etcd", "local")
	}
	for _, h := range members {
		h.awaitMember()
	}
}

// external starts three members of Kontiki, and two API servers on further hosts.
func external(t *testing.T, arguments string) load {
	hosts := newHosts(t, 5)
	startMembers(hosts[:3], sample("stacked.yaml"), arguments)
	cached := hosts[3].initExternal(hosts[0])
	hosts[3].copyTo(hosts[4], "pki/ca.crt", "pki/ca.key", "pki/sa.pub", "pki/sa.key", "super-admin.conf",
		"pki/etcd/ca.crt", "pki/apiserver-etcd-client.crt", "pki/apiserver-etcd-client.key")
	hosts[4].configure(sample("external.yaml"))
	hosts[4].kubeadm("certs", "all")
	return load{members: hosts[:3], cached: cached, direct: hosts[4].startDirect(hosts[3])}
}

// grow joins the other hosts' members to the first.
func grow(hosts []*host, server *api) {
	first := hosts[0]
	first.t.Helper()
	first.announce(server, "etcd", first.read(manifests+"etcd.yaml"))
	first.kubeadm("upload-config", "all")
	first.kubeadm("bootstrap-token")
	for _, h := range hosts[1:] {
		first.copyTo(h, authorities...)
		h.write(configFile, fmt.Appendf(nil, `apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
controlPlane: {localAPIEndpoint: {advertiseAddress: %s}}
discovery: {file: {kubeConfigPath: /etc/kubernetes/super-admin.conf}}
timeouts: {discovery: 30s, etcdAPICall: 1m}
nodeRegistration: {name: %s, criSocket: "unix:///none"}
`, h.address, h.name))
		for _, phase := range []string{"control-plane-prepare certs", "control-plane-prepare kubeconfig", "etcd-join"} {
			h.run(slices.Concat([]string{program("kubeadm"), "join", "phase"}, strings.Fields(phase), []string{"--config", configFile})...)
		}
		h.awaitMember()
		h.announce(server, "etcd", h.read(manifests+"etcd.yaml"))
	}
	for _, h := range hosts {
		if list := h.etcdctl("member", "list"); !h.runsKontiki() || strings.Count(list, ", false\n") != len(hosts) {
			h.t.Fatalf("%s is not one of three voters that run Kontiki:\n%s", h.name, list)
		}
	}
}

// announce creates the node and the mirror pod of a manifest, as the kubelet does. kubeadm finds the members by these.
func (h *host) announce(server *api, name string, manifest []byte) {
	var pod map[string]any
	member.Must(0, yaml.Unmarshal(manifest, &pod))
	pod["metadata"].(map[string]any)["name"] = name + "-" + h.name
	pod["metadata"].(map[string]any)["annotations"].(map[string]any)["kubernetes.io/config.mirror"] = "1"
	pod["spec"].(map[string]any)["nodeName"] = h.name
	member.Must(0, server.create(h.t.Context(), "/api/v1/nodes", fmt.Sprintf(`{"metadata": {"name": %q,
		"annotations": {"kubeadm.alpha.kubernetes.io/cri-socket": "unix:///none"}}}`, h.name)))
	body := member.Must(yaml.YAMLToJSON(member.Must(yaml.Marshal(pod))))
	member.Must(0, server.create(h.t.Context(), "/api/v1/namespaces/kube-system/pods", string(body)))
}

// startDirect starts an API server like that of another host, without a watch cache, and with all members as endpoints.
func (h *host) startDirect(like *host) *api {
	h.t.Helper()
	change := strings.NewReplacer("--advertise-address="+like.address, "--advertise-address="+h.address,
		"--etcd-servers=https://127.0.0.1:2379", "--etcd-servers="+allEndpoints,
		"--etcd-compaction-interval=15s", "--etcd-compaction-interval=0\n    - --watch-cache=false")
	h.write(manifests+"kube-apiserver.yaml", []byte(change.Replace(string(like.read(manifests+"kube-apiserver.yaml")))))
	return h.connect()
}

// etcdctl runs etcd's program with the certificate that kubeadm makes for it.
func (h *host) etcdctl(words ...string) string {
	h.t.Helper()
	const pki = "/etc/kubernetes/pki/etcd/"
	return h.run(append([]string{member.Etcdctls(h.t)[0], "--endpoints", "https://127.0.0.1:2379", "--command-timeout", "1m",
		"--cacert", pki + "ca.crt", "--cert", pki + "healthcheck-client.crt", "--key", pki + "healthcheck-client.key"}, words...)...)
}

// fill gives a new cluster pods, a custom resource and config maps.
func fill(t *testing.T, server *api) {
	t.Helper()
	defineNotes(t, server)
	member.Must(0, server.create(t.Context(), notes, object{name: "old", text: "from etcd"}.body()))
	member.Must(0, deploy(t.Context(), server))
	member.Must(0, createConfigMaps(t.Context(), server, 0, objectCount/2, 0, new(atomic.Int64)))
	awaitPods(t, server)
}

// stored is a key with its value, and with the revision that is its object's resource version.
type stored struct {
	Key, Value     string
	Version, Lease int64
	CreateRevision int64 `json:"create_revision"`
	ModRevision    int64 `json:"mod_revision"`
}

// objects returns the keys of all objects but the API servers' addresses, whose leases end within seconds.
func (h *host) objects() map[stored]bool {
	h.t.Helper()
	objects := map[stored]bool{}
	for _, keys := range [][]string{{"/registry/", "/registry/masterleases/"}, {"/registry/masterleases0", "/registry0"}} {
		var response struct{ Kvs []stored }
		member.Must(0, json.Unmarshal([]byte(h.etcdctl("get", keys[0], keys[1], "--write-out", "json")), &response))
		for _, kv := range response.Kvs {
			objects[kv] = true
		}
	}
	return objects
}

// awaitObjects waits for the member, and checks its program and its objects.
func (h *host) awaitObjects(isKontiki bool, want map[stored]bool) {
	h.t.Helper()
	h.awaitMember()
	if got := h.objects(); h.runsKontiki() != isKontiki || len(want) < 500 || !maps.Equal(got, want) {
		h.t.Fatalf("%s: Kontiki is %t, and its %d objects are not the %d from before", h.name, h.runsKontiki(), len(got), len(want))
	}
}
