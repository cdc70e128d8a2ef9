//go:build hosts

package hosts

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// company has a CA, and names for the hosts and for an etcd on the operator's machine.
type company struct {
	*member.Authority
	t         *testing.T
	directory string
}

func newCompany(t *testing.T, directory string, hosts []*host) company {
	names := "10.0.0.254 etcd.corp.example\n"
	for _, h := range hosts {
		names += fmt.Sprintf("%s %s\n", h.address, h.dnsName())
	}
	for _, h := range hosts {
		h.run("echo '" + names + "' >>/etc/hosts")
	}
	// The tests have a mount namespace of their own.
	write(directory+"/hosts", names+"127.0.0.1 localhost\n")
	member.Must(0, syscall.Mount(directory+"/hosts", "/etc/hosts", "", syscall.MS_BIND, ""))
	t.Cleanup(func() { member.Must(0, syscall.Unmount("/etc/hosts", syscall.MNT_DETACH)) })
	c := company{member.NewAuthority(t), t, directory}
	run(t, "cp", c.CertFile, directory+"/corp-ca.crt")
	write(directory+"/root-password", "root\n")
	return c
}

func (h *host) letter() string  { return string(rune('a' + h.number - 1)) }
func (h *host) dnsName() string { return h.letter() + ".corp.example" }

// certify saves a new certificate and key for a host.
func (c company) certify(h *host, moreNames string) *member.Certificate {
	pair := c.Issue(h.name, h.dnsName()+moreNames, x509.ExtKeyUsageServerAuth)
	run(c.t, "sh", "-ec", `cp "$1" "$0.crt"; cp "$2" "$0.key"`, c.directory+"/"+h.letter(), pair.CertFile, pair.KeyFile)
	return pair
}

// login returns a client that trusts only the company's CA, and has no certificate. A password is its user's name.
func (c company) login(user string, endpoints ...string) *clientv3.Client {
	client := member.Must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: c.Client(nil), Username: user, Password: user, Logger: zap.NewNop()}))
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

// underStrangers reads and writes at each host during an action: without a login, with a forged token, and with a
// certificate of the company's CA for root. No call may succeed.
func (c company) underStrangers(hosts []*host, action func()) {
	trying, stop := context.WithCancel(c.t.Context())
	var strangers sync.WaitGroup
	defer strangers.Wait()
	defer stop()
	root := c.Issue("root", "")
	for _, h := range hosts {
		for _, own := range []*tls.Certificate{{}, &root.Certificate} {
			// Strangers also try the members that have no certificate of the company.
			config := &tls.Config{InsecureSkipVerify: true, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own, nil }}
			connection := member.Must(grpc.NewClient(h.address+":2379", grpc.WithTransportCredentials(credentials.NewTLS(config)),
				grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 300 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}, MinConnectTimeout: 5 * time.Second})))
			strangers.Go(func() {
				defer connection.Close()
				kv := pb.NewKVClient(connection)
				for pace := time.Tick(100 * time.Millisecond); trying.Err() == nil; <-pace {
					for _, ctx := range []context.Context{trying, metadata.AppendToOutgoingContext(trying, "token", "forged.1")} {
						_, readErr := kv.Range(ctx, &pb.RangeRequest{Key: []byte("app"), Serializable: true})
						if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("stranger")}); err == nil || readErr == nil {
							c.t.Errorf("%s has served a stranger: %v, %v", h.name, readErr, err)
						}
					}
				}
			})
		}
	}
	action()
}

// blockWith returns the first code block of a page that has a text.
func blockWith(page, language, text string) string {
	all := blocks(page, language)
	return all[slices.IndexFunc(all, func(block [2]string) bool { return strings.Contains(block[1], text) })][1] + "\n"
}

// TestOperationsOfACompany: by the manual, an etcd with a private CA, names and passwords moves to a deployed cluster
// while its application writes. Certificates are then renewed without a restart, and a backup is restored.
func TestOperationsOfACompany(t *testing.T) {
	const migratingPage = "docs/start/migrating.md"
	hosts, term := bootHosts(t, 3), newTerminal(t)
	c, ctx := newCompany(t, term.directory, hosts), t.Context()
	run(t, "ip", "link", "set", "lo", "up")
	t.Cleanup(func() { run(t, "ip", "link", "set", "lo", "down") })
	const old = "https://etcd.corp.example:2379"
	pair := c.Issue("etcd", "etcd.corp.example")
	member.Start(t, member.Newest(t), member.Options{Flags: []string{"--listen-client-urls", member.OwnURL + ",https://10.0.0.254:2379",
		"--advertise-client-urls", old, "--cert-file", pair.CertFile, "--key-file", pair.KeyFile}})
	admin := c.login("", old)
	for _, name := range []string{"root", "app"} {
		member.Must(admin.UserAdd(ctx, name, name))
		member.Must(admin.RoleAdd(ctx, name))
		member.Must(admin.UserGrantRole(ctx, name, name))
	}
	member.Must(admin.RoleGrantPermission(ctx, "app", "app", "apq", clientv3.PermissionType(clientv3.PermReadWrite)))
	member.Must(admin.AuthEnable(ctx))
	member.Must(c.login("app", old).Put(ctx, "app", "old"))

	var urls []string
	for _, h := range hosts {
		c.certify(h, "")
		urls = append(urls, "https://"+h.dnsName()+":2379")
	}
	inventory := fmt.Sprintf("cluster: main\npackage: %s\nssh-options: [-F, %s]\nbackup: {schedule: '2099-01-01', keep: 1}\n%s",
		makePackage(t), hosts[0].sshConfig, blockWith(bareMetalPage, "yaml", "server-ca"))
	migrating := inventory + blockWith(migratingPage, "yaml", "migrate-from")
	for _, wrong := range [][3]string{{"b.key", "c.key", "does not belong to the certificate"}, {"[c.corp", "[d.corp", "lacks d.corp.example"},
		{"file: corp-ca.crt", "file: /absent", "cannot read /absent"}, {"file: corp-ca.crt", "file: absent", "beside the inventory"}} {
		write(term.directory+"/inventory.yaml", strings.Replace(migrating, wrong[0], wrong[1], 1))
		contains(t, term.run(example{command: "kontiki deploy inventory.yaml && exit 1; kontiki deploy inventory.yaml --apply && exit 1"}), wrong[2])
	}
	for _, h := range hosts {
		h.run("test ! -e /usr/bin/kontiki; test ! -e /etc/kontiki")
	}

	write(term.directory+"/inventory.yaml", migrating)
	var app *clientv3.Client
	c.underStrangers(hosts, func() {
		for command := range strings.Lines(blockWith(migratingPage, "sh", "kontiki deploy")) {
			command, _, _ = strings.Cut(command, " # ")
			switch command = strings.TrimSpace(command); {
			case strings.Contains(command, "--apply"):
				exports := regexp.MustCompile(`(?m)^export .*`).FindAllString(term.run(example{command: command}), -1)
				contains(t, exports[0], strings.Join(urls, ","))
				term.run(example{command: strings.Join(exports, "\n")})
			case strings.Contains(command, "migrate start"):
				// It exits after the cut-over, or with the namespaces of the test.
				term.run(example{command: strings.TrimSuffix(command, "&") + " >copy.log 2>&1 &"})
			case strings.Contains(command, "migrate status"):
				term.await(command + " -w json | grep following")
			case strings.Contains(command, "migrate finish"):
				app = c.login("app", urls...)
				keys := putDuring(t, app, "app/", func() { term.run(example{command: command + " --yes --max-hold 1m"}) })
				if found := member.Must(app.Get(ctx, "app", clientv3.WithPrefix())).Count; found != int64(len(keys)+1) {
					t.Fatalf("%d keys after %d puts", found, len(keys))
				}
			default:
				term.run(example{command: "set -a; " + command})
			}
		}
	})
	member.Must(0, app.Sync(ctx))
	member.Must(app.Put(ctx, "app", "new"))
	contains(t, hosts[0].run("stat --format '%a %G' /etc/kontiki/setting-migrate-trusted-ca-file"), "640 kontiki")

	pid, renewed := hosts[0].pid(), c.certify(hosts[0], "")
	term.run(example{command: "kontiki deploy inventory.yaml --apply", shown: []string{"1/1 a: replace the server certificate"}})
	connection := member.Must(tls.Dial("tcp", "a.corp.example:2379", c.Client(nil)))
	if _ = connection.Close(); !connection.ConnectionState().PeerCertificates[0].Equal(renewed.Leaf) || hosts[0].pid() != pid {
		t.Fatal("the member has its old certificate, or was restarted")
	}
	contains(t, term.run(example{command: "kontiki deploy inventory.yaml --status"}), "Warning: the server certificate on a expires")

	write(term.directory+"/inventory.yaml", inventory)
	backup := hosts[0].run("systemctl start kontiki-backup; ls /var/lib/kontiki-backups/*.db")
	c.underStrangers(hosts, func() { term.run(example{command: "kontiki deploy inventory.yaml --apply --restore a:" + backup}) })
	contains(t, fmt.Sprint(member.Must(c.login("app", urls...).Get(ctx, "app")).Kvs), "new")
	hosts[1].run("test ! -e /etc/kontiki/setting-migrate-trusted-ca-file")
}

// TestOperationsSwitchToACompany: a cluster with a gateway gets passwords and the company's certificates, outlives an
// expired one, and returns to its own. Files of settings roll back.
func TestOperationsSwitchToACompany(t *testing.T) {
	hosts := bootHosts(t, 2)
	s, h := newSite(t, hosts[:1]), hosts[0]
	c := newCompany(t, s.directory, hosts)
	const url, named = "https://a.corp.example:2379", ", names: [a.corp.example]"
	const issued = named + ", server-cert: a.crt, server-key: a.key"
	services := "continuous-backup: {host: m0, archive: /var/lib/kontiki/archive}\nclients: [{name: app, address: " + hosts[1].address + "}]\n"
	s.more = services
	s.apply()
	s.put(h, "kept")

	s.more = services + "server-ca: test.pki/ca.crt\n"
	s.fails("could admit clients or peers")
	s.more = services + "server-ca: corp-ca.crt\nclient-certificates: optional\nroot-password-file: root-password\n"
	h.moreKeys = issued
	c.certify(h, "")
	s.fails("lacks 127.0.0.1")
	pair := c.certify(h, ",127.0.0.1")
	s.fails("the gateways would reject")
	c.underStrangers(s.hosts, func() {
		h.moreKeys = named
		s.apply()
		h.moreKeys = issued
		printed := s.once()
		member.Must(c.login("root", url).Get(t.Context(), "kept"))
		member.Must(s.shell(printed, "kontiki ctl auth disable"))
		s.awaitStatus("app: the gateway serves", false)
	})

	// The member reloads this file, as if its certificate had expired.
	pair.Leaf.NotAfter = time.Now().Add(-time.Minute)
	expired := member.WritePEM(t, "CERTIFICATE", member.Must(x509.CreateCertificate(rand.Reader, pair.Leaf, c.Leaf, pair.Leaf.PublicKey, c.PrivateKey)))
	pid := h.pid()
	h.run("echo '" + run(t, "cat", expired, pair.KeyFile) + "' >/etc/kontiki/server.pem")
	s.awaitStatus("has expired", true)
	s.apply()
	if h.pid() != pid {
		t.Fatal("a renewal has restarted the member")
	}

	const secret, copied = "\x00\xff'secret\n\n", "/etc/kontiki/setting-auth-token-priv-key"
	write(s.directory+"/secret", secret)
	good := s.more + "settings: {auth-token: 'jwt,sign-method=HS256,priv-key=secret'}"
	s.more = good
	s.apply()
	write(s.directory+"/other", "no key")
	s.more = strings.Replace(good, "HS256,priv-key=secret", "ES256,pub-key=other", 1)
	s.fails("runs with its previous files")
	h.run("cp " + copied + " /tmp/secret; test ! -e /etc/kontiki/setting-auth-token-pub-key; test $(stat --format %a " + copied + ") = 640")
	if got := member.Must(os.ReadFile(h.root + "/tmp/secret")); string(got) != secret {
		t.Fatalf("the host has the secret %q", got)
	}

	s.more, h.moreKeys = services, named
	s.apply()
	s.holds([]string{"kept"}, h)
	for _, each := range hosts {
		if left := each.run("find /etc/kontiki* -name 'setting-*' -o -name server-ca.crt"); left != "" {
			t.Errorf("left behind: %s", left)
		}
	}
}
