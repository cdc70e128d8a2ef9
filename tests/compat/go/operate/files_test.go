package operate

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"kontiki/tests/member"
)

// TestPrivateFiles: without a umask, only the owner has access to what members, backups, restores and salvages write.
func TestPrivateFiles(t *testing.T) {
	t.Parallel()
	home, launcher := t.TempDir(), []string{"sh", "-c", `umask 0 && exec "$@"`, "sh"}
	directories := []string{"--data-dir", home + "/data", "--wal-dir", home + "/wal"}
	m := member.Start(t, member.Subject(t), member.Options{Launcher: launcher, Secure: true,
		Flags: append([]string{"--auto-tls", "--audit-log", home + "/audit"}, directories...)})
	line := func(words ...string) []string { return append(append(launcher[1:], m.Kind.Binary), words...) }
	run := func(words ...string) { prints(t, "", "sh", line(words...)...) }
	endpoint := "--endpoints=" + m.Address

	run("ctl", "put", "k", "v", endpoint)
	// The rest of an interrupted run must not pass its mode on.
	member.Must(0, os.WriteFile(home+"/snapshot.part", nil, 0o644))
	run("ctl", "snapshot", "save", home+"/snapshot", endpoint)
	run("ctl", "defrag", "--checkpoint", endpoint)
	run("backup", home+"/series", "--keep=1", endpoint)
	follower := inBackground(t, "sh", line("backup", "--follow", home+"/archive", endpoint)...)
	member.Await(t, func() error {
		return errorOf(output(t, "sh", line("restore", home+"/archive", "--data-dir", home+"/point")...))
	})
	follower.kill()
	m.Stop(t)
	run(append([]string{"backup", home + "/stopped"}, directories...)...)
	run(append([]string{"recover", "--salvage", home + "/salvaged"}, directories...)...)
	run("restore", home+"/snapshot", "--data-dir", home+"/restored")

	member.Must(0, filepath.Walk(home, func(path string, found fs.FileInfo, err error) error {
		if err == nil && path != home && found.Mode() != 0o600 && found.Mode() != fs.ModeDir|0o700 {
			t.Errorf("%s has the mode %v", path, found.Mode())
		}
		return err
	}))
}

// TestDirectoryWithoutListing: a member, backups and restores work in a directory that they may write but not read.
func TestDirectoryWithoutListing(t *testing.T) {
	t.Parallel()
	home, launcher := t.TempDir(), []string{"env"}
	if os.Geteuid() == 0 {
		launcher = []string{"setpriv", "--bounding-set=-all", "--inh-caps=-all"}
	}
	member.Must(0, os.Chmod(home, 0o333))
	t.Cleanup(func() { member.Must(0, os.Chmod(home, 0o700)) })
	failsWith(t, "exit status 2", errorOf(output(t, launcher[0], append(launcher[1:], "ls", home)...)))

	m := member.Start(t, member.Subject(t), member.Options{Launcher: launcher, Flags: []string{"--data-dir", home + "/data"}})
	line := func(words ...string) []string { return append(append(launcher[1:], m.Kind.Binary), words...) }
	endpoint := "--endpoints=" + m.Address
	prints(t, "Snapshot saved", launcher[0], line("ctl", "snapshot", "save", home+"/snapshot", endpoint)...)
	prints(t, "Backup saved", launcher[0], line("backup", home+"/backup", endpoint)...)
	prints(t, "restored revision", launcher[0], line("restore", home+"/snapshot", "--data-dir", home+"/restored")...)
	inBackground(t, launcher[0], line("backup", "--follow", home+"/archive", endpoint)...)
	member.Await(t, func() error {
		return errorOf(output(t, launcher[0], line("restore", home+"/archive", "--data-dir", home+"/point")...))
	})
}
