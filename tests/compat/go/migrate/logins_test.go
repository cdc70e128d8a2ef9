package migrate

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// TestOwnUsersAreReplaced: the same flags work before and after the source's users replace those of the new cluster.
func TestOwnUsersAreReplaced(t *testing.T) {
	t.Parallel()
	for _, own := range []struct{ name, user, commonName, login string }{
		{name: "other password", user: "root", login: "root:own"},
		{name: "other user", user: "admin", login: "admin:own"},
		{name: "certificate", user: "root", commonName: "root"},
	} {
		t.Run(own.name, func(t *testing.T) {
			m := newMigration(t, member.Newest(t), 1, true)
			target := m.connect(m.target, "", local)
			member.Must(target.RoleAdd(m.ctx, "root"))
			for _, user := range slices.Compact([]string{"root", own.user}) {
				member.Must(target.UserAdd(m.ctx, user, "own"))
				member.Must(target.UserGrantRole(m.ctx, user, "root"))
			}
			member.Must(target.AuthEnable(m.ctx))
			m.fails("cannot log in to the new cluster", "start")

			pair := m.ca.Issue(own.commonName, "")
			common := m.flags[:slices.Index(m.flags, "--cert")]
			m.flags = slices.Concat(common, []string{"--cert", pair.CertFile, "--key", pair.KeyFile, "--from-user=root:root"})
			if own.login != "" {
				m.flags = append(m.flags, "--user", own.login)
			}
			copying := m.start()
			m.awaitRevision(member.Must(m.connect(m.source, "ann").Put(m.ctx, "ann", "kept")).Header.Revision)
			// Without --from, only a call through a member can find the source.
			force := slices.Concat([]string{"migrate", "finish", "--force", "--yes", "--endpoints", list(m.target)}, m.flags)
			output, err := exec.CommandContext(m.ctx, member.Subject(t).Binary, force...).CombinedOutput()
			if err == nil || !strings.Contains(string(output), "the source still serves") {
				t.Fatalf("finish --force: %v\n%s", err, output)
			}
			m.succeeds(m.spawn("finish", "--yes"))
			m.succeeds(copying)
			if strings.Contains(string(member.Must(os.ReadFile(m.source[0].LogPath()))), "invalid authentication") {
				t.Error("the source has received the login of the new cluster")
			}
			if found := member.Must(m.connect(m.target, "ann").Get(m.ctx, "ann")); found.Count != 1 {
				t.Errorf("the copy has %v", found.Kvs)
			}
		})
	}
}
