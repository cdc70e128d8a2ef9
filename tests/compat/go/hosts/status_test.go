//go:build hosts

package hosts

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// awaitStatus waits until --status prints a text, and fails or succeeds as expected.
func (s *site) awaitStatus(text string, fails bool) {
	s.t.Helper()
	member.Await(s.t, func() error {
		if out, err := s.try("--status"); !strings.Contains(out, text) || (err != nil) != fails {
			return fmt.Errorf("expected %q and failure %v:\n%s", text, fails, out)
		}
		return nil
	})
}

// TestStatusOfBackups: the status and the metrics reveal a backup that has failed, or that has never begun.
func TestStatusOfBackups(t *testing.T) {
	s := newSite(t, bootHosts(t, 1))
	h := s.hosts[0]
	const backups, metrics = " /var/lib/kontiki-backups", "runuser -u nobody cat /var/lib/kontiki-metrics/backup.prom"
	fails := func(parts ...string) {
		t.Helper()
		_, err := s.try("--status")
		contains(t, fmt.Sprint(err), parts...)
	}
	s.apply()
	s.more = "backup: {schedule: '2020,2099-01-01 UTC', keep: 1}"
	fails("m0 lacks the inventory's backup schedule")
	s.apply()
	h.run("systemctl disable kontiki; systemctl stop kontiki-backup.timer")
	fails("kontiki.service on m0 is disabled", "kontiki-backup.timer on m0 is disabled or stopped")
	s.apply()
	member.Must(s.try("--status"))

	h.run("mkdir" + backups + "; mount -t tmpfs -o size=4k tmpfs" + backups + "; ! systemctl start kontiki-backup")
	fails("backup on m0 has failed", "m0: no snapshot yet")
	contains(t, h.run(metrics), "kontiki_snapshot_due_timestamp_seconds 4070908800")
	h.run("umount" + backups + "; systemctl start kontiki-backup")
	contains(t, member.Must(s.try("--status")), "m0: the newest snapshot is")

	// The timer has missed its time in 2020. Neither an update nor the host's time zone hides that.
	h.run("ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime; touch --date 2019-06-01 /etc/systemd/system/*.timer" + backups + "/*")
	h.run("touch --date 2019-01-01 /etc/kontiki/data-since")
	s.more += "\nsettings: {max-txn-ops: 200}"
	s.apply()
	fails("backup on m0 is overdue")
	contains(t, h.run(metrics), "kontiki_snapshot_due_timestamp_seconds 1577836800")

	var status struct {
		Healthy bool
		Faults  []string
		Hosts   []struct {
			Name, Role, Health string
			Age                int `json:"snapshot_age_seconds"`
		}
	}
	program, arguments := s.command("--status", "--write-out", "json")
	out, err := exec.Command(program, arguments...).Output()
	member.Must(0, json.Unmarshal(out, &status))
	contains(t, fmt.Sprint(status), "is overdue", "{m0 leader healthy ")
	if err == nil || status.Healthy || status.Hosts[0].Age < 1e8 {
		t.Errorf("%v: %s", err, out)
	}

	contains(t, h.run("systemctl start kontiki-backup; "+metrics), "kontiki_snapshot_saved_timestamp_seconds", "4070908800")

	// A backup outlasts a restart of its member, and needs no metrics. A snapshot without its label stays.
	h.run("rm -r /var/lib/kontiki-metrics" + backups + "/.snap*; systemctl stop kontiki; systemctl start --no-block kontiki-backup")
	h.await("systemctl status --full kontiki-backup | grep -e 'endpoint health' -e 'sleep 5'")
	h.run("systemctl start kontiki")
	h.await("systemctl is-active kontiki-backup | grep -x -e inactive -e failed")
	contains(t, member.Must(s.try("--status", "-w", "json")), `"healthy":true`, "m0 has 2 snapshots, but keep is 1")
}

// TestAgeOfSnapshots: neither a snapshot from before a restore nor a truncated snapshot counts as the newest.
func TestAgeOfSnapshots(t *testing.T) {
	for name, settings := range map[string]string{"file": "{}", "directory": "{shard-prefixes: a/}"} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, bootHosts(t, 1))
			h := s.hosts[0]
			s.more = "backup: {schedule: '2099-01-01', keep: 1}\nsettings: " + settings
			s.apply()
			const backUp = "systemctl start kontiki-backup; ls -d /var/lib/kontiki-backups/*.db | tail -1"
			s.once("--restore", "m0:"+h.run(backUp))
			contains(t, member.Must(s.try("--status")), "m0: no snapshot yet")
			h.run("! grep saved /var/lib/kontiki-metrics/backup.prom")

			newest := h.run(backUp)
			contains(t, member.Must(s.try("--status")), "m0: the newest snapshot is")
			h.run("truncate --size 0 $(find " + newest + " -name '*.db' | sort | tail -1)")
			contains(t, member.Must(s.try("--status")), "m0: no snapshot yet")
		})
	}
}

// TestMargin: the status fails if one loss would stop the cluster or an application. Only the restart that would stop the
// cluster is rejected, and a planned replacement only warns.
func TestMargin(t *testing.T) {
	hosts := bootHosts(t, 4)
	s, app := newSite(t, hosts[:3]), hosts[3]
	s.more = "clients: [{name: app, address: " + app.address + "}]"
	printed := s.once()
	s.awaitStatus("the gateway serves", false)

	app.cut(hosts[1:3])
	s.awaitStatus("the loss of m0 would cut off the gateway on app, which does not reach", true)
	// Only m0 reaches both other members, so it must lead.
	hosts[1].cut(hosts[2:3])
	hosts[2].cut(hosts[1:2])
	client := s.connect(hosts[0])
	member.Await(t, func() (err error) {
		id := member.Must(client.Status(t.Context(), hosts[0].clientURL())).Header.MemberId
		for _, h := range s.hosts {
			if _, err = s.connect(h).MoveLeader(t.Context(), id); err == nil {
				break
			}
		}
		return err
	})
	const risk = "the loss of m0 would stop the cluster: m"
	s.awaitStatus(risk, true)
	contains(t, member.Must(s.shell(printed, "kontiki explain --cluster")), risk)
	s.retired = hosts[:1]
	s.awaitStatus("the removal of the retired hosts would stop", true)
	s.fails("the removal of the retired hosts would stop", "--patience", "5")
	s.retired = nil
	pid, followerPid := hosts[0].pid(), hosts[1].pid()
	s.fails(risk, "--restart", "--patience", "15")
	if hosts[0].pid() != pid || hosts[1].pid() == followerPid {
		t.Fatal("exactly the followers must restart")
	}

	// The gateway still reaches only m0.
	hosts[1].cut(nil)
	hosts[2].cut(nil)
	s.once("--restart")
	app.cut(nil)
	hosts[2].lose()
	s.retired = hosts[2:3]
	s.awaitStatus("--apply completes the inventory's replacement", false)
}
