//go:build hosts

package hosts

import (
	"cmp"
	"fmt"
	"os"
	"testing"

	"kontiki/tests/member"
)

// TestOperationsCheckVersions: a package before 0.5.0 restarts no member. The last release is upgraded, with its shards.
func TestOperationsCheckVersions(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h, current := s.hosts[0], s.deb
	s.more = "settings: {shard-prefixes: a/}"
	s.deb = packageOf(t, cmp.Or(os.Getenv("KONTIKI_RELEASED_BIN"), member.Subject(t).Binary))
	s.apply()
	pid := h.pid()

	s.deb = repack(t, current, `printf '#!/bin/sh\necho kontiki 0.4.0\n' >usr/bin/kontiki`)
	_, err := s.try("--apply")
	contains(t, fmt.Sprint(err), "this package is older than 0.5.0", "runs with its previous files")
	h.run("cmp /usr/bin/kontiki /proc/" + pid + "/exe")

	s.deb = repack(t, current, `sed -i 's/^Version: .*/Version: 0.4.0/' DEBIAN/control`)
	_, err = s.try("--apply")
	contains(t, fmt.Sprint(err), "this package is older than 0.5.0")
	h.run(`[ "$(dpkg-query --show --showformat '${Version}' kontiki)" != 0.4.0 ]`)

	s.deb = repack(t, current, "true")
	contains(t, s.once(), "m0: package: ")
}
