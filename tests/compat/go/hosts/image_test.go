//go:build hosts

package hosts

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"kontiki/tests/member"
)

type object = map[string]any

func parse(text string) (parsed object) {
	member.Must(0, json.Unmarshal([]byte(text), &parsed))
	return parsed
}

// bundle is the unpacked image, with its configuration for runc.
type bundle struct {
	directory string
	spec      object
}

// buildBundle builds the image. Its container has no capabilities, a read-only root, and the network of the test.
func buildBundle(t *testing.T) bundle {
	directory := t.TempDir()
	write(directory+"/storage.conf", fmt.Sprintf("[storage]\ndriver='vfs'\ngraphroot='%[1]s/images'\nrunroot='%[1]s/run'\n", directory))
	t.Setenv("CONTAINERS_STORAGE_CONF", directory+"/storage.conf")
	t.Setenv("BUILDER", "buildah")
	run(t, deployTools+"make-image", member.Subject(t).Binary)
	root := run(t, "buildah", "mount", run(t, "buildah", "from", "--pull-never", "kontiki"))
	image := parse(run(t, "buildah", "inspect", "--type", "image", "kontiki"))["OCIv1"].(object)["config"].(object)
	var uid, gid int
	member.Must(fmt.Sscanf(image["User"].(string), "%d:%d", &uid, &gid))

	run(t, "runc", "spec", "--bundle", directory)
	spec := parse(run(t, "cat", directory+"/config.json"))
	spec["root"] = object{"path": root, "readonly": true}
	spec["process"] = object{"args": image["Entrypoint"], "env": image["Env"], "cwd": image["WorkingDir"],
		"user": object{"uid": uid, "gid": gid}, "capabilities": object{}}
	for volume := range image["Volumes"].(object) {
		spec["mounts"] = append(spec["mounts"].([]any), object{"destination": volume, "source": root + volume, "options": []string{"bind"}})
	}
	linux := spec["linux"].(object)
	linux["namespaces"] = slices.DeleteFunc(linux["namespaces"].([]any), func(n any) bool { return n.(object)["type"] == "network" })
	return bundle{directory, spec}
}

// command returns the command that runs the container under a seccomp profile. runc passes signals on.
func (b bundle) command(t *testing.T, profile object) *exec.Cmd {
	b.spec["linux"].(object)["seccomp"] = profile
	write(b.directory+"/config.json", string(member.Must(json.Marshal(b.spec))))
	state, name := "--root="+b.directory+"/state", filepath.Base(filepath.Dir(b.directory))
	t.Cleanup(func() { run(t, "runc", state, "delete", "--force", name) })
	return exec.Command("runc", state, "run", "--bundle", b.directory, name)
}

// TestImageUnderSeccomp: a member in the image serves and recovers under the profile, and makes no call beyond it.
// Without io_uring in the profile, it uses epoll.
func TestImageUnderSeccomp(t *testing.T) {
	run(t, "ip", "link", "set", "lo", "up")
	image, etcdctl := buildBundle(t), member.Etcdctls(t)[0]
	profile := func() object { return parse(run(t, "cat", deployTools+"seccomp.json")) }
	deadly := object{"defaultAction": "SCMP_ACT_KILL_PROCESS", "syscalls": profile()["syscalls"]}
	withoutRings := object{"defaultAction": "SCMP_ACT_ERRNO", "syscalls": profile()["syscalls"].([]any)[1:]}
	for start, profile := range []object{deadly, deadly, profile(), withoutRings} {
		container := image.command(t, profile)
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
		contains(t, run(t, "curl", "--fail", "--noproxy", "*", "http://127.0.0.1:2379/metrics"), `backend="`+backend)
		member.Must(0, container.Process.Signal(os.Interrupt))
		if err := container.Wait(); err != nil {
			t.Fatal(err)
		}
	}
}
