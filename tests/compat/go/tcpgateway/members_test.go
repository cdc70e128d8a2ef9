//go:build root

package tcpgateway

import (
	"fmt"
	"os"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

func enableAuth(t *testing.T, client *clientv3.Client) {
	member.Must(client.UserAdd(patient(t), "root", "password"))
	member.Must(client.RoleAdd(patient(t), "root"))
	member.Must(client.UserGrantRole(patient(t), "root", "root"))
	member.Must(client.AuthEnable(patient(t)))
}

// Goal: no client reaches a learner or another cluster, also if the gateway has no user. Promotions and removals are followed.
func TestChoiceOfMembers(t *testing.T) {
	withBoth(t, func(t *testing.T, kind member.Kind) {
		options := member.Options{AdvertiseOwnURL: true, Flags: []string{"--strict-reconfig-check=false"}}
		voter, stranger := member.ClusterOf(t, kind, 1, options)[0], member.Start(t, kind, options)
		admin, peerURL := connect(t, nil, voter.Address), "http://"+member.FreeAddress(t)
		added := member.Must(admin.MemberAddAsLearner(patient(t), []string{peerURL}))
		options.MayFail = true
		learner := voter.Join(t, peerURL, options)
		all := []string{stranger.Address, learner.Address, voter.Address}
		check := func() *member.Gateway {
			g := member.StartGateway(t, member.Subject(t), all, fmt.Sprintf("--cluster-id=%x", added.Header.ClusterId))
			for i, state := range []string{"other-cluster", "learner", "serving"} {
				g.AwaitSum(1, "member_state", all[i], state)
			}
			for range all {
				connect(t, nil, g.Address).ActiveConnection().Connect()
			}
			g.AwaitSum(len(all), "connections", voter.Address)
			return g
		}
		check().Stop(t)
		enableAuth(t, admin)
		anonymous := check()
		anonymous.AwaitLog(t, "cannot follow changes of membership", func() {})
		root := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{anonymous.Address}, Username: "root", Password: "password"}))
		defer root.Close()
		member.Must(root.AuthDisable(patient(t)))

		following := member.StartGateway(t, member.Subject(t), all[2:])
		member.Await(t, func() error {
			_, err := admin.MemberPromote(patient(t), added.Member.ID)
			return err
		})
		anonymous.AwaitSum(2, "member_state", "serving")
		voting := member.StartGateway(t, member.Subject(t), all)
		for _, g := range []*member.Gateway{anonymous, voting, following} {
			g.AwaitSum(1, "member_state", learner.Address, "serving")
		}
		voting.AwaitSum(1, "member_state", stranger.Address, "other-cluster")
		voting.Stop(t)

		thaw := freeze(t, learner)
		anonymous.AwaitSum(1, "member_state", voter.Address, "no-leader")
		thaw()
		await(t, "the removal", func() bool {
			_, err := admin.MemberRemove(patient(t), added.Member.ID)
			return err == nil || strings.Contains(err.Error(), "not found")
		})
		following.AwaitSum(0, "member_state", learner.Address)
	})
}

// Goal: a member's shutdown does not wait for the connections of the probes.
func TestProbesLetMemberStop(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{AdvertiseOwnURL: true})
	member.StartGateway(t, m.Kind, []string{m.Address})
	await(t, "the spare connection", func() bool { return metric(m, "grpc_server_handled_total", "MemberList", "OK") > 0 })
	m.Stop(t)
	if strings.Contains(m.Log(), "the shutdown timed out") {
		t.Errorf("the member has logged:\n%s", m.Log())
	}
}

// Goal: probes without a certificate or a user leave no trail of rejections, and a client's own certificate still names its user.
func TestQuietProbes(t *testing.T) {
	withBoth(t, func(t *testing.T, kind member.Kind) {
		ca := member.NewAuthority(t)
		m := member.Start(t, kind, member.Options{AdvertiseOwnURL: true, Secure: true, Flags: ca.Flags("", ca.Issue("member", "127.0.0.1"))})
		enableAuth(t, connect(t, nil, m.Address))
		start := func(endpoint string, flags ...string) *member.Gateway {
			g := member.StartGateway(t, member.Subject(t), []string{endpoint}, append(flags, "--min-patience=200ms")...)
			g.AwaitSum(1, "serving")
			return g
		}
		before := len(m.Log())
		anonymous, known := start("https://"+m.SecureAddress), start(m.SecureAddress, credentials(ca)...)
		start(m.Address)
		await(t, "many probes", func() bool { return metric(m, "grpc_server_handled_total", "Status", "OK") > 60 })
		// On a busy machine, a handshake may time out.
		if log := m.Log()[before:]; strings.Count(log, "rejected") > 2 || strings.Count(log, "\n") > 20 {
			t.Errorf("the member has logged:\n%s", log)
		}
		page := metrics(m)
		count := func(code ...string) float64 { return member.SumSamples(page, "grpc_server_handled_total", code...) }
		if failed := count() - count("OK") - count("Canceled"); failed > 10 {
			t.Errorf("%v calls have failed", failed)
		}
		for _, name := range []string{"kontiki_connections_refused_total", "kontiki_connections_expelled_total"} {
			if kind.Name == "kontiki" && (!strings.Contains(page, name) || member.SumSamples(page, name) > 2) {
				t.Errorf("%s is missing, or counts the probes", name)
			}
		}
		if !strings.Contains(anonymous.Log(), "only silence") || strings.Contains(known.Log(), "certificate") || strings.Contains(known.Log(), "cannot follow") {
			t.Error("only the gateway without credentials must warn of them")
		}
		for user, isAllowed := range map[string]bool{"root": true, "ann": false} {
			if _, err := connect(t, ca.Client(ca.Issue(user, "")), known.Address).Put(patient(t), "key", ""); (err == nil) != isAllowed {
				t.Errorf("put of %s: %v", user, err)
			}
		}
	})
}

// Goal: the gateway warns of a certificate that lacks its address. Its own rejected certificate costs clients nothing, and is read
// again, also from a path that is not UTF-8.
func TestCertificates(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	m := member.Start(t, member.Subject(t), member.Options{AdvertiseOwnURL: true, Secure: true, Flags: ca.Flags("", ca.Issue("member", "localhost"))})
	byName := func(address string) string { return strings.Replace(address, "127.0.0.1", "localhost", 1) }
	path := t.TempDir() + "/\xff.pem"
	install := func(own *member.Certificate) {
		member.Must(0, os.WriteFile(path, append(member.Must(os.ReadFile(own.CertFile)), member.Must(os.ReadFile(own.KeyFile))...), 0o600))
	}
	install(member.NewAuthority(t).Issue("gateway", ""))
	g := member.StartGateway(t, member.Subject(t), []string{byName(m.SecureAddress)}, "--cacert", ca.CertFile, "--cert", path, "--key="+path, "--retry-delay=1s")
	g.AwaitLog(t, "add 127.0.0.1 to its subjectAltName", func() {})
	g.AwaitLog(t, "only silence", func() {})
	member.Must(connect(t, ca.Client(ca.Issue("ann", "")), byName(g.Address)).Put(patient(t), "key", ""))
	install(ca.Issue("gateway", ""))
	g.AwaitLog(t, "using the members of cluster", func() {})
	g.AwaitSum(0, "resets_total")
}
