package ctl

import (
	"strings"
	"testing"

	"kontiki/tests/member"
)

// TestCtlControlCharacters: names of members, users and roles cannot clear the screen, add lines or turn the text around.
func TestCtlControlCharacters(t *testing.T) {
	const name, escaped = "a\x1b[2J\u009b\r\u202eb", `a\x1b[2J\u009b\r\u202eb`
	m := member.Start(t, subject(t), member.Options{Flags: []string{"--name", name, "--initial-cluster", name + "=" + member.FixedPeerURL}})
	// An empty item in the list is ignored.
	run := func(arguments ...string) string {
		return ctl(t, "", append(arguments, "--endpoints", m.Address+",")...)
	}
	run("role", "add", name)
	run("role", "grant-permission", name, "read", name, "--prefix")
	run("user", "add", name, "--no-password")
	run("user", "add", "plain", "--no-password")
	run("user", "grant-role", "plain", name)
	for _, line := range []string{
		"member list", "member list -w table", "member list -w fields", "user list", "role list", "user get plain",
		"user get plain --detail",
	} {
		out := run(strings.Fields(line)...)
		contains(t, out, escaped)
		lacks(t, out, "\x1b", "\u009b", "\r", "\u202e")
	}
	lacks(t, run("member", "list", "-w", "json"), "\x1b", "\u009b", "\r")
}
