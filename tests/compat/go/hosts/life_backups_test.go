//go:build hosts

package hosts

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

// backup is a good backup: it has a state that the cluster has had.
type backup struct {
	// host is nil for a path on the operator's machine.
	host    *host
	path    string
	content []byte
	history int
	state   *model.State
}

func byAge(a, b backup) int {
	return cmp.Or(cmp.Compare(a.history, b.history), cmp.Compare(a.state.Revision, b.state.Revision))
}

// source returns the argument of --restore.
func (b backup) source() string {
	if b.host == nil {
		return b.path
	}
	return b.host.name + ":" + b.path
}

func (l *life) backupsOnHosts() []backup {
	members := where(without(l.hosts, l.retired), (*host).isOn)
	return slices.DeleteFunc(slices.Clone(l.backups), func(b backup) bool { return !slices.Contains(members, b.host) })
}

func (l *life) usableBackups() []backup { return append(l.backupsOnHosts(), l.offSite) }

func (h *host) backupFiles() []string {
	return member.Must(filepath.Glob(h.root + "/var/lib/kontiki-backups/snapshot-*"))
}

// backUp does what the timers of these hosts do, and then checks the backups of all hosts.
func (l *life) backUp(hosts []*host) {
	for _, h := range hosts {
		h.await("systemctl is-active kontiki-backup.timer; systemctl reset-failed; systemctl start kontiki-backup")
		file := slices.Max(h.backupFiles())
		b := backup{h, strings.TrimPrefix(file, h.root), member.Must(os.ReadFile(file)), l.history, l.State}
		l.t.Logf("backup %s of revision %d", b.source(), l.State.Revision)
		status := run(l.t, member.Subject(l.t).Binary, "ctl", "snapshot", "status", "--write-out", "fields", file)
		if !strings.Contains(status, fmt.Sprintf("\"Revision\" : %d\n", l.State.Revision)) {
			l.t.Errorf("the backup has another revision:\n%s", status)
			continue
		}
		// With `keep: 1`, only a good backup of the same history replaces a good backup.
		l.backups = append(slices.DeleteFunc(l.backups, func(old backup) bool {
			return old.host == h && old.history == b.history
		}), b)
		if l.offSite.state == nil || l.OneIn(3) {
			b.host, b.path = nil, l.directory+"/off-site.db"
			write(b.path, string(b.content))
			l.offSite = b
		}
	}
	l.checkBackups()
}

func (l *life) checkBackups() {
	for _, b := range l.backups {
		if found, err := os.ReadFile(b.host.root + b.path); !bytes.Equal(found, b.content) {
			l.t.Errorf("the good backup %s is lost or changed: %v", b.source(), err)
		}
	}
	for _, h := range l.hosts {
		for _, file := range h.backupFiles() {
			if !slices.ContainsFunc(l.backups, func(b backup) bool { return b.host.root+b.path == file }) {
				l.t.Errorf("%s keeps %s, which the model does not have", h.name, filepath.Base(file))
			}
		}
	}
}
