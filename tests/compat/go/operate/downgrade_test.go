package operate

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"kontiki/tests/member"
)

// TestDowngrade: every step, through each member in turn, is answered as etcd answers it, and neither a restart nor
// --force-new-cluster forgets anything.
func TestDowngrade(t *testing.T) {
	t.Parallel()
	transcript := func(members []*member.Member) (lines []string) {
		step := func(action pb.DowngradeRequest_DowngradeAction, version string) {
			client, ctx := connect(t, members[len(lines)%len(members)])
			response, err := pb.NewMaintenanceClient(client.ActiveConnection()).Downgrade(ctx, &pb.DowngradeRequest{Action: action, Version: version})
			lines = append(lines, fmt.Sprintln(action, version, "->", response.GetVersion(), response.GetHeader().GetRevision(), err))
		}
		shows := func(version string) {
			awaitSeries(t, members[0], `etcd_cluster_version{cluster_version="`+version+`"}`, 1, 1)
			client, ctx := connect(t, members[0])
			info := member.Must(client.Status(ctx, members[0].Address)).DowngradeInfo
			lines = append(lines, fmt.Sprintln(info.Enabled, info.TargetVersion))
		}
		shows("3.7")
		for _, version := range []string{"", "3", "v3.6", "3.6.x", "3.5", "3.7", "2.6", "3.6", "3.6.9", "3.6.0-rc.1"} {
			step(pb.DowngradeRequest_VALIDATE, version)
		}
		step(7, "3.6")
		step(pb.DowngradeRequest_CANCEL, "")
		step(pb.DowngradeRequest_ENABLE, "3.6")
		shows("3.6")
		members[0].Kill(t)
		members[0].Restart(t)
		shows("3.6")
		step(pb.DowngradeRequest_ENABLE, "3.6")
		step(pb.DowngradeRequest_VALIDATE, "3.5")
		step(pb.DowngradeRequest_CANCEL, "")
		shows("3.7")
		step(pb.DowngradeRequest_ENABLE, "3.6")
		shows("3.6")
		for _, m := range members {
			m.Stop(t)
		}
		forced := member.Options{Flags: []string{"--force-new-cluster", "--data-dir", members[0].DataDir}}
		members = []*member.Member{member.Start(t, members[0].Kind, forced)}
		shows("3.6")
		if members[0].Kind.Name == "kontiki" {
			awaitSeries(t, members[0], "kontiki_feature_level", 13, many)
		}
		step(pb.DowngradeRequest_CANCEL, "")
		shows("3.7")
		return lines
	}
	members := member.Cluster(t, member.Subject(t), 3)
	for _, m := range members {
		awaitSeries(t, m, "kontiki_feature_level", 13, many)
	}
	if ours, theirs := transcript(members), transcript(member.Cluster(t, member.Newest(t), 1)); !slices.Equal(ours, theirs) {
		t.Errorf("kontiki:\n%s\netcd:\n%s", strings.Join(ours, ""), strings.Join(theirs, ""))
	}
}
