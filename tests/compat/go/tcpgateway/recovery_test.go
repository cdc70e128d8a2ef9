//go:build root

package tcpgateway

import (
	"os"
	"testing"

	"kontiki/tests/member"
)

func addresses(members []*member.Member) (all []string) {
	for _, m := range members {
		all = append(all, m.Address)
	}
	return all
}

// Goal: a gateway that starts after a recovery stays with the survivor when the lost majority returns.
func TestLostHostsReturn(t *testing.T) {
	t.Parallel()
	members := member.Cluster(t, member.Subject(t), 3)
	for _, m := range members {
		m.Kill(t)
	}
	members[0].AddFlags("--force-new-cluster")
	members[0].Restart(t)
	g := member.StartGateway(t, member.Subject(t), addresses(members))
	member.Must(connect(t, nil, g.Address).Put(patient(t), "key", ""))
	members[1].Relaunch(t)
	members[2].Restart(t)
	g.AwaitSum(0, "member_state", "unreachable")
	checkKey(t, g)
	g.AwaitLog(t, "several clusters serve", func() {})
	g.AwaitSum(2, "member_state", "other-cluster")
	checkKey(t, g)
}

// Goal: when two members form a new cluster, the third has no leader. It neither keeps a running gateway, nor ties at a start.
func TestOldMemberRunsOn(t *testing.T) {
	t.Parallel()
	members := member.Cluster(t, member.Subject(t), 3)
	running := member.StartGateway(t, member.Subject(t), addresses(members))
	running.AwaitSum(3, "member_state", "serving")
	for _, m := range members[:2] {
		m.Kill(t)
		member.Must(0, os.RemoveAll(m.DataDir))
		m.AddFlags("--initial-cluster-token=new", "--initial-cluster=m0="+members[0].PeerURL+",m1="+members[1].PeerURL)
	}
	running.AwaitSum(1, "member_state", members[2].Address, "no-leader")
	members[0].Relaunch(t)
	members[1].Restart(t)
	member.Await(t, func() error {
		_, err := connect(t, nil, members[1].Address).Put(patient(t), "key", "")
		return err
	})
	for _, g := range []*member.Gateway{running, member.StartGateway(t, member.Subject(t), addresses(members[1:]))} {
		g.AwaitSum(1, "member_state", members[2].Address, "other-cluster")
		checkKey(t, g)
	}
}

func checkKey(t *testing.T, g *member.Gateway) {
	t.Helper()
	if member.Must(connect(t, nil, g.Address).Get(patient(t), "key")).Count != 1 {
		t.Fatal("the key is missing: the gateway uses the old cluster")
	}
}
