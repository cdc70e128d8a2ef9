package operate

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	latin1 = "caf\xe9"
	// The second character is also a blank in UTF-8.
	gb18030 = "\xd6\xd0\xc2\xa0\xce\xc4"
)

// runLine runs the program in a directory. Leading words of the line such as A=b are its whole environment.
func runLine(t *testing.T, directory, input, line string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	command, words := exec.CommandContext(ctx, member.Subject(t).Binary), strings.Split(line, " ")
	for command.Env = []string{}; strings.Contains(words[0], "="); words = words[1:] {
		command.Env = append(command.Env, words[0])
	}
	command.Args, command.Dir, command.Stdin = append(command.Args, words...), directory, strings.NewReader(input)
	out, err := command.CombinedOutput()
	return string(out), err
}

// TestBytesAreKept: keys, values and paths in other encodings arrive unchanged.
func TestBytesAreKept(t *testing.T) {
	t.Parallel()
	m, home := member.Start(t, member.Subject(t), member.Options{}), t.TempDir()
	fill := strings.NewReplacer("@", latin1, "#", gb18030).Replace
	member.Must(0, os.WriteFile(home+"/config", []byte("data-dir: link"), 0o600))
	member.Must(0, os.Symlink(latin1, home+"/link"))
	for _, step := range []struct{ line, input, want string }{
		{"ctl txn", "\nput # @\nput '@ 1' \"#\\x41\"\n\n\n", "SUCCESS"},
		{"ctl get #", "", "#\n@\n"},
		{"ctl txn", "value(\"#\") = \"@\"\r\n\r\nget \"@ 1\"\r\n\r\n\r\n", "SUCCESS\n\n@ 1\n#A\n"},
		{"ctl snapshot save @.db", "", "Snapshot saved"},
		{"ctl snapshot restore @.db --data-dir @", "", "restored revision 2"},
		// Variables without an effect may have any bytes.
		{"ETCD_COMMENT=@ verify --data-dir link", "", ""},
		{"ETCD_NAME=@ ETCD_CONFIG_FILE=@ verify --config-file config", "", ""},
	} {
		out, err := runLine(t, home, fill(step.input), "ETCDCTL_ENDPOINTS="+m.Address+" "+fill(step.line))
		if err != nil || !strings.Contains(out, fill(step.want)) {
			t.Errorf("%q: %v: %q", step, err, out)
		}
	}
	// The command ends with its input, so it holds that open itself.
	const script = `mkfifo lines && exec <>lines && printf 'watch --rev 1 %s\n' "$1" >lines && exec "$0" ctl watch -i "$2"`
	inBackground(t, "sh", "-c", script, m.Kind.Binary, gb18030, "--endpoints="+m.Address).await(t, fill("PUT\n#\n@\n"))
}

// TestBytesAreRejected: where only text will do, the error names the input, and nothing takes its place.
func TestBytesAreRejected(t *testing.T) {
	t.Parallel()
	home, unused := t.TempDir(), member.FreeAddress(t)
	member.Must(0, os.WriteFile(home+"/"+latin1, nil, 0o600))
	list := " --list --s3-endpoint=http://" + unused
	for line, want := range map[string]string{
		"ETCD_DATA_DIR=@ --heartbeat-interval 0":   "the variable ETCD_DATA_DIR is not UTF-8",
		"ETCD_WAL_DIR=@ verify":                    "the variable ETCD_WAL_DIR is not UTF-8",
		"KONTIKI_AUDIT_LOG=@ inspect":              "the variable KONTIKI_AUDIT_LOG is not UTF-8",
		"ETCD_CONFIG_FILE=@ recover --accept-cut":  "the variable ETCD_CONFIG_FILE is not UTF-8",
		"preflight --data-dir @":                   "argument 3 of the command line is not UTF-8",
		"ETCDCTL_PASSWORD=@ ctl get k":             "the variable ETCDCTL_PASSWORD is not UTF-8",
		"ETCDCTL_USER=@ read-mode":                 "the variable ETCDCTL_USER is not UTF-8",
		"ctl role add @":                           "argument 4 is not UTF-8",
		"ctl get k --user u":                       "the password is not UTF-8",
		"AWS_ENDPOINT_URL=@ restore s3://b" + list: "the variable AWS_ENDPOINT_URL is not UTF-8",
		"AWS_PROFILE=@ restore s3://b" + list:      "the variable AWS_PROFILE is not UTF-8",
		// The file is found, and is empty.
		"AWS_SHARED_CREDENTIALS_FILE=@ restore s3://b" + list:     "the profile [default] needs",
		"backup --follow s3://b/@ --s3-endpoint=http://" + unused: "invalid target",
	} {
		out, err := runLine(t, home, latin1+"\n", "ETCDCTL_ENDPOINTS="+unused+" "+strings.ReplaceAll(line, "@", latin1))
		if err == nil || !strings.Contains(out, want) {
			t.Errorf("%s: %v, want %q: %q", line, err, want, out)
		}
	}
	if entries := member.Must(os.ReadDir(home)); len(entries) != 1 {
		t.Errorf("the commands have left %v", entries)
	}
}
