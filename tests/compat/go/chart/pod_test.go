//go:build chart

package chart

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

// podSpec has the fields that decide what a pod runs.
type podSpec struct {
	SecurityContext struct{ RunAsUser, RunAsGroup, FsGroup int }
	Containers      []struct {
		Command, Args []string
		Env           []struct {
			Name      string
			ValueFrom struct{ SecretKeyRef *struct{ Name, Key string } }
		}
		Ports []struct {
			Name          string
			ContainerPort int
		}
		StartupProbe, LivenessProbe, ReadinessProbe probe
		VolumeMounts                                []struct{ Name, MountPath string }
	}
	Volumes []struct {
		Name      string
		ConfigMap *struct{ Name string }
		Secret    *struct {
			SecretName  string
			DefaultMode os.FileMode
			Items       []struct{ Key, Path string }
		}
	}
}

type probe struct{ HTTPGet struct{ Path, Port string } }

// container builds a read-only root directory, and runs a command in it without privileges. It
// begins once its network device exists.
const container = `read -r _
root=$1 address=$2 user=$3 program=$4
shift 4
ip address add "$address/16" dev eth0
ip link set eth0 up
ip link set lo up
mount -t tmpfs tmpfs "$root"
mkdir "$root/proc" "$root/etc" "$root/opt" "$root/dev"
mount -t proc proc "$root/proc"
touch "$root/opt/kontiki" "$root/dev/urandom"
mount --bind /dev/urandom "$root/dev/urandom"
mount --bind "$program" "$root/opt/kontiki"
echo "nameserver ` + hubAddress + `" >"$root/etc/resolv.conf"
while [ "$1" != -- ]; do
	mkdir -p "$root$2"
	mount --bind "$1" "$root$2"
	shift 2
done
shift
mount -o remount,ro "$root"
exec chroot --userspec="$user" --groups="${user#*:}" "$root" "$@"`

var podCount atomic.Int32

// pod is one run of a container, in namespaces of its own and with a new address.
type pod struct {
	name, device, logPath string
	address               net.IP
	spec                  podSpec
	process               *exec.Cmd
	exited                chan struct{}
}

// startPod runs a pod. Its claims are directories that outlast it.
func (r *release) startPod(name string, spec podSpec, claims map[string]string) *pod {
	t, number, own := r.t, podCount.Add(1), spec.Containers[0]
	p := &pod{name: name, spec: spec, device: fmt.Sprint("pod", number), address: net.IPv4(10, 0, 1, byte(number)), exited: make(chan struct{})}
	user := spec.SecurityContext
	words := []string{"-ec", container, "container", t.TempDir(), p.address.String(), fmt.Sprint(user.RunAsUser, ":", user.RunAsGroup), member.Subject(t).Binary}
	for _, libraries := range []string{"/lib", "/lib64"} {
		if _, err := os.Stat(libraries); err == nil {
			words = append(words, libraries, libraries)
		}
	}
	r.project(name, spec)
	for _, mount := range own.VolumeMounts {
		source, isClaim := claims[mount.Name]
		if isClaim {
			check(t, os.MkdirAll(source, 0o770))
			check(t, os.Chown(source, 0, user.FsGroup))
			check(t, os.Chmod(source, 0o770))
		} else {
			source = filepath.Join(r.home, name, mount.Name)
		}
		words = append(words, source, mount.MountPath)
	}
	environment, references := []string{"PATH=/opt:" + os.Getenv("PATH")}, []string{"$$", "$"}
	for _, variable := range own.Env {
		value := name
		if secret := variable.ValueFrom.SecretKeyRef; secret != nil {
			value = string(r.secret(secret.Name)[secret.Key])
		}
		environment, references = append(environment, variable.Name+"="+value), append(references, "$("+variable.Name+")", value)
	}
	words = append(append(words, "--"), own.Command...)
	for _, argument := range own.Args {
		words = append(words, strings.NewReplacer(references...).Replace(argument))
	}
	p.logPath = filepath.Join(r.home, p.device+".log")
	log := member.Must(os.Create(p.logPath))
	defer log.Close()
	p.process = exec.Command("sh", words...)
	p.process.Env, p.process.Stdout, p.process.Stderr = environment, log, log
	p.process.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNET, Unshareflags: syscall.CLONE_NEWNS}
	begin := member.Must(p.process.StdinPipe())
	check(t, p.process.Start())
	go func() {
		_ = p.process.Wait()
		close(p.exited)
	}()
	t.Cleanup(func() {
		p.kill()
		if strings.Contains(p.log()+strings.Join(words, " "), passwordStem) {
			t.Errorf("%s shows the password", name)
		}
		if t.Failed() {
			log := p.log()
			t.Logf("%s at %s, %s:\n%s", name, p.address, p.process.ProcessState, log[max(0, len(log)-6000):])
		}
	})
	run(t, "ip", "link", "add", p.device, "up", "master", "hub", "type", "veth", "peer", "eth0", "netns", fmt.Sprint(p.process.Process.Pid))
	member.Must(begin.Write([]byte("\n")))
	return p
}

// project writes the present content of a pod's ConfigMaps and Secrets into its volumes.
func (r *release) project(name string, spec podSpec) {
	for _, volume := range spec.Volumes {
		files, mode := map[string][]byte{}, os.FileMode(0o644)
		if volume.ConfigMap != nil {
			var object struct{ Data map[string]string }
			r.get("/api/v1", "configmaps/"+volume.ConfigMap.Name, &object)
			for key, text := range object.Data {
				files[key] = []byte(text)
			}
		} else if secret := volume.Secret; secret != nil {
			data := r.secret(secret.SecretName)
			for _, item := range secret.Items {
				files[item.Path] = data[item.Key]
			}
			if mode = secret.DefaultMode; len(secret.Items) == 0 {
				files = data
			}
		}
		directory := filepath.Join(r.home, name, volume.Name)
		check(r.t, os.MkdirAll(directory, 0o755))
		for file, content := range files {
			check(r.t, os.WriteFile(directory+"/next", content, mode))
			check(r.t, os.Chown(directory+"/next", 0, spec.SecurityContext.FsGroup))
			check(r.t, os.Rename(directory+"/next", filepath.Join(directory, file)))
		}
	}
}

func (p *pod) log() string { return string(member.Must(os.ReadFile(p.logPath))) }

func (p *pod) awaitLog(t *testing.T, text string) {
	t.Helper()
	member.Await(t, func() error {
		if !strings.Contains(p.log(), text) {
			return fmt.Errorf("%s has not logged %q", p.name, text)
		}
		return nil
	})
}

func (p *pod) probe(probe probe) error {
	for _, port := range p.spec.Containers[0].Ports {
		if port.Name == probe.HTTPGet.Port {
			url := fmt.Sprintf("http://%s:%d%s", p.address, port.ContainerPort, probe.HTTPGet.Path)
			return send(&http.Client{Timeout: 5 * time.Second}, member.Must(http.NewRequest("GET", url, nil)), nil)
		}
	}
	return fmt.Errorf("no port is named %s", probe.HTTPGet.Port)
}

func (p *pod) isReady() error {
	own := p.spec.Containers[0]
	for _, probe := range []probe{own.StartupProbe, own.LivenessProbe, own.ReadinessProbe} {
		if err := p.probe(probe); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	return nil
}

func (p *pod) kill() {
	_ = p.process.Process.Kill()
	<-p.exited
}

func (p *pod) awaitExit(t *testing.T, code int) {
	t.Helper()
	member.Await(t, func() error {
		select {
		case <-p.exited:
			return nil
		default:
			return fmt.Errorf("%s does not exit", p.name)
		}
	})
	if p.process.ProcessState.ExitCode() != code {
		t.Fatalf("%s: %s", p.name, p.process.ProcessState)
	}
}
