//go:build root

package start

import (
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

const (
	// silent is a code for which a zone sends no response.
	silent dnsmessage.RCode = 15
	// impatient begins a resolv.conf under which silence costs a second.
	impatient = "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n"
)

var failures = map[string]dnsmessage.RCode{"refused": dnsmessage.RCodeRefused, "failed": dnsmessage.RCodeServerFailure, "silent": silent}

// zone is a name server for site.test, in which the host db has the loopback address.
type zone struct {
	// services has the loopback addresses of each SRV name.
	services map[string][]string
	// outside is the code for names in other domains.
	outside dnsmessage.RCode
	// edit may change a response before it is sent.
	edit func(r *response)
}

type response struct {
	dnsmessage.Message
	name           string
	isTCP, hasEDNS bool
	// followsStray sends a response with another id first.
	followsStray bool
	// followsOther sends a response with the same id first, which says that another name does not exist.
	followsOther bool
}

func (z zone) respond(query []byte, isTCP bool) (packets [][]byte) {
	r := response{isTCP: isTCP}
	member.Must(0, r.Unpack(query))
	question := r.Questions[0]
	r.name, r.hasEDNS = question.Name.String(), len(r.Additionals) > 0
	r.Response, r.RecursionAvailable, r.Additionals = true, true, nil
	add := func(body dnsmessage.ResourceBody) {
		header := dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class}
		r.Answers = append(r.Answers, dnsmessage.Resource{Header: header, Body: body})
	}
	for _, address := range z.services[r.name] {
		add(&dnsmessage.SRVResource{Target: dnsmessage.MustNewName("db.site.test."), Port: netip.MustParseAddrPort(address).Port()})
	}
	switch {
	case r.name == "db.site.test." && question.Type == dnsmessage.TypeA:
		add(&dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}})
	case r.name == "db.site.test." || len(r.Answers) > 0:
	case strings.HasSuffix(r.name, ".site.test."):
		r.RCode = dnsmessage.RCodeNameError
	default:
		r.RCode = z.outside
	}
	if z.edit != nil {
		z.edit(&r)
	}
	if r.followsStray {
		packets = append(packets, member.Must(new(dnsmessage.Message{Header: dnsmessage.Header{ID: r.ID + 1, Response: true}}).Pack()))
	}
	if r.followsOther {
		other := dnsmessage.Message{Header: r.Header, Questions: []dnsmessage.Question{question}}
		other.RCode, other.Questions[0].Name = dnsmessage.RCodeNameError, dnsmessage.MustNewName("other.test.")
		packets = append(packets, member.Must(other.Pack()))
	}
	if r.RCode != silent {
		packets = append(packets, member.Must(r.Pack()))
	}
	return packets
}

// serve responds at a host, over UDP and TCP, until the test ends.
func (z zone) serve(t *testing.T, host string) {
	address := net.JoinHostPort(host, "53")
	packets, streams := member.Must(net.ListenPacket("udp", address)), member.Must(net.Listen("tcp", address))
	t.Cleanup(func() { _, _ = packets.Close(), streams.Close() })
	go func() {
		query := make([]byte, 1500)
		for size, from, err := packets.ReadFrom(query); err == nil; size, from, err = packets.ReadFrom(query) {
			for _, packet := range z.respond(query[:size], false) {
				_, _ = packets.WriteTo(packet, from)
			}
		}
	}()
	go func() {
		for stream, err := streams.Accept(); err == nil; stream, err = streams.Accept() {
			go func() {
				defer stream.Close()
				for size := uint16(0); binary.Read(stream, binary.BigEndian, &size) == nil; {
					for _, packet := range z.respond(member.Must(io.ReadAll(io.LimitReader(stream, int64(size)))), true) {
						_, _ = stream.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(packet))), packet...))
					}
				}
			}()
		}
	}()
}

// use makes the zone the only source of names.
func (z zone) use(t *testing.T, resolvConf string) {
	z.serve(t, "127.0.0.1")
	replace(t, "/etc/nsswitch.conf", "hosts: dns\n")
	replace(t, "/etc/resolv.conf", resolvConf)
}

// clients returns the command lines of etcdctl and kontiki ctl for a get.
func clients(t *testing.T, flags ...string) [2][]string {
	words := append([]string{"get", "key", "--dial-timeout=30s", "--command-timeout=30s"}, flags...)
	return [2][]string{append([]string{member.Etcdctls(t)[0]}, words...), append([]string{member.Subject(t).Binary, "ctl"}, words...)}
}

func run(t *testing.T, line []string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return exec.CommandContext(ctx, line[0], line[1:]...)
}

func checkFails(t *testing.T, want string, line []string) {
	t.Helper()
	if out, err := run(t, line).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		t.Errorf("%v: %v, and no %q in\n%s", line, err, want, out)
	}
}

// peersAt returns the options of a cluster whose members know each other by a host name.
func peersAt(host string) member.Options {
	return member.Options{Relay: func(url string) string { return strings.Replace(url, "127.0.0.1", host, 1) }}
}

// Goal: a search domain that fails does not hide a host in the next one, from members or from commands.
func TestHostInLaterDomain(t *testing.T) {
	for name, failure := range failures {
		t.Run(name, func(t *testing.T) {
			zone{outside: failure}.use(t, impatient+"search office.test site.test\n")
			withBoth(t, func(t *testing.T, kind member.Kind) {
				m := member.ClusterOf(t, kind, 2, peersAt("db"))[0]
				for _, line := range clients(t, "--endpoints", strings.Replace(m.Address, "127.0.0.1", "db", 1)) {
					succeed(t, run(t, line))
				}
			})
		})
	}
}

// Goal: the host of a bucket is looked up like that of a member.
func TestBucketInLaterDomain(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	zone{outside: dnsmessage.RCodeRefused}.use(t, impatient+"search office.test site.test\n")
	bucket := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
	}))
	defer bucket.Close()
	checkFails(t, "AccessDenied", []string{"env", "AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b", m.Kind.Binary, "backup", "--follow",
		"s3://bucket/a", "--s3-endpoint", strings.Replace(bucket.URL, "127.0.0.1", "db", 1), "--endpoints", m.Address})
}

// Goal: failures in other domains than that of the SRV records stop no member and no command.
func TestFailuresBesideSRVDomain(t *testing.T) {
	for name, failure := range failures {
		t.Run(name, func(t *testing.T) {
			withBoth(t, func(t *testing.T, kind member.Kind) {
				options := peersAt("db.site.test")
				options.Flags = []string{"--initial-cluster="}
				options.Discover = func(urls []string) []string {
					var peers []string
					for _, url := range urls {
						peers = append(peers, strings.TrimPrefix(url, "http://"))
					}
					zone{services: map[string][]string{"_etcd-server._tcp.site.test.": peers}, outside: failure}.
						use(t, impatient+"search office.test\n")
					return []string{"--discovery-srv=site.test"}
				}
				member.ClusterOf(t, kind, 2, options)
			})
			m := member.Cluster(t, member.Subject(t), 1)[0]
			zone{services: map[string][]string{"_etcd-client._tcp.a.site.test.": {m.Address}}, outside: failure}.
				use(t, impatient+"search office.test site.test other.test\n")
			for _, line := range clients(t, "--discovery-srv=a") {
				succeed(t, run(t, line))
			}
		})
	}
}

// Goal: a failed query in the domain of the records stops a member, whose list might be partial. A command succeeds.
func TestFailureInSRVDomain(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	for _, name := range []string{"failed", "silent"} {
		t.Run(name, func(t *testing.T) {
			peer := member.FreeAddress(t)
			services := map[string][]string{"_etcd-server._tcp.site.test.": {peer}, "_etcd-client._tcp.site.test.": {m.Address}}
			zone{services: services, outside: dnsmessage.RCodeNameError, edit: func(r *response) {
				if strings.HasSuffix(r.name, "-ssl._tcp.site.test.") {
					r.RCode = failures[name]
				}
			}}.use(t, impatient+"search office.test\n")
			checkFails(t, "cannot look up the SRV records _etcd-server-ssl._tcp.site.test", []string{m.Kind.Binary,
				"--data-dir", t.TempDir(), "--discovery-srv=site.test", "--listen-peer-urls=http://" + peer,
				"--initial-advertise-peer-urls=http://" + peer})
			for _, line := range clients(t, "--discovery-srv=site.test") {
				succeed(t, run(t, line))
			}
		})
	}
}

// Goal: with each resolv.conf and name server, kontiki ctl finds the SRV records that etcdctl finds.
func TestSettingsOfSRVLookup(t *testing.T) {
	const service, local = "_etcd-client._tcp.a.site.test.", "nameserver 127.0.0.1\n"
	m := member.Cluster(t, member.Subject(t), 1)[0]
	services := map[string][]string{service: {m.Address}, "_etcd-client._tcp.a.": {"127.0.0.1:1"}}
	var queryCount atomic.Int32
	for name, c := range map[string]struct {
		resolvConf, domain string
		// prepare is a shell command that runs in the client's own mount and UTS namespaces.
		prepare string
		// edit changes the responses for the service.
		edit func(r *response)
		// failsEtcd is set where only Kontiki finds the records.
		failsEtcd bool
	}{
		"ndots":          {resolvConf: local + "search site.test\noptions ndots:3\n", domain: "a"},
		"domain of host": {resolvConf: local + "options ndots:3\n", domain: "a", prepare: "hostname h.site.test"},
		"no file":        {prepare: "mount -t tmpfs none /etc"},
		"other question": {resolvConf: local, edit: func(r *response) { r.followsOther = true }},
		"stray response": {resolvConf: local, edit: func(r *response) { r.followsStray = true }},
		"timeout":        {resolvConf: local + "options attempts:1\n", edit: func(*response) { time.Sleep(3200 * time.Millisecond) }},
		"referral first": {resolvConf: "nameserver 127.0.0.2\n" + local},
		"attempts": {resolvConf: local + "options attempts:3\n", edit: func(r *response) {
			r.failIf(queryCount.Add(1)%3 > 0, dnsmessage.RCodeServerFailure)
		}},
		"use-vc": {resolvConf: local + "options use-vc\n", edit: func(r *response) { r.failIf(!r.isTCP, dnsmessage.RCodeRefused) }},
		"large response without TCP": {resolvConf: local, edit: func(r *response) {
			r.Truncated = !r.hasEDNS && !r.isTCP
			r.failIf(r.isTCP, dnsmessage.RCodeRefused)
		}},
		"no EDNS": {resolvConf: local, failsEtcd: true, edit: func(r *response) { r.failIf(r.hasEDNS, dnsmessage.RCodeFormatError) }},
	} {
		t.Run(name, func(t *testing.T) {
			z := zone{services: services, outside: dnsmessage.RCodeNameError, edit: func(r *response) {
				if r.name == service && c.edit != nil {
					c.edit(r)
				}
			}}
			z.use(t, c.resolvConf)
			zone{edit: func(r *response) { r.RCode, r.RecursionAvailable, r.Answers = 0, false, nil }}.serve(t, "127.0.0.2")
			launcher := []string{"unshare", "--mount", "--uts", "sh", "-ec", c.prepare + "\nexec \"$@\"", "sh"}
			for number, line := range clients(t, "--discovery-srv="+cmp.Or(c.domain, "a.site.test")) {
				if number > 0 || !c.failsEtcd {
					succeed(t, run(t, slices.Concat(launcher, line)))
				}
			}
		})
	}
}

func (r *response) failIf(condition bool, code dnsmessage.RCode) {
	if condition {
		r.RCode, r.Answers = code, nil
	}
}

// Goal: a host is found with each resolv.conf and name server that works for etcd.
func TestSettingsOfHostLookup(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	const second = "options timeout:1 attempts:1\nnameserver 127.0.0.2\n"
	for name, resolvConf := range map[string]string{
		"indent":                 " nameserver 127.0.0.2\n",
		"carriage return":        "nameserver 127.0.0.2\r\n",
		"no attempts":            "nameserver 127.0.0.2\noptions attempts:0\n",
		"tcp":                    "nameserver 127.0.0.3\noptions tcp\n",
		"no server":              "",
		"stopped first":          "nameserver 127.0.0.9\nnameserver 127.0.0.2\noptions timeout:60\n",
		"refusal first":          "nameserver 127.0.0.1\n" + second,
		"referral first":         "nameserver 127.0.0.6\n" + second,
		"format error first":     "nameserver 127.0.0.4\n" + second,
		"silence over TCP first": "nameserver 127.0.0.5\n" + second,
	} {
		t.Run(name, func(t *testing.T) {
			zone{edit: func(r *response) { r.failIf(true, dnsmessage.RCodeRefused) }}.use(t, resolvConf)
			zone{}.serve(t, "::1")
			zone{}.serve(t, "127.0.0.2")
			zone{edit: func(r *response) { r.failIf(!r.isTCP, dnsmessage.RCodeRefused) }}.serve(t, "127.0.0.3")
			zone{edit: func(r *response) { r.failIf(true, dnsmessage.RCodeFormatError) }}.serve(t, "127.0.0.4")
			zone{edit: func(r *response) { r.RecursionAvailable, r.Answers = false, nil }}.serve(t, "127.0.0.6")
			zone{edit: func(r *response) { r.Truncated = true; r.failIf(r.isTCP, silent) }}.serve(t, "127.0.0.5")
			for _, line := range clients(t, "--endpoints", strings.Replace(m.Address, "127.0.0.1", "db.site.test", 1)) {
				succeed(t, run(t, line))
			}
		})
	}
}

// Goal: a put reaches the cluster that DNS names, and never another one on the same port of 127.0.0.1.
func TestNamedClusterGetsPut(t *testing.T) {
	local, named := member.Cluster(t, member.Subject(t), 1)[0], member.Cluster(t, member.Subject(t), 1)[0]
	address := strings.Replace(local.Address, "127.0.0.1", "127.0.0.3", 1)
	forward(t, address, named.Address)
	const server = "nameserver 127.0.0.1\n"
	for name, c := range map[string]struct {
		resolvConf, host string
		// owner is the name of the address record, if that is not the host.
		owner string
	}{
		"search localhost": {resolvConf: server + "search localhost\noptions ndots:5\n", host: "db.corp.test"},
		"below localhost":  {resolvConf: server, host: "db.localhost"},
		"below invalid":    {resolvConf: server, host: "db.invalid"},
		"any IPv4 server":  {resolvConf: "nameserver 0.0.0.0\n", host: "db.corp.test"},
		"rewrite":          {resolvConf: server, host: "db.corp.test", owner: "db.cluster.local."},
	} {
		t.Run(name, func(t *testing.T) {
			zone{outside: dnsmessage.RCodeNameError, edit: func(r *response) {
				if r.name == c.host+"." {
					r.answer(cmp.Or(c.owner, r.name), dnsmessage.TypeA, &dnsmessage.AResource{A: [4]byte{127, 0, 0, 3}})
				}
			}}.use(t, c.resolvConf)
			for _, line := range clients(t, "--endpoints", strings.Replace(address, "127.0.0.3", c.host, 1)) {
				key, get := name+line[0], slices.Index(line, "get")
				succeed(t, run(t, slices.Replace(line, get, get+2, "put", key, "value")))
				for m, want := range map[*member.Member]int64{named: 1, local: 0} {
					if count := member.Must(connect(t, m).Get(t.Context(), key)).Count; count != want {
						t.Errorf("%s: %s has %d keys, want %d", line[0], m.Address, count, want)
					}
				}
			}
		})
	}
}

// answer makes the response a success, with the record if the query is for its type.
func (r *response) answer(owner string, kind dnsmessage.Type, body dnsmessage.ResourceBody) {
	r.RCode = dnsmessage.RCodeSuccess
	if r.Questions[0].Type == kind {
		header := dnsmessage.ResourceHeader{Name: dnsmessage.MustNewName(owner), Class: dnsmessage.ClassINET}
		r.Answers = []dnsmessage.Resource{{Header: header, Body: body}}
	}
}

// forward passes the connections to an address on to a target, until the test ends.
func forward(t *testing.T, address, target string) {
	listener := member.Must(net.Listen("tcp", address))
	t.Cleanup(func() { _ = listener.Close() })
	pass := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			server := member.Must(net.Dial("tcp", target))
			go pass(server, client)
			go pass(client, server)
		}
	}()
}

// Goal: unlike etcdctl, kontiki ctl knows localhost without an entry, asks for the target of an alias, and repeats a lost query.
func TestHostsThatOnlyKontikiFinds(t *testing.T) {
	m := member.Cluster(t, member.Subject(t), 1)[0]
	replace(t, "/etc/hosts", "")
	var queryCount atomic.Int32
	zone{outside: dnsmessage.RCodeNameError, edit: func(r *response) {
		switch kind := r.Questions[0].Type; {
		case r.name == "alias.test.":
			r.answer(r.name, kind, &dnsmessage.CNAMEResource{CNAME: dnsmessage.MustNewName("db.site.test.")})
		case r.name == "lossy.test." && kind == dnsmessage.TypeA:
			r.answer(r.name, kind, &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}})
			r.failIf(queryCount.Add(1) == 1, silent)
		}
	}}.use(t, "nameserver 127.0.0.1\noptions timeout:60\n")
	for _, host := range []string{"localhost", "a.localhost", "alias.test", "lossy.test"} {
		succeed(t, run(t, clients(t, "--endpoints", strings.Replace(m.Address, "127.0.0.1", host, 1))[1]))
	}
}

// Goal: certificates may be for a host that is no valid server name of TLS. They are still checked for exactly that host.
func TestNumericLastLabel(t *testing.T) {
	useHosts(t, "127.0.0.1 db.1 db.2\n")
	ca := member.NewAuthority(t)
	own, options := ca.Issue("member", "db.1"), peersAt("db.1")
	options.Secure, options.SecurePeers = true, true
	options.Flags = slices.Concat(ca.Flags("", own), ca.Flags("peer-", own), []string{"--advertise-client-urls=https://db.1:2379"})
	withBoth(t, func(t *testing.T, kind member.Kind) {
		m := member.ClusterOf(t, kind, 2, options)[0]
		get := func(host string) []string {
			return clients(t, "--cacert", ca.CertFile, "--cert", own.CertFile, "--key", own.KeyFile,
				"--endpoints", "https://"+strings.Replace(m.SecureAddress, "127.0.0.1", host, 1))[1]
		}
		succeed(t, run(t, get("db.1")))
		succeed(t, run(t, append([]string{os.Getenv("KONTIKI_LOAD_BIN"), "put", "--total=10"}, get("db.1")[6:]...)))
		checkFails(t, `not for \"db.2\"`, append(get("db.2"), "--command-timeout=2s"))
	})

	options.Relay, options.MayFail = peersAt("db.2").Relay, true
	m := member.ClusterOf(t, member.Subject(t), 2, options)[0]
	m.AwaitLog(t, "clients that send db.1 as their server name", func() {})
	m.AwaitLog(t, `not for \"db.2\"`, func() {})
}
