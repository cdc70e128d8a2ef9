// Package disaster follows the manual's recovery procedures on clusters that fail under writes. It takes the commands from the
// pages, and replaces their addresses, paths and placeholders.
package disaster

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

const commandTimeout = 2 * time.Minute

// section is the text below one heading of the manual.
type section struct {
	t    *testing.T
	text string
}

func manual(t *testing.T, page, heading string) section {
	t.Helper()
	_, rest, exists := strings.Cut(string(member.Must(os.ReadFile("../../../../docs/"+page))), "# "+heading+"\n")
	if !exists {
		t.Fatalf("%s has no heading %q", page, heading)
	}
	text, _, _ := strings.Cut(rest, "\n#")
	return section{t, text}
}

var code = regexp.MustCompile("(?s)```sh\n(.*?)```|`(.*?)`")

// command returns the first line of a code block, or the first code span, that begins with a prefix.
func (s section) command(prefix string) string {
	s.t.Helper()
	for _, match := range code.FindAllStringSubmatch(strings.ReplaceAll(s.text, "\\\n", ""), -1) {
		for line := range strings.Lines(match[1] + match[2]) {
			line, _, _ = strings.Cut(line, " # ")
			if line = strings.Join(strings.Fields(line), " "); strings.HasPrefix(line, prefix) {
				return line
			}
		}
	}
	s.t.Fatalf("no command begins with %q in:\n%s", prefix, s.text)
	return ""
}

// site has the manual's hosts a to d, at 10.0.0.1 to 10.0.0.4.
type site struct {
	t          *testing.T
	a, b, c, d *host
	// root has the programs, the backups, and the working directory of each host.
	root    string
	hasAuth bool
	// places has pairs of an address or a path of the manual, and its replacement.
	places []string
}

type host struct {
	*site
	name, ip, directory, client, peer string
	// server is the last member that was started here.
	server *process
}

// onSites runs a procedure without and with authentication.
func onSites(t *testing.T, procedure func(*testing.T, *site)) {
	t.Parallel()
	for name, hasAuth := range map[string]bool{"open": false, "protected": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &site{t: t, root: t.TempDir(), hasAuth: hasAuth}
			s.places = []string{"/backups/", s.root + "/backups/"}
			s.a, s.b, s.c, s.d = s.newHost("a", "10.0.0.1"), s.newHost("b", "10.0.0.2"), s.newHost("c", "10.0.0.3"), s.newHost("d", "10.0.0.4")
			member.Must(0, os.Mkdir(s.root+"/backups", 0o700))
			for name, path := range map[string]string{"kontiki": member.Subject(t).Binary, "etcdctl": member.Etcdctls(t)[0],
				"etcdutl": member.Etcdutl(t), "etcd": member.Newest(t).Binary} {
				member.Must(0, os.Symlink(path, s.root+"/"+name))
			}
			procedure(t, s)
		})
	}
}

func (s *site) newHost(name, ip string) *host {
	h := &host{site: s, name: name, ip: ip, directory: s.root + "/" + name, client: member.FreeAddress(s.t), peer: member.FreeAddress(s.t)}
	member.Must(0, os.Mkdir(h.directory, 0o700))
	s.places = append(s.places, ip+":2379", h.client, ip+":2380", h.peer)
	return h
}

func (s *site) founders() []*host { return []*host{s.a, s.b, s.c} }

// own adapts a command that the manual shows for member a.
func (h *host) own(command string) string {
	return strings.NewReplacer("--name a", "--name "+h.name, " a.kontiki", " "+h.name+".kontiki",
		" http://10.0.0.1:", " http://"+h.ip+":").Replace(command)
}

// usual returns the command that starts this host's member in a cluster of three.
func (h *host) usual() string {
	return h.own(manual(h.t, "operating/operations.md", "Bootstrap").command("kontiki --name"))
}

type process struct {
	cmd    *exec.Cmd
	output bytes.Buffer
	exited chan struct{}
	// err is set before exited is closed.
	err error
}

// start runs a command in the background. Variables replace the default addresses, and hold root's login.
func (h *host) start(command string) *process {
	command = strings.NewReplacer(slices.Concat(h.places,
		[]string{"HOST:2379", h.client, "MEMBER", h.client, "/var/lib/kontiki/data", h.name + ".kontiki"})...).Replace(command)
	p := &process{cmd: exec.Command("bash", "-ec", command), exited: make(chan struct{})}
	p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr = h.directory, &p.output, &p.output
	p.cmd.Env = []string{"PATH=" + h.root + ":" + os.Getenv("PATH"), "TMPDIR=" + h.root,
		"ETCD_BCRYPT_COST=4", "ETCDCTL_DIAL_TIMEOUT=60s", "ETCDCTL_COMMAND_TIMEOUT=60s"}
	for flag, variable := range map[string]string{
		"--endpoints":             "ETCDCTL_ENDPOINTS=" + h.client,
		"--listen-peer-urls":      "ETCD_LISTEN_PEER_URLS=http://" + h.peer,
		"--listen-client-urls":    "ETCD_LISTEN_CLIENT_URLS=http://" + h.client,
		"--advertise-client-urls": "ETCD_ADVERTISE_CLIENT_URLS=http://" + h.client,
	} {
		if !strings.Contains(command, flag) {
			p.cmd.Env = append(p.cmd.Env, variable)
		}
	}
	if h.hasAuth {
		p.cmd.Env = append(p.cmd.Env, "ETCDCTL_USER=root:"+password)
	}
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	member.Must(0, p.cmd.Start())
	go func() {
		p.err = p.cmd.Wait()
		close(p.exited)
	}()
	h.t.Cleanup(func() {
		p.end(syscall.SIGKILL)
		if text := p.output.String(); h.t.Failed() || testing.Verbose() {
			h.t.Logf("%s$ %s: %v\n%s", h.name, command, p.err, text[max(0, len(text)-4000):])
		}
	})
	return p
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *process) end(signal syscall.Signal) {
	if !p.hasExited() {
		_ = syscall.Kill(-p.cmd.Process.Pid, signal)
	}
	<-p.exited
}

// try returns the output of a command that ends by itself.
func (h *host) try(command string) (string, error) {
	h.t.Helper()
	p := h.start(command)
	select {
	case <-p.exited:
	case <-time.After(commandTimeout):
		h.t.Fatalf("%s does not exit", command)
	}
	if p.err != nil {
		return p.output.String(), fmt.Errorf("%s: %w\n%s", command, p.err, &p.output)
	}
	return p.output.String(), nil
}

func (h *host) run(command string) string {
	h.t.Helper()
	output, err := h.try(command)
	if err != nil {
		h.t.Fatal(err)
	}
	return output
}

// retry repeats a command until it succeeds.
func (h *host) retry(command string) (output string) {
	h.t.Helper()
	member.Await(h.t, func() (err error) {
		output, err = h.try(command)
		return err
	})
	return output
}

// fails checks that a command fails, and prints a text.
func (h *host) fails(command, text string) {
	h.t.Helper()
	if output, err := h.try(command); err == nil || !strings.Contains(output, text) {
		h.t.Fatalf("%s must fail with %q: %v\n%s", command, text, err, output)
	}
}

func (h *host) serve(command string) { h.server = h.start(command) }

func kill(hosts ...*host) {
	for _, h := range hosts {
		h.server.end(syscall.SIGKILL)
	}
}

// preserve returns a check that no file below a path has changed since this call.
func (h *host) preserve(path string) (check func()) {
	list := "find " + path + " -type f -exec cksum {} + | sort"
	before := h.run(list)
	return func() {
		h.t.Helper()
		if after := h.run(list); after != before {
			h.t.Errorf("%s has changed from\n%sto\n%s", path, before, after)
		}
	}
}
