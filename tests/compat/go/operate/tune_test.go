package operate

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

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
	advice := regexp.MustCompile(`--heartbeat-interval=\d+ --election-timeout=\d+`)
	member.Await(t, func() error {
		out, err := output(t, kind.Binary, "tune", "--endpoints", strings.Join(endpoints, ","))
		flags = strings.Fields(advice.FindString(out))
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

// TestAdaptiveTimeouts: the followers use the timeout that the leader has measured.
func TestAdaptiveTimeouts(t *testing.T) {
	t.Parallel()
	for _, m := range member.ClusterOf(t, member.Subject(t), 3, member.Options{Flags: []string{"--adaptive-timeouts", "--election-timeout=4000"}}) {
		awaitSeries(t, m, "kontiki_election_timeout_milliseconds", 250, 3999)
	}
}
