// Package operate tests metrics, the JSON gateway and the listeners for them, on real members.
package operate

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

func connect(t *testing.T, m *member.Member) (*clientv3.Client, context.Context) {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Logger: zap.NewNop()}))
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(func() {
		cancel()
		_ = client.Close()
	})
	return client, ctx
}

// page is the response of /metrics.
type page struct {
	// values are by the name of a series with its labels, and types by the name alone.
	values map[string]float64
	types  map[string]string
}

func scrape(url string) page {
	response := member.Must(http.Get(url + "/metrics"))
	defer response.Body.Close()
	found := page{map[string]float64{}, map[string]string{}}
	for line := range strings.Lines(string(member.Must(io.ReadAll(response.Body)))) {
		if words := strings.Fields(line); words[0] != "#" {
			found.values[strings.Join(words[:len(words)-1], " ")] = member.Must(strconv.ParseFloat(words[len(words)-1], 64))
		} else if words[1] == "TYPE" {
			found.types[words[2]] = words[3]
		}
	}
	return found
}

// awaitSeries waits until a series exists with a value in a range.
func awaitSeries(t *testing.T, m *member.Member, series string, least, most float64) {
	t.Helper()
	member.Await(t, func() error {
		if value, exists := scrape(m.URL()).values[series]; !exists || value < least || value > most {
			return fmt.Errorf("%s: %s is %v (exists: %v), want %v to %v", m.Kind.Name, series, value, exists, least, most)
		}
		return nil
	})
}

const many = 1e15

// ofEtcdOnly matches the metrics of parts that kontiki does not have. docs/reference/compatibility.md lists them.
var ofEtcdOnly = regexp.MustCompile(`^go_|^promhttp_|_go_version|_grpc_proxy_|_debugging_store_|_debugging_disk_backend_commit_|_pause_duration_|_marshalling_|_watch_send_loop_|_feature_enabled|^process_network_|^process_virtual_memory_max`)

// TestKnownLoad: after the same requests, kontiki and etcd show the same values, under the same names, labels and types.
func TestKnownLoad(t *testing.T) {
	t.Parallel()
	members := member.Group(t, member.Options{Flags: []string{"--metrics=extensive", "--quota-backend-bytes=16777216"}}, member.Newest(t), member.Subject(t))
	const put = `grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}`
	for _, m := range members {
		client, ctx := connect(t, m)
		<-client.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		for i := range 10 {
			member.Must(client.Put(ctx, fmt.Sprint("k", i), "value"))
		}
		if _, err := client.Put(ctx, "", ""); err == nil {
			t.Fatal("a put without a key")
		}
		member.Must(client.Compact(ctx, 5))
		member.Must(client.Delete(ctx, "k0", clientv3.WithRange("k3")))
		lease := member.Must(client.Grant(ctx, 100)).ID
		member.Must(client.KeepAliveOnce(ctx, lease))
		member.Must(client.Revoke(ctx, lease))
		member.Must(client.Grant(ctx, 1))
		member.Must(client.RoleAdd(ctx, "r"))
		member.Must(client.Get(ctx, "k"))
		member.Must(client.HashKV(ctx, m.Address, 0))
		_ = member.Must(http.Get(m.URL() + "/livez")).Body.Close()
		member.Must(pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 7, Alarm: pb.AlarmType_NOSPACE}))
		for series, want := range map[string]float64{
			`grpc_server_started_total{` + put:                                                       11,
			`grpc_server_handled_total{grpc_code="OK",` + put:                                        10,
			`grpc_server_handled_total{grpc_code="InvalidArgument",` + put:                           1,
			`grpc_server_handling_seconds_count{` + put:                                              11,
			`etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="7"}`:                       1,
			`etcd_server_id{server_id="8e9e05c52164694d"}`:                                           1,
			`etcd_cluster_version{cluster_version="3.7"}`:                                            1,
			`grpc_server_msg_received_total{` + put:                                                  11,
			`grpc_server_msg_sent_total{` + put:                                                      11,
			`etcd_server_apply_duration_seconds_count{op="Put",success="true",version="v3"}`:         10,
			`etcd_server_request_duration_seconds_count{success="true",type="Put"}`:                  10,
			`etcd_server_client_requests_total{client_api_version="3.7",type="stream"}`:              2,
			`etcd_server_healthchecks_total{name="serializable_read",status="success",type="livez"}`: 1,
			"etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count":                    1,
			"etcd_mvcc_hash_rev_duration_seconds_count":                                              1,
			"etcd_debugging_lease_ttl_total_count":                                                   2,
			"etcd_server_has_leader":                                                                 1,
			"etcd_server_is_leader":                                                                  1,
			"etcd_server_leader_changes_seen_total":                                                  1,
			"etcd_server_proposals_pending":                                                          0,
			"etcd_server_quota_backend_bytes":                                                        16 << 20,
			"etcd_mvcc_put_total":                                                                    10,
			"etcd_debugging_mvcc_total_put_size_in_bytes":                                            70,
			"etcd_mvcc_delete_total":                                                                 1,
			"etcd_debugging_mvcc_keys_total":                                                         7,
			"etcd_debugging_mvcc_current_revision":                                                   12,
			"etcd_debugging_mvcc_compact_revision":                                                   5,
			"etcd_debugging_mvcc_events_total":                                                       13,
			"etcd_debugging_mvcc_watcher_total":                                                      1,
			"etcd_debugging_mvcc_watch_stream_total":                                                 1,
			"etcd_debugging_lease_granted_total":                                                     2,
			"etcd_debugging_lease_renewed_total":                                                     1,
			"etcd_debugging_lease_revoked_total":                                                     2,
			"etcd_debugging_server_lease_expired_total":                                              1,
			"etcd_debugging_auth_revision":                                                           2,
		} {
			awaitSeries(t, m, series, want, want)
		}
		for _, series := range []string{"etcd_disk_wal_fsync_duration_seconds_count", "etcd_network_client_grpc_sent_bytes_total", "process_resident_memory_bytes", "process_open_fds"} {
			awaitSeries(t, m, series, 10, many)
		}
	}
	awaitSeries(t, members[1], `etcd_disk_backend_commit_duration_seconds_bucket{le="+Inf"}`, 10, many)
	awaitSeries(t, members[1], `kontiki_errors_total{error="etcdserver: key is not provided"}`, 1, 1)
	awaitSeries(t, members[1], `kontiki_call_stage_seconds_count{stage="executing"}`, 18, 18)
	theirs, ours := scrape(members[0].URL()), scrape(members[1].URL())
	for name := range theirs.types {
		if ours.types[name] == "" && !ofEtcdOnly.MatchString(name) {
			t.Errorf("%s is missing", name)
		}
	}
	for name, kind := range ours.types {
		if !strings.HasPrefix(name, "kontiki_") && theirs.types[name] != kind {
			t.Errorf("%s is a %s, and in etcd %q", name, kind, theirs.types[name])
		}
	}
}

// TestPeers: a leader shows its followers, the loss of one, and every metric that the dashboard and the alerts use.
func TestPeers(t *testing.T) {
	t.Parallel()
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{Flags: []string{"--election-timeout=3000"}})
	at := slices.IndexFunc(members, func(m *member.Member) bool { return scrape(m.URL()).values["etcd_server_is_leader"] == 1 })
	leader, follower := members[at], members[(at+1)%3]
	client, ctx := connect(t, leader)
	status := member.Must(client.Status(ctx, follower.Address))
	to, pair := fmt.Sprintf(`{To="%x"}`, status.Header.MemberId), fmt.Sprintf(`{Local="%x",Remote="%x"}`, status.Leader, status.Header.MemberId)
	member.Must(client.Put(ctx, "k", strings.Repeat("v", 1e6)))
	awaitSeries(t, leader, "etcd_network_peer_sent_bytes_total"+to, 1e6, many)
	awaitSeries(t, follower, fmt.Sprintf(`etcd_network_peer_received_bytes_total{From="%x"}`, status.Leader), 1e6, many)
	awaitSeries(t, leader, "etcd_network_peer_round_trip_time_seconds_count"+to, 1, many)
	awaitSeries(t, leader, "etcd_network_active_peers"+pair, 1, 1)
	// Only a quota that is counted has a series.
	awaitSeries(t, leader, "kontiki_feature_level", 14, many)
	member.Must(exec.Command(leader.Kind.Binary, "quota", "set", "k", "--keys=2", "--endpoints", leader.Address).Output())
	awaitSeries(t, leader, `kontiki_prefix_quota_used_ratio{limit="keys",quota="1"}`, 0.5, 0.5)
	follower.Kill(t)
	member.Must(client.Put(ctx, "k", ""))
	awaitSeries(t, leader, "etcd_network_active_peers"+pair, 0, 0)
	awaitSeries(t, leader, "etcd_network_peer_sent_failures_total"+to, 1, many)
	awaitSeries(t, leader, "kontiki_follower_lag_entries"+to, 1, many)

	types, backup := scrape(leader.URL()).types, member.FreeAddress(t)
	inBackground(t, leader.Kind.Binary, "backup", "--follow", t.TempDir(), "--endpoints", leader.Address, "--listen-metrics", backup).await(t, "starting timeline")
	maps.Copy(types, scrape("http://"+backup).types)
	gateway := member.FreeAddress(t)
	inBackground(t, leader.Kind.Binary, "gateway", "start", "--endpoints", leader.Address, "--listen-addr", member.FreeAddress(t),
		"--metrics-addr", gateway).await(t, "ready to proxy")
	maps.Copy(types, scrape("http://"+gateway).types)
	// A script of `kontiki deploy` writes this metric. TestStatusOfBackups in the package hosts reads it.
	types["kontiki_snapshot_due_timestamp_seconds"] = "gauge"
	names := regexp.MustCompile(`\b(etcd|kontiki|grpc_server|process)_\w+`)
	for _, file := range []string{"grafana.json", "alerts.yml"} {
		for _, name := range names.FindAllString(string(member.Must(os.ReadFile("../../../../tools/deploy/"+file))), -1) {
			// Alarms have a series only while they are raised.
			if types[strings.TrimSuffix(name, "_bucket")] == "" && name != "etcd_debugging_server_alarms" {
				t.Errorf("%s uses %s, which does not exist", file, name)
			}
		}
	}
}
