//go:build limits

package kubernetes

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"kontiki/tests/member"
)

var (
	silentFaults = flag.Int("faults", 6, "silent hosts: each member in turn, frozen and unplugged in turn")
	silentRest   = flag.Duration("rest", 30*time.Second, "time before each silent host, in which the timeouts adapt")
	silenceMax   = flag.Duration("silence", 50*time.Second, "longest time for which a host stays silent")
)

// TestSilentHosts: with the sample's sidecar, an API server reads and writes within 2 s after a member's host has fallen silent.
// The same without the sidecar, and with etcd's members, is measured for comparison.
func TestSilentHosts(t *testing.T) {
	for name, cluster := range map[string]string{"kontiki": sample("stacked.yaml"), "etcd": withEtcd} {
		for _, path := range []string{"gateway", "direct"} {
			t.Run(name+"-"+path, func(t *testing.T) {
				hosts := newHosts(t, 4)
				members, control := hosts[:3], hosts[3]
				startMembers(members, cluster, "")
				control.configureExternal(members[0])
				control.kubeadm("kubeconfig", "super-admin")
				if path == "gateway" {
					control.startWithSidecar()
				} else {
					control.kubeadm("control-plane", "apiserver")
				}
				server := control.connect()
				var pauses []time.Duration
				for number := range *silentFaults {
					time.Sleep(*silentRest)
					victim, fault := members[number%len(members)], []string{"frozen", "unplugged"}[number%2]
					leads := victim.metric("etcd_server_is_leader") == 1
					pauses = append(pauses, longestPause(t, server, func(isOn bool) { victim.silence(fault, isOn) }))
					t.Logf("%s %s, leader is %t: %v", fault, victim.name, leads, pauses[number])
					victim.awaitMember()
				}
				slices.Sort(pauses)
				t.Logf("RESULT %s, %s: median %v, longest %v in %d faults of at most %v", name, path, pauses[len(pauses)/2], slices.Max(pauses),
					len(pauses), *silenceMax)
				if name == "kontiki" && path == "gateway" && slices.Max(pauses) > 2*time.Second {
					t.Error("the pauses are too long")
				}
			})
		}
	}
}

// startWithSidecar lets kubeadm apply the sample's patch, and runs the sidecar of the resulting manifest.
func (h *host) startWithSidecar() {
	config := strings.Replace(string(h.read(configFile)), "extraArgs: [", `extraArgs: [{name: etcd-servers, value: "https://127.0.0.1:23790"}, `, 1)
	h.write(configFile, fmt.Appendf(nil, "%spatches: {directory: %q}\n", config, member.Must(filepath.Abs(samples+"gateway"))))
	h.kubeadm("control-plane", "apiserver")
	var pod struct {
		Spec struct {
			InitContainers []struct {
				Command      []string
				VolumeMounts []struct{ Name string }
			}
			Volumes []struct{ Name string }
		}
	}
	content := h.read(manifests + "kube-apiserver.yaml")
	member.Must(0, yaml.Unmarshal(content, &pod))
	sidecar := pod.Spec.InitContainers[0]
	if strings.Count(string(content), "--etcd-servers") != 1 || !slices.Contains(pod.Spec.Volumes, sidecar.VolumeMounts[0]) {
		h.t.Fatalf("the manifest has further endpoints, or lacks the sidecar's volume:\n%s", content)
	}
	sidecar.Command[0] = filepath.Join(h.images[true], sidecar.Command[0])
	cmd := h.command(sidecar.Command...)
	cmd.Stderr = h.t.Output()
	member.Must(0, cmd.Start())
	h.t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
}

func (h *host) silence(fault string, isOn bool) {
	if fault == "unplugged" {
		run(h.t, exec.Command("ip", "link", "set", h.name, map[bool]string{true: "down", false: "up"}[isOn]))
		return
	}
	h.mutex.Lock()
	defer h.mutex.Unlock()
	member.Must(0, h.pods["etcd"].cmd.Process.Signal(map[bool]syscall.Signal{true: syscall.SIGSTOP, false: syscall.SIGCONT}[isOn]))
}

// longestPause returns the longest time that a write and a read take together, with their retries, from the start of a fault.
// Each resource has a connection of its own, so several are needed to meet the faulty member.
func longestPause(t *testing.T, server *api, setFault func(isOn bool)) time.Duration {
	const rounds, prefix = 20, "/api/v1/namespaces/default/"
	resources := []string{"configmaps", "secrets", "serviceaccounts", "limitranges", "resourcequotas", "endpoints"}
	for _, resource := range resources {
		member.Must(0, server.create(t.Context(), prefix+resource, `{"metadata": {"name": "probe"}}`))
	}
	ctx, cancel := context.WithTimeout(t.Context(), *silenceMax)
	defer cancel()
	setFault(true)
	defer setFault(false)
	pauses := make([]time.Duration, len(resources))
	var callers sync.WaitGroup
	for i, resource := range resources {
		callers.Go(func() {
			for range rounds {
				begun, path := time.Now(), prefix+resource+"/probe"
				err := server.settled(ctx, http.MethodPatch, path, fmt.Sprintf(`{"metadata": {"labels": {"at": "%d"}}}`, begun.UnixNano()), nil)
				if err == nil {
					err = server.settled(ctx, http.MethodGet, path, "", nil)
				}
				if pauses[i] = max(pauses[i], time.Since(begun)); isRefusal(err) {
					t.Error(err)
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	callers.Wait()
	return slices.Max(pauses).Round(time.Millisecond)
}
