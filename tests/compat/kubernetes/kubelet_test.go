package kubernetes

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"sigs.k8s.io/yaml"

	"kontiki/tests/member"
)

const (
	manifests = "/etc/kubernetes/manifests/"
	// kontikiImage is the image that the samples in tools/deploy/kubeadm name.
	kontikiImage = "registry.example/kontiki/etcd:0.6.0"
)

// kubelet stands in for the kubelet of a host: it runs the command of each static pod, and again when its manifest changes.
type kubelet struct {
	host *host
	// images has the directory of Kontiki's image, and that of etcd's.
	images map[bool]string
	mutex  sync.Mutex
	pods   map[string]*pod
}

// manifest is the part of a static pod that the tests read.
type manifest struct {
	Spec struct {
		Containers []struct {
			Image        string
			Command      []string
			StartupProbe struct{ HTTPGet struct{ Path string } }
		}
	}
}

type pod struct {
	manifest []byte
	cmd      *exec.Cmd
	exited   chan struct{}
	// isHeld is set while the test keeps it from running.
	isHeld bool
}

func startKubelet(h *host) *kubelet {
	k := &kubelet{host: h, pods: map[string]*pod{}, images: map[bool]string{
		true:  filepath.Join(h.dir, "image"),
		false: filepath.Dir(member.Newest(h.t).Binary),
	}}
	member.Must(0, os.Mkdir(k.images[true], 0o700))
	for _, name := range []string{"etcd", "etcdctl", "etcdutl"} {
		member.Must(0, os.Symlink(member.Subject(h.t).Binary, filepath.Join(k.images[true], name)))
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for tick := time.Tick(100 * time.Millisecond); ; {
			select {
			case <-tick:
				k.sync()
			case <-stop:
				return
			}
		}
	}()
	h.t.Cleanup(func() {
		close(stop)
		<-stopped
		for name, pod := range k.pods {
			pod.end(syscall.SIGKILL)
			if h.t.Failed() {
				log := member.Must(os.ReadFile(k.logPath(name)))
				h.t.Logf("%s on %s:\n%s", name, h.name, log[max(0, len(log)-4096):])
			}
		}
	})
	return k
}

func (k *kubelet) logPath(name string) string { return filepath.Join(k.host.dir, name+".log") }

// sync starts and stops pods, so that they match the manifests.
func (k *kubelet) sync() {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	for _, name := range []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"} {
		content, _ := os.ReadFile(k.host.path(manifests + name + ".yaml"))
		if old := k.pods[name]; old != nil {
			if old.isHeld {
				continue
			}
			if bytes.Equal(content, old.manifest) {
				if !old.hasEnded() || content == nil {
					continue
				}
				if name == "etcd" {
					k.host.t.Errorf("the member on %s has exited: %v", k.host.name, old.cmd.ProcessState)
					old.isHeld = true
					continue
				}
			}
			// An API server waits long for its watchers.
			old.end(map[bool]syscall.Signal{true: syscall.SIGTERM, false: syscall.SIGKILL}[name == "etcd"])
			old.manifest = nil
		}
		// kubeadm may be writing the file.
		var parsed manifest
		if yaml.Unmarshal(content, &parsed) == nil && bytes.HasSuffix(content, []byte("status: {}\n")) {
			k.pods[name] = k.start(name, content, parsed)
		}
	}
}

func (k *kubelet) start(name string, content []byte, parsed manifest) *pod {
	container := parsed.Spec.Containers[0]
	words := append([]string{program(container.Command[0])}, container.Command[1:]...)
	if name == "etcd" {
		words[0] = filepath.Join(k.images[container.Image == kontikiImage], container.Command[0])
	}
	log := member.Must(os.OpenFile(k.logPath(name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer log.Close()
	member.Must(log.WriteString(strings.Join(words, " ") + "\n"))
	p := &pod{manifest: content, cmd: k.host.command(words...), exited: make(chan struct{})}
	p.cmd.Stdout, p.cmd.Stderr = log, log
	member.Must(0, p.cmd.Start())
	go func() {
		_ = p.cmd.Wait()
		close(p.exited)
	}()
	return p
}

// hold keeps a pod from starting again. A signal other than zero ends it.
func (k *kubelet) hold(name string, signal syscall.Signal) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.pods[name].isHeld = true
	if signal != 0 {
		k.pods[name].end(signal)
	}
}

// release starts a pod that was held.
func (k *kubelet) release(name string) {
	k.mutex.Lock()
	k.pods[name].isHeld, k.pods[name].manifest = false, nil
	k.mutex.Unlock()
	k.sync()
}

// runsKontiki reports whether the member's process is Kontiki.
func (k *kubelet) runsKontiki() bool {
	out, _ := k.host.command("curl", "--silent", "http://127.0.0.1:2381/metrics").Output()
	return bytes.Contains(out, []byte("\nkontiki_"))
}

// awaitMember waits until the startup probe of the member's manifest succeeds.
func (k *kubelet) awaitMember() {
	k.host.t.Helper()
	k.sync()
	var parsed manifest
	member.Must(0, yaml.Unmarshal(k.host.read(manifests+"etcd.yaml"), &parsed))
	url := "http://127.0.0.1:2381" + parsed.Spec.Containers[0].StartupProbe.HTTPGet.Path
	member.Await(k.host.t, func() error { return k.host.command("curl", "--silent", "--fail", url).Run() })
}

func (p *pod) end(signal syscall.Signal) {
	_ = p.cmd.Process.Signal(signal)
	<-p.exited
}

func (p *pod) hasEnded() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}
