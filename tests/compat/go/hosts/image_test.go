//go:build hosts

package hosts

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

type object = map[string]any

func parse[T any](text string) (parsed T) {
	member.Must(0, json.Unmarshal([]byte(text), &parsed))
	return parsed
}

// image is a built image: a copy of its files that all users can reach, and its configuration.
type image struct {
	root                 string
	User, WorkingDir     string
	Env, Entrypoint, Cmd []string
	Volumes              map[string]any
}

// TestImage builds the Containerfile once, and runs both of its images.
func TestImage(t *testing.T) {
	run(t, "ip", "link", "set", "lo", "up")
	repository := member.Must(filepath.Abs(deployTools + "../.."))
	own, likeEtcd := buildImages(t, repository)
	t.Run("archive", func(t *testing.T) { testArchive(t, repository+"/target/image") })
	t.Run("compose", func(t *testing.T) { testCompose(t, own) })
	t.Run("in place of etcd", func(t *testing.T) { testInPlaceOfEtcd(t, likeEtcd) })
	t.Run("own profile", func(t *testing.T) { testOwnProfile(t, own) })
}

// buildImages needs no registry: the base image is empty, and gets the compilers of this machine as volumes. The program is
// unoptimised unless KONTIKI_IMAGE_PROFILE names another profile.
func buildImages(t *testing.T, repository string) (own, likeEtcd image) {
	directory := t.TempDir()
	write(directory+"/storage.conf", fmt.Sprintf("[storage]\ndriver='vfs'\ngraphroot='%[1]s/images'\nrunroot='%[1]s/run'\n", directory))
	t.Setenv("CONTAINERS_STORAGE_CONF", directory+"/storage.conf")
	toolchain := run(t, "rustc", "--print", "sysroot")
	contains(t, run(t, "cat", deployTools+"Containerfile"), "/rust:"+strings.Fields(run(t, "rustc", "--version"))[1]+"-")

	base := run(t, "buildah", "from", "scratch")
	run(t, "env", "-C", run(t, "buildah", "mount", base), "sh", "-ec", "mkdir tmp; ln -s usr/bin usr/lib usr/lib64 .")
	run(t, "buildah", "config", "--env", "PATH=/rust/bin:/usr/bin", "--env", "CARGO_HOME=/cargo", "--env", "CARGO_NET_OFFLINE=true", base)
	run(t, "buildah", "commit", "--quiet", base, "base")
	cargoHome, profile := os.Getenv("CARGO_HOME"), os.Getenv("KONTIKI_IMAGE_PROFILE")
	if cargoHome == "" {
		cargoHome = member.Must(os.UserHomeDir()) + "/.cargo"
	}
	if profile == "" {
		profile = "dev"
	}
	run(t, "mkdir", "-p", repository+"/target/image")
	build := func(name string, flags ...string) image {
		run(t, "buildah", slices.Concat([]string{"build", "--layers", "--pull-never", "--isolation=chroot", "--tag", name,
			"--file", deployTools + "Containerfile", "--build-arg=RUST_IMAGE=localhost/base", "--build-arg=PROFILE=" + profile,
			"-v", "/usr:/usr:ro", "-v", "/etc/alternatives:/etc/alternatives:ro", "-v", toolchain + ":/rust:ro",
			"-v", cargoHome + ":/cargo", "-v", repository + "/target/image:/source/target"}, flags, []string{repository})...)
		built := parse[struct{ OCIv1 struct{ Config image } }](run(t, "buildah", "inspect", "--type", "image", name)).OCIv1.Config
		built.root = publicDirectory(t)
		run(t, "cp", "-a", run(t, "buildah", "mount", run(t, "buildah", "from", "--pull-never", name))+"/.", built.root)
		// A container runtime adds the mount points too.
		run(t, "env", "-C", built.root, "sh", "-ec", "chmod 755 .; mkdir -p proc dev etc var/lib/etcd")
		return built
	}
	return build("kontiki"), build("etcd", "--target=etcd")
}

func testArchive(t *testing.T, directory string) {
	version := strings.Fields(run(t, member.Subject(t).Binary, "--version"))[1]
	name, unpacked := "kontiki-"+version+"-linux-"+run(t, "uname", "-m"), t.TempDir()
	run(t, "env", "-C", directory, "sha256sum", "--check", name+".tar.gz.sha256")
	run(t, "tar", "-xf", directory+"/"+name+".tar.gz", "-C", unpacked, "--strip-components=1")
	contains(t, run(t, "cat", unpacked+"/share/doc/kontiki/LICENSE"), "Apache License")
	contains(t, run(t, "chroot", unpacked, "/bin/etcd", "--version"), "etcd Version", "kontiki "+version)
	contains(t, run(t, "chroot", unpacked, "/bin/etcdutl", "version"), "etcdutl version")
}

// testInPlaceOfEtcd: with the command, the volume and the private key of an etcd that ran as root, as under kubeadm.
func testInPlaceOfEtcd(t *testing.T, likeEtcd image) {
	etcd := member.Start(t, member.Newest(t), member.Options{})
	run(t, member.Etcdctls(t)[0], "--endpoints", etcd.Address, "put", "k", "of etcd")
	etcd.Stop(t)
	authority := member.NewAuthority(t)
	certificate := authority.Issue("etcd", "127.0.0.1")
	pod := newContainer(t, likeEtcd)
	pod.mounts = []string{"--bind", etcd.DataDir, "/var/lib/etcd", "--tmpfs", "/tmp", "--ro-bind", authority.CertFile, "/tmp/ca.crt",
		"--ro-bind", certificate.CertFile, "/tmp/own.crt", "--ro-bind", certificate.KeyFile, "/tmp/own.key"}
	pod.Env = append(pod.Env, "ETCDCTL_CACERT=/tmp/ca.crt", "ETCDCTL_CERT=/tmp/own.crt", "ETCDCTL_KEY=/tmp/own.key")
	serve := func(flags string) {
		stop := pod.start(strings.Fields("etcd --listen-client-urls=https://127.0.0.1:2379 --client-cert-auth=true " +
			"--advertise-client-urls=https://127.0.0.1:2379 --cert-file=/tmp/own.crt --key-file=/tmp/own.key " +
			"--trusted-ca-file=/tmp/ca.crt " + flags)...)
		contains(t, pod.await("etcdctl", "get", "k"), "of etcd")
		pod.await("/usr/local/bin/etcdctl", "snapshot", "save", "/var/lib/etcd/snapshot.db")
		stop()
	}
	serve("--data-dir=/var/lib/etcd --import-etcd-data")
	pod.await("etcdutl", "snapshot", "restore", "/var/lib/etcd/snapshot.db", "--data-dir=/var/lib/etcd/restored")
	serve("--data-dir=/var/lib/etcd/restored")
	contains(t, pod.await(append(likeEtcd.Cmd, "--version")...), "etcd Version")
}

// testOwnProfile: under runc, a member serves and recovers with seccomp.json, and makes no call beyond it. Without io_uring
// in the profile, it uses epoll.
func testOwnProfile(t *testing.T, own image) {
	directory, etcdctl := t.TempDir(), member.Etcdctls(t)[0]
	run(t, "runc", "spec", "--bundle", directory)
	spec := parse[object](run(t, "cat", directory+"/config.json"))
	uid, gid := own.ids()
	spec["root"] = object{"path": own.root, "readonly": true}
	spec["process"] = object{"args": own.Entrypoint, "env": own.Env, "cwd": own.WorkingDir,
		"user": object{"uid": uid, "gid": gid}, "capabilities": object{}}
	for path := range own.Volumes {
		spec["mounts"] = append(spec["mounts"].([]any), object{"destination": path, "source": own.volume(t, path), "options": []string{"bind"}})
	}
	linux := spec["linux"].(object)
	linux["namespaces"] = slices.DeleteFunc(linux["namespaces"].([]any), func(n any) bool { return n.(object)["type"] == "network" })

	profile := func() object { return parse[object](run(t, "cat", deployTools+"seccomp.json")) }
	deadly := object{"defaultAction": "SCMP_ACT_KILL_PROCESS", "syscalls": profile()["syscalls"]}
	withoutRings := object{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": profile()["syscalls"].([]any)[1:]}
	state := "--root=" + directory + "/state"
	t.Cleanup(func() { run(t, "runc", state, "delete", "--force", "kontiki-test") })
	for start, profile := range []object{deadly, deadly, profile(), withoutRings} {
		linux["seccomp"] = profile
		write(directory+"/config.json", string(member.Must(json.Marshal(spec))))
		container := exec.Command("runc", state, "run", "--bundle", directory, "kontiki-test")
		container.Stderr = t.Output()
		member.Must(0, container.Start())
		member.Await(t, func() error {
			_, err := try(etcdctl, "put", fmt.Sprint(start), "kept")
			return err
		})
		contains(t, run(t, etcdctl, "get", "0"), "kept")
		run(t, etcdctl, "snapshot", "save", t.TempDir()+"/snapshot.db")
		run(t, etcdctl, "user", "add", fmt.Sprint(start, ":password"))
		backend := []string{"io_uring", "io_uring", "io_uring", "epoll"}[start]
		contains(t, metrics(t, "127.0.0.1"), `backend="`+backend)
		// runc passes signals on.
		member.Must(0, container.Process.Signal(os.Interrupt))
		if err := container.Wait(); err != nil {
			t.Fatal(err)
		}
	}
}

func metrics(t *testing.T, host string) string {
	return run(t, "curl", "--fail", "--noproxy", "*", "http://"+host+":2379/metrics")
}
