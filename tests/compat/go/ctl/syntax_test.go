package ctl

import (
	"cmp"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// sameAsEtcd returns a check that a line has the same result with etcd's program and with the link of that name.
// The check returns whether the line has succeeded.
func sameAsEtcd(t *testing.T, own member.Kind, program string) func(words ...string) bool {
	link := filepath.Join(links(t, own.Binary), filepath.Base(program))
	return func(words ...string) bool {
		t.Helper()
		var results [2]string
		for i, program := range []string{program, link} {
			command := exec.Command(program, words...)
			command.Dir, command.Env = t.TempDir(), []string{}
			out, err := command.Output()
			if results[i] = string(out); err != nil {
				results[i] = "failed"
			} else if made := member.Must(filepath.Glob(command.Dir + "/*")); len(made) > 0 {
				results[i] = strings.ReplaceAll(strings.Join(made, " "), command.Dir, "")
			}
		}
		if results[0] != results[1] {
			t.Errorf("%q: etcd: %q, Kontiki: %q", words, results[0], results[1])
		}
		return results[0] != "failed"
	}
}

// inEveryPosition runs a line with each flag before and after each word. At the end, the flag must be valid.
func inEveryPosition(t *testing.T, same func(...string) bool, line string, flags ...string) {
	t.Helper()
	words := strings.Fields(line)
	for _, flag := range flags {
		for i := range len(words) + 1 {
			if !same(slices.Concat(words[:i], strings.Fields(flag), words[i:])...) && i == len(words) {
				t.Errorf("etcd rejects %s %s", line, flag)
			}
		}
	}
}

// TestFlagPositions: flags and endpoints mean the same as for etcdctl and etcdutl, wherever they stand.
func TestFlagPositions(t *testing.T) {
	own := subject(t)
	m := member.Start(t, member.Newest(t), member.Options{})
	at := "--endpoints=" + m.Address
	for _, key := range []string{"a", "ab", "get"} {
		ctl(t, "", at, "put", key, "v")
	}
	etcdctl, etcdutl := sameAsEtcd(t, own, member.Etcdctls(t)[0]), sameAsEtcd(t, own, member.Etcdutl(t))
	atMember := func(words ...string) bool { return etcdctl(append([]string{at, patient}, words...)...) }
	inEveryPosition(t, atMember, "get a", "--prefix", "--prefix=true", "--prefix --keys-only", "--prefix --prefix=0", "--hex", "-wjson", "-w fields")
	inEveryPosition(t, atMember, "get a z", "--limit 0x2", "--limit=1_0", "--rev -1", "--from-key=false", "--order= --sort-by=", "--order DESCEND")
	inEveryPosition(t, atMember, "get get", "--password get", "--keys-only=t --count-only=F")
	inEveryPosition(t, atMember, "mem l", "--consistency s")
	inEveryPosition(t, atMember, "endpoint hashkv", "--rev 2", "--cluster=false", at)
	atMember("--ignore-value=false", "put", "--", "--prev-kv=false", "--lease")
	atMember("get", "--", "--prev-kv=false")
	contains(t, ctl(t, "", at, "--limit", "1", "get", "ab"), "ab\nv\n")
	// Unlike etcdctl, `kontiki ctl` lets the later endpoint win, and has no octal numbers.
	other := member.Start(t, own, member.Options{})
	contains(t, ctl(t, "", "--endpoints", other.Address, "get", "ab", at), "ab\nv\n")
	for range 9 {
		ctl(t, "", "--endpoints", other.Address, "put", "a", "v")
	}
	contains(t, ctl(t, "", "--endpoints", other.Address, "get", "a", "--rev", "010", "-w", "json"), `"mod_revision":10`)

	file := save(t, m)
	inEveryPosition(t, etcdutl, "snapshot restore "+file, "--data-dir restore", "--bump-revision 1_000 --mark-compacted=true")
	// etcd's hashkv writes to its file, which would make a digest wrong.
	execute(t, "", "truncate", "--size=-32", file)
	inEveryPosition(t, etcdutl, "hashkv "+file, "--rev 2", "-w json")

	_, port, _ := strings.Cut(m.Address, ":")
	for _, endpoint := range []string{m.URL() + "/v3/", m.URL() + "?a#b", "http://u:p@" + m.Address, "http://:" + port, `"` + m.URL() + `"`, "[127.0.0.1]:" + port} {
		if !etcdctl("--endpoints", endpoint, patient, "get", "a") {
			t.Errorf("etcd rejects %s", endpoint)
		}
	}
	// Older probes of kubeadm have this form.
	ctl(t, "", "--endpoints=http://[127.0.0.1]:"+port, "get", "a")
	for _, command := range []string{"get", "ls"} {
		execute(t, "Unset the variable", "env", "ETCDCTL_API=2", links(t, own.Binary)+"/etcdctl", at, command, "/k")
	}
}

// TestEveryFlagInEveryPosition: all flags in the help of etcd's commands are accepted before and after each word of the
// command. The lines end with --help, so that they run nothing.
func TestEveryFlagInEveryPosition(t *testing.T) {
	programs := links(t, subject(t).Binary)
	flagLine := regexp.MustCompile(`(?m)^ +(?:-\w, )?(--[a-z-]+)(?: (\w+))?  `)
	values := map[string]string{"": "true", "duration": "1s", "--consistency": "s", "--load": "s", "--order": "ASCEND", "--sort-by": "KEY", "--write-out": "json"}
	for program, commands := range map[string]string{
		member.Etcdutl(t): "defrag,hashkv,snapshot restore,snapshot status",
		member.Etcdctls(t)[0]: "check datascale,check perf,compaction,defrag,del,elect,endpoint hashkv,get,lease keep-alive,lease timetolive,lock," +
			"make-mirror,member add,member list,member update,put,role grant-permission,role revoke-permission,txn,user add,user get,user passwd,watch",
	} {
		var global string
		if program != member.Etcdutl(t) {
			global = execute(t, "", program, "options")
		}
		for command := range strings.SplitSeq(commands, ",") {
			words := strings.Fields(command)
			var flags []string
			for _, found := range flagLine.FindAllStringSubmatch(global+execute(t, "", program, append(words, "--help")...), -1) {
				if found[1] != "--help" {
					flags = append(flags, found[1]+"="+cmp.Or(values[found[1]], values[found[2]], "1"))
				}
			}
			if len(flags) == 0 {
				t.Fatalf("the help of %s has no flags", command)
			}
			name := filepath.Base(program)
			for i := range len(words) + 1 {
				for _, program := range []string{program, filepath.Join(programs, name)} {
					contains(t, execute(t, "", program, slices.Concat(words[:i], flags, words[i:], []string{"--help"})...), name+" "+command)
				}
			}
		}
	}
}
