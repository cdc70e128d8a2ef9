//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"testing"

	"kontiki/tests/member"
)

// TestStateDirectory: only a deployment writes certificates, never in the place of lost ones, and never two at a time.
func TestStateDirectory(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	member.Must(s.try())
	run(t, "test", "!", "-e", s.pki(""))
	s.apply()

	own := s.pki("m0-" + h.address + "-server.pem")
	member.Must(0, os.Remove(own))
	contains(t, member.Must(s.try()), "m0: server.pem: ")
	member.Must(s.try("--status"))
	run(t, "test", "!", "-e", own)

	// ssh runs this command while the deployment has its lock.
	program, arguments := s.command()
	nested := fmt.Sprintf("sed -i '' %[2]s; %[1]s deploy %[2]s --issue ann >%[2]s.out 2>&1", program, arguments[1])
	config := run(t, "cat", h.sshConfig)
	write(h.sshConfig, config+"\nPermitLocalCommand yes\nLocalCommand "+nested)
	member.Must(s.try())
	write(h.sshConfig, config)
	contains(t, run(t, "cat", arguments[1]+".out"), "another kontiki deploy uses")

	member.Must(0, os.RemoveAll(s.pki("")))
	for _, flags := range [][]string{{}, {"--status"}, {"--apply"}} {
		_, err := s.try(flags...)
		contains(t, fmt.Sprint(err), "was not deployed with")
	}
	s.fails("has no root.pem", "--issue", "ann")
	run(t, "test", "!", "-e", s.pki(""))
}
