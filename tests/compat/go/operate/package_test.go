//go:build root

package operate

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// TestDebianPackage: the package installs into an empty root, its programs work, and its removal leaves the data.
func TestDebianPackage(t *testing.T) {
	t.Parallel()
	kind, root := member.Subject(t), t.TempDir()
	// The layout of make-archive, which would need a build of its own.
	made := member.Must(exec.Command("sh", "-ec", `mkdir -p "$1/k/bin" "$1/k/share/doc/kontiki"
		ln -s "$0" "$0-load" "$1/k/bin"; echo 'glibc (= 2.36-9)' >"$1/k/share/doc/kontiki/built-using"
		tar --create --gzip --file "$1/k.tar.gz" -C "$1" k; ../../../../tools/deploy/make-deb "$1/k.tar.gz" "$1"`, kind.Binary, t.TempDir()).Output())
	prints(t, "glibc (= 2.36-9)", "dpkg-deb", "--field", strings.TrimSpace(string(made)), "Built-Using")
	dpkg := func(action, what string) {
		prints(t, "kontiki", "dpkg", "--root", root, "--log", root+"/dpkg.log", "--force-depends,script-chrootless", action, what)
	}
	member.Must(0, os.MkdirAll(root+"/var/lib/dpkg/updates", 0o755))
	dpkg("--install", strings.TrimSpace(string(made)))
	prints(t, "Jason Evans", "grep", "Copyright", root+"/usr/share/doc/kontiki/THIRD-PARTY-NOTICES")
	prints(t, "kontiki:x:", "cat", root+"/etc/passwd")
	prints(t, "--listen-client-urls\n", "bash", "-c", `. "$0"; COMP_WORDS=(kontiki --listen-client-u) COMP_CWORD=1; _kontiki kontiki --listen-client-u kontiki; echo "${COMPREPLY[@]}"`, root+"/usr/share/bash-completion/completions/kontiki")

	load := root + "/usr/bin/kontiki-load"
	kind.Binary = root + "/usr/bin/kontiki"
	data := root + "/var/lib/kontiki/data"
	m := member.Start(t, kind, member.Options{Flags: []string{"--data-dir", data}})
	prints(t, "OK", member.Etcdctls(t)[0], "--endpoints", m.Address, "put", "k", "v")
	prints(t, "Deleted 1 key", load, "put", "--endpoints", m.Address, "--total", "1", "--clean")
	m.Stop(t)
	dpkg("--purge", "kontiki")
	if left := member.Must(filepath.Glob(root + "/usr/*")); left != nil {
		t.Errorf("left behind: %v", left)
	}
	member.Must(os.Stat(data + "/identity"))
}
