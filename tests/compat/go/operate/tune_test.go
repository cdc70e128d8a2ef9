package operate

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

// TestTune: the metrics of a real cluster give flags with which a member starts. Without round trips there is no advice.
func TestTune(t *testing.T) {
	t.Parallel()
	kind := member.Subject(t)
	var endpoints, flags []string
	for _, m := range member.Cluster(t, kind, 3) {
		endpoints = append(endpoints, m.Address)
	}
	advice := regexp.MustCompile(`"advice":\{(?:"heartbeat_ms":(\d+),?|"election_ms":(\d+),?){2}\}`)
	member.Await(t, func() error {
		out, err := output(t, kind.Binary, "tune", "-w", "json", "--endpoints", strings.Join(endpoints, ","))
		if found := advice.FindStringSubmatch(out); found != nil {
			flags = []string{"--heartbeat-interval=" + found[1], "--election-timeout=" + found[2]}
		}
		// A stall of a busy machine may exceed every timeout.
		if err == nil && len(flags) == 2 || strings.Contains(out, "too long for any election timeout") {
			return nil
		}
		return fmt.Errorf("%v:\n%s", err, out)
	})
	lone := member.Start(t, kind, member.Options{Flags: flags})
	if out, err := output(t, kind.Binary, "tune", "--endpoints", lone.Address); err == nil || !strings.Contains(out, "lone member") {
		t.Errorf("%v:\n%s", err, out)
	}
}

// TestTuneAboveBuckets: delays above the highest bucket are explained, and not printed as infinite.
func TestTuneAboveBuckets(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, `etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 1`)
		fmt.Fprintln(w, `etcd_network_peer_round_trip_time_seconds_bucket{To="a",le="+Inf"} 1`)
	}))
	defer server.Close()
	out, _ := output(t, member.Subject(t).Binary, "tune", "--endpoints", server.URL)
	if strings.Contains(out, "inf") || !strings.Contains(out, "highest bucket") {
		t.Error(out)
	}
}

// TestTuneConclusion: the last line keeps a timeout that works, also after a long sync, and --apply then changes nothing.
// Other timeouts are advised only if the last line agrees.
func TestTuneConclusion(t *testing.T) {
	t.Parallel()
	const set = "Run `kontiki timeouts set --heartbeat-interval "
	for _, c := range []struct {
		source                           string
		timeout, syncMs, seconds, silent int
		want                             string
	}{
		{"adaptive", 250, 521, 60, 0, "Keep the adaptive timeout, now 250 ms (failover in about 250 ms, no election in the last 60 s) rather than a fixed 2090 ms (failover"},
		{"adaptive", 1000, 1, 5, 0, "Keep the adaptive"},
		{"adaptive", 250, 1, 590, 0, set + "5 --election-timeout 50`"},
		{"set", 250, 521, 590, 0, "Keep the present"},
		{"set", 250, 521, 60, 1, set + "209 --election-timeout 2090`"},
		{"set", 60, 1, 590, 0, "Keep the present"},
		{"flags", 1000, 1, 60, 0, set + "25 --election-timeout 250`"},
		{"lease-reads", 1000, 1, 590, 0, "Keep the 1000 ms that lease reads need"},
		{"back-off", 280, 1, 5, 1, set},
	} {
		url := serveDelays(t, c.source, c.timeout, c.syncMs, c.seconds, c.silent)
		// This server has no gRPC, so any change would fail.
		keeps := strings.HasPrefix(c.want, "Keep")
		out, err := output(t, member.Subject(t).Binary, "tune", fmt.Sprint("--apply=", keeps), "--endpoints", url)
		lines := strings.Split(strings.TrimSpace(out), "\n")
		if err != nil || !strings.HasPrefix(lines[len(lines)-1], c.want) || keeps != strings.Contains(out, "--apply changes nothing") ||
			keeps == strings.Contains(out, "--election-timeout=") {
			t.Errorf("%+v: %v:\n%s", c, err, out)
		}
	}
}

const silence = "kontiki_silent_leader_replaced"

// TestTuneAfterElections: a long delay raises a fixed timeout only if the leader has seen an election after silence.
func TestTuneAfterElections(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		leader, follower int
		want             string
	}{
		{0, 0, "Keep the present"},
		{0, 1, "Keep the present"},
		{1, 0, "--election-timeout 6000`"},
	} {
		urls := serveDelays(t, "set", 250, 1500, 7, c.leader) + "," + serveDelays(t, "set", 250, 0, 0, c.follower)
		prints(t, c.want, member.Subject(t).Binary, "tune", "--endpoints", urls)
	}
}

// TestElectionAfterSilence: members report the replacement of a frozen leader, but no handover.
func TestElectionAfterSilence(t *testing.T) {
	t.Parallel()
	members := member.Cluster(t, member.Subject(t), 3)
	changeTimeouts(t, members[0], "set --heartbeat-interval=100 --election-timeout=50000")
	for _, m := range members {
		awaitSeries(t, m, "kontiki_election_timeout_milliseconds", 50000, 50000)
	}
	first := awaitLeader(t, members)
	others := slices.DeleteFunc(slices.Clone(members), func(m *member.Member) bool { return m == first })
	second := others[0]
	// A busy machine may have caused an election at the start.
	before := scrape(second.URL()).values[silence]
	client, ctx := connect(t, first)
	member.Must(client.MoveLeader(ctx, member.Must(client.Status(ctx, second.Address)).Header.MemberId))
	awaitLeader(t, others)
	awaitSeries(t, second, silence, before, before)

	changeTimeouts(t, second, "set --heartbeat-interval=100 --election-timeout=1000 --force")
	for _, m := range members {
		awaitSeries(t, m, "kontiki_election_timeout_milliseconds", 1000, 1000)
	}
	second.Signal(syscall.SIGSTOP)
	defer second.Signal(syscall.SIGCONT)
	awaitSeries(t, first, silence, 1, 1)
}

// TestTuneNamesStalls: a pause of the leader or of its majority limits the timeout. That of a spare follower does not.
func TestTuneNamesStalls(t *testing.T) {
	t.Parallel()
	members := member.Cluster(t, member.Subject(t), 3)
	changeTimeouts(t, members[0], "set --heartbeat-interval=100 --election-timeout=50000")
	for _, m := range members {
		awaitSeries(t, m, "kontiki_election_timeout_milliseconds", 50000, 50000)
	}
	leader := awaitLeader(t, members)
	followers := slices.DeleteFunc(slices.Clone(members), func(m *member.Member) bool { return m == leader })
	client, ctx := connect(t, leader)
	names := map[string]string{}
	for _, m := range member.Must(client.MemberList(ctx)).Members {
		names[m.PeerURLs[0]] = m.Name
	}
	pause := func(m *member.Member, length time.Duration) {
		m.Signal(syscall.SIGSTOP)
		time.Sleep(length)
		m.Signal(syscall.SIGCONT)
	}
	// Pauses grow until they are among the longest delays, which a busy machine may have caused.
	pauseUntilNamed := func(m *member.Member, format, want string) (out string) {
		var length time.Duration
		member.Await(t, func() error {
			length += time.Second
			pause(m, length)
			if out, _ = output(t, m.Kind.Binary, "tune", "-w", format, "--endpoints", leader.Address); !strings.Contains(out, want+names[m.PeerURL]) {
				return errors.New(out)
			}
			return nil
		})
		return out
	}
	pause(followers[0], 2*time.Second)
	if out := pauseUntilNamed(leader, "simple", "waiting for a pause of "); strings.Contains(out, "a pause of "+names[followers[0].PeerURL]) {
		t.Error(out)
	}
	followers[0].Kill(t)
	pauseUntilNamed(followers[1], "json", `"text":"a pause of `)
}

// TestConsoleAdvice: like `tune`, the console of a new leader keeps an adaptive timeout.
func TestConsoleAdvice(t *testing.T) {
	t.Parallel()
	members := member.Cluster(t, member.Subject(t), 3)
	changeTimeouts(t, members[0], "auto")
	member.Await(t, func() error {
		response := member.Must(http.Get(awaitLeader(t, members).URL() + "/ui/state"))
		defer response.Body.Close()
		var state struct{ Delays struct{ Advice string } }
		if err := json.NewDecoder(response.Body).Decode(&state); !strings.HasPrefix(state.Delays.Advice, "Keep the adaptive") {
			return fmt.Errorf("%v: %+v", err, state)
		}
		return nil
	})
}

// changeTimeouts runs `kontiki timeouts`. A new cluster raises its feature level first.
func changeTimeouts(t *testing.T, m *member.Member, words string) {
	member.Await(t, func() error {
		return errorOf(output(t, m.Kind.Binary, strings.Fields("timeouts "+words+" --endpoints "+m.Address)...))
	})
}

// awaitLeader returns the member that reports the delays of a majority.
func awaitLeader(t *testing.T, members []*member.Member) (leader *member.Member) {
	member.Await(t, func() error {
		for _, leader = range members {
			if scrape(leader.URL()).values["kontiki_quorum_window_seconds"] > 0 {
				return nil
			}
		}
		return errors.New("no leader reports delays")
	})
	return leader
}

// TestTuneWithDistantMember: the estimate of a failover includes the round trips of the majority without the leader.
func TestTuneWithDistantMember(t *testing.T) {
	t.Parallel()
	const link = "etcd_network_peer_round_trip_time_seconds"
	url := serveDelays(t, "adaptive", 250, 1, 60, 0, link+`_bucket{To="b",le="0.4096"} 1000`, link+`_sum{To="b"} 280`)
	prints(t, "now 250 ms (failover in about 1370 ms", member.Subject(t).Binary, "tune", "--endpoints", url)
}

// TestTuneUnequalFlags: one member with the advised timeout does not hide the long timeout of another.
func TestTuneUnequalFlags(t *testing.T) {
	t.Parallel()
	urls := serveDelays(t, "flags", 250, 1, 60, 0) + "," + serveDelays(t, "flags", 1000, 1, 60, 0)
	out, err := output(t, member.Subject(t).Binary, "tune", "--endpoints", urls)
	if err != nil || !strings.Contains(out, "to replace the present timeout of 250 to 1000 ms") {
		t.Errorf("%v:\n%s", err, out)
	}
}

// TestTuneProveWithLeaseReads: a sweep of local members does not decide about the timeout of lease reads.
func TestTuneProveWithLeaseReads(t *testing.T) {
	t.Parallel()
	url := serveDelays(t, "lease-reads", 1000, 1, 590, 0)
	out, err := output(t, member.Subject(t).Binary, "tune", "--prove", "--load=echo", "--out", t.TempDir(), "--endpoints", url)
	if err != nil || strings.Contains(out, "--present") || !strings.Contains(out, "Keep the 1000 ms that lease reads need") {
		t.Errorf("%v:\n%s", err, out)
	}
}

// TestTuneJSON: standard output is one JSON object, also with --apply and --prove.
func TestTuneJSON(t *testing.T) {
	t.Parallel()
	check := func(url, flags string, wanted ...string) error {
		out, err := exec.CommandContext(t.Context(), member.Subject(t).Binary, strings.Fields("tune -w json --endpoints "+url+" "+flags)...).Output()
		if err == nil && (!json.Valid(out) || slices.ContainsFunc(wanted, func(want string) bool { return !strings.Contains(string(out), want) })) {
			t.Errorf("%s: want %s in:\n%s", flags, wanted, out)
		}
		return err
	}
	url := serveDelays(t, "lease-reads", 1000, 1, 590, 0)
	for _, flags := range []string{"", "--apply", "--prove --load=echo"} {
		member.Must(0, check(url, flags, `"election_ms":1000`, `"election_ms":50`, `"p99_ms":null`, `"sync_ms_longest":1.0`,
			`"keep":true`, `"applied":false`, `"conclusion":"Keep the 1000 ms`))
	}
	members := member.Cluster(t, member.Subject(t), 3)
	changeTimeouts(t, members[0], "set --heartbeat-interval=100 --election-timeout=50000")
	leader := awaitLeader(t, members)
	awaitSeries(t, leader, "kontiki_election_timeout_milliseconds", 50000, 50000)
	member.Must(0, check(leader.Address, "--apply --command-timeout=1m", `"keep":false`, `"applied":true`))
	awaitSeries(t, leader, "kontiki_election_timeout_milliseconds", 50, 40000)
}

// serveDelays returns the URL of a server with the metrics of a leader on a LAN.
// silent is 1 if it has replaced a silent leader.
func serveDelays(t *testing.T, source string, timeout, syncMs, seconds, silent int, more ...string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 1
etcd_network_peer_round_trip_time_seconds_bucket{To="a",le="0.0002"} 1
etcd_network_peer_round_trip_time_seconds_bucket{To="b",le="0.0002"} 1
kontiki_peer_retransmission_milliseconds 20
kontiki_quorum_round_trip_usual_microseconds 200
kontiki_quorum_round_trip_longest_microseconds 900
kontiki_heartbeat_interval_milliseconds 10
kontiki_timeout_source{source=%q} 1
kontiki_election_timeout_milliseconds %d
kontiki_quorum_sync_longest_microseconds %d000
kontiki_quorum_window_seconds %d
kontiki_silent_leader_replaced %d
`, source, timeout, syncMs, seconds, silent)
		fmt.Fprintln(w, strings.Join(more, "\n"))
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// TestAdaptiveTimeouts: the followers use the timeout that the leader has measured.
func TestAdaptiveTimeouts(t *testing.T) {
	t.Parallel()
	for _, m := range member.ClusterOf(t, member.Subject(t), 3, member.Options{Flags: []string{"--adaptive-timeouts", "--election-timeout=4000"}}) {
		awaitSeries(t, m, "kontiki_election_timeout_milliseconds", 250, 3999)
	}
}
