package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	// patroniPackages are installed for systemPython.
	patroniPackages = "../../../target/clients/patroni"
	systemPython    = "/usr/bin/python3"
	// unprivileged is the user and group of Patroni in place of root, which PostgreSQL rejects.
	unprivileged = 65534
)

// patroniConfig has the shortest lease that Patroni allows. Its keys are below /service/.
const patroniConfig = `
scope: test
name: %[6]s
restapi: {listen: "%[1]s", connect_address: "%[1]s"}
%[7]s: {hosts: "%[2]s"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 1, retry_timeout: 9}
  initdb: [no-sync]
postgresql:
  listen: "%[3]s"
  connect_address: "%[3]s"
  data_dir: %[4]s/data
  pgpass: %[4]s/pgpass
  bin_dir: %[5]s
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  pg_hba: [local all all trust, host all all 127.0.0.0/8 trust, host replication all 127.0.0.0/8 trust]
  basebackup: [no-sync, checkpoint: fast]
  parameters: {unix_socket_directories: %[4]s, fsync: "off"}
`

// patroni is one running Patroni with its PostgreSQL.
type patroni struct {
	name, api, logPath string
	process            *os.Process
}

// startPatroni starts a node. The section of its configuration is etcd3, or etcd for the v2 API.
func startPatroni(t *testing.T, name, section string, members []*member.Member) patroni {
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.Address)
	}
	programs := member.Must(filepath.Glob("/usr/lib/postgresql/*/bin/initdb"))
	if _, err := os.Stat(patroniPackages); err != nil || len(programs) == 0 {
		t.Fatal("Patroni or PostgreSQL is missing: run `tools/test clients` once")
	}
	// Not t.TempDir or the checkout, which other users may be unable to read.
	directory := member.Must(os.MkdirTemp("", "kontiki-patroni-"))
	t.Cleanup(func() { _ = os.RemoveAll(directory) })
	member.Must(0, os.CopyFS(directory+"/packages", os.DirFS(patroniPackages)))
	p := patroni{name: name, api: member.FreeAddress(t), logPath: directory + "/log"}
	config := fmt.Appendf(nil, patroniConfig, p.api, strings.Join(endpoints, ","), member.FreeAddress(t), directory, filepath.Dir(programs[0]), name, section)
	member.Must(0, os.WriteFile(directory+"/patroni.yml", config, 0o644))
	log := member.Must(os.Create(p.logPath))
	defer log.Close()

	cmd := exec.Command(systemPython, "-m", "patroni", "patroni.yml")
	cmd.Dir, cmd.Stdout, cmd.Stderr = directory, log, log
	cmd.Env = []string{"PATH=/usr/bin:/bin", "PYTHONPATH=" + directory + "/packages", "HOME=" + directory}
	// Patroni stops PostgreSQL when it gets this signal.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if os.Getuid() == 0 {
		member.Must(exec.Command("chown", "-R", fmt.Sprint(unprivileged), directory).Output())
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: unprivileged, Gid: unprivileged}
	}
	member.Must(0, cmd.Start())
	p.process = cmd.Process
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(p.log())
		}
		_ = cmd.Process.Signal(syscall.SIGTERM)
		late := time.AfterFunc(programTimeout, func() { _ = cmd.Process.Kill() })
		defer late.Stop()
		_ = cmd.Wait()
	})
	return p
}

func (p patroni) log() string { return string(member.Must(os.ReadFile(p.logPath))) }

// primary tells one life of a primary from another: a demotion restarts PostgreSQL, and a promotion begins a timeline.
type primary struct {
	Started  string `json:"postmaster_start_time"`
	Timeline int
}

// awaitPrimary waits until Patroni has renewed its leader key three more times.
func (p patroni) awaitPrimary(t *testing.T) (found primary) {
	t.Helper()
	renewed := "no action. I am (" + p.name + "), the leader with the lock"
	want := strings.Count(p.log(), renewed) + 3
	member.Await(t, func() error {
		log := p.log()
		if strings.Contains(log, "demot") {
			t.Fatal("Patroni has demoted its primary")
		}
		if strings.Count(log, renewed) < want {
			return fmt.Errorf("Patroni does not renew its leader key")
		}
		response, err := http.Get("http://" + p.api + "/primary")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return fmt.Errorf("/primary: %s", response.Status)
		}
		return json.NewDecoder(response.Body).Decode(&found)
	})
	return found
}

// TestPatroni: with Patroni's keys in a prefix shard, each member is killed in turn and the primary stays. Patroni rejects
// every response whose term is lower than that of an earlier one.
func TestPatroni(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{AdvertiseOwnURL: true, Flags: []string{"--shard-prefixes=/service/"}})
	p := startPatroni(t, "only", "etcd3", members)
	first := p.awaitPrimary(t)
	if first.Started == "" || first.Timeline != 1 {
		t.Fatalf("the primary is %+v", first)
	}
	member.SeparateTerms(t, members)
	for _, m := range members {
		m.Kill(t)
		if now := p.awaitPrimary(t); now != first {
			t.Fatalf("the primary was %+v, and is %+v", first, now)
		}
		m.Restart(t)
	}
}

// TestPatroniV2: with the v2 API, the primary stays while each member is killed in turn. When it stops, its replica takes over.
func TestPatroniV2(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{AdvertiseOwnURL: true, Flags: []string{"--enable-v2"}})
	p := startPatroni(t, "first", "etcd", members)
	first := p.awaitPrimary(t)
	replica := startPatroni(t, "second", "etcd", members)
	member.Await(t, func() error {
		if !strings.Contains(replica.log(), "a secondary, and following a leader (first)") {
			return fmt.Errorf("the replica does not follow")
		}
		return nil
	})
	for place, m := range members {
		m.Kill(t)
		if now := p.awaitPrimary(t); now != first {
			t.Fatalf("the primary was %+v, and is %+v", first, now)
		}
		if place < len(members)-1 {
			m.Restart(t)
		}
	}
	member.Must(0, p.process.Signal(syscall.SIGTERM))
	if now := replica.awaitPrimary(t); now.Timeline != first.Timeline+1 {
		t.Fatalf("the primary was %+v, and is %+v", first, now)
	}
}
