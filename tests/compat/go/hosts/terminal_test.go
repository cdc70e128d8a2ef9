//go:build hosts

package hosts

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"kontiki/tests/member"
)

// example is a command of the manual, with the output that the page shows for it.
type example struct {
	command string
	shown   []string
}

// blocks returns the code blocks of a page that are in these languages, each as its language and its text.
func blocks(page, languages string) (found [][2]string) {
	text := string(member.Must(os.ReadFile("../../../../" + page)))
	for _, match := range regexp.MustCompile("(?s)```("+languages+")\n(.*?)\n *```").FindAllStringSubmatch(text, -1) {
		found = append(found, [2]string(match[1:]))
	}
	return found
}

// examples returns the commands of a page: each line of an `sh` block, and those with a prompt in a `console` block.
func examples(page, languages string) (found []example) {
	for _, block := range blocks(page, languages) {
		for line := range strings.SplitSeq(strings.ReplaceAll(block[1], "\\\n", ""), "\n") {
			if command, hasPrompt := strings.CutPrefix(line, "$ "); hasPrompt || block[0] == "sh" {
				command, _, _ = strings.Cut(command, " # ")
				found = append(found, example{command: strings.TrimSpace(command)})
			} else {
				last := &found[len(found)-1]
				last.shown = append(last.shown, line)
			}
		}
	}
	return found
}

// varying matches the lines that depend on the machine: measurements, the reason for an advice, and findings of preflight.
var varying = regexp.MustCompile(`\d (us|ms|s)\b|\d/s| \d+\.\d+ |^This timeout|^Improve first|^(ok|WARN|\?) |^ +(remedy:|--fix:|allows)|is the fastest`)

// check returns an error unless the output has the shown lines in their order. Numbers, widths and the host of a
// step may differ, and `...` stands for any text.
func (e example) check(output string) error {
	numbers := regexp.MustCompile(`\d+|\b[abc]:`)
	shape := func(text string) string {
		return numbers.ReplaceAllString(strings.Join(strings.Fields(text), " "), "0")
	}
	rest := shape(output)
	for _, line := range e.shown {
		if varying.MatchString(line) {
			continue
		}
		for part := range strings.SplitSeq(line, "...") {
			var isPrinted bool
			if _, rest, isPrinted = strings.Cut(rest, shape(part)); !isPrinted {
				return fmt.Errorf("the page shows a line that was not printed: %s", line)
			}
		}
	}
	return nil
}

// terminal runs commands in a directory that stands for the checkout, and keeps their exported variables.
type terminal struct {
	t         *testing.T
	directory string
}

func newTerminal(t *testing.T) terminal {
	if os.Getenv("KONTIKI_LOAD_BIN") == "" {
		t.Fatal("KONTIKI_LOAD_BIN must name kontiki-load; `tools/test deploy` sets it")
	}
	term := terminal{t, t.TempDir()}
	write(term.directory+"/variables", "")
	run(t, "sh", "-ec", `mkdir -p "$1"; ln -s "$0" "$1/kontiki"; ln -s "$0" "$1/kontiki-load"`,
		member.Must(filepath.Abs("shorten")), term.programs())
	return term
}

func (term terminal) programs() string { return term.directory + "/target/release" }

// mock puts a script in the place of a program.
func (term terminal) mock(program, script string) {
	member.Must(0, os.WriteFile(term.programs()+"/"+program, []byte("#!/bin/sh\n"+script), 0o755))
}

func (term terminal) shell(script string) *exec.Cmd {
	shell := exec.Command("bash", "-ec", ". ./variables\n"+script+"\nexport -p >variables")
	shell.Dir = term.directory
	shell.Env = []string{"PATH=" + term.programs() + ":" + os.Getenv("PATH"), "ETCDCTL_DIAL_TIMEOUT=60s",
		"SERVER=" + member.Subject(term.t).Binary, "LOAD=" + os.Getenv("KONTIKI_LOAD_BIN")}
	return shell
}

// run checks that a command succeeds with the shown output, and returns all of its output.
func (term terminal) run(e example) string {
	term.t.Helper()
	begun := time.Now()
	output, err := term.shell(e.command).CombinedOutput()
	term.t.Logf("$ %s (%.1f s)\n%s", e.command, time.Since(begun).Seconds(), output)
	if err == nil {
		err = e.check(string(output))
	}
	if err != nil {
		term.t.Fatal(err)
	}
	return string(output)
}

// await repeats a script until it succeeds.
func (term terminal) await(script string) {
	term.t.Helper()
	member.Await(term.t, func() error {
		if output, err := term.shell(script).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", script, err, output)
		}
		return nil
	})
}

// TestShownOutput: the comparison allows other measurements, but no other words and no other order.
func TestShownOutput(t *testing.T) {
	e := example{shown: []string{"rate  errors", "put 1.5 ms", "...", "step 1 ... done"}}
	for output, isValid := range map[string]bool{
		"rate errors\nput 800 us\nstep 22 is done": true,
		"rate faults\nstep 1 done":                 false,
		"step 1 done\nrate errors":                 false,
		"rate errors\nstep 1":                      false,
	} {
		if err := e.check(output); (err == nil) != isValid {
			t.Errorf("%q: %v", output, err)
		}
	}
}
