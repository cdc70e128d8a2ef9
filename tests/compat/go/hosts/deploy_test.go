//go:build hosts

package hosts

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

// site is the directory of an operator, with the inventory and the certificates.
type site struct {
	t              *testing.T
	directory, deb string
	hosts, retired []*host
	// more has further lines of the inventory.
	more string
	// program deploys in place of the one under test. With a password, clients log in as the user ann.
	program, password string
}

func newSite(t *testing.T, hosts []*host) *site {
	return &site{t: t, directory: t.TempDir(), deb: makePackage(t), hosts: hosts}
}

// command writes the inventory, and returns the command line that deploys it.
func (s *site) command(flags ...string) (string, []string) {
	text := fmt.Sprintf("cluster: test\npackage: %s\nssh-options: [-F, %s]\nhosts:\n", s.deb, s.hosts[0].sshConfig)
	for _, h := range s.hosts {
		text += fmt.Sprintf("- {name: %s, address: %s, retired: %v%s}\n", h.name, h.address, slices.Contains(s.retired, h), h.layoutKeys())
	}
	write(s.directory+"/inventory.yaml", text+s.more)
	return cmp.Or(s.program, member.Subject(s.t).Binary), append([]string{"deploy", s.directory + "/inventory.yaml"}, flags...)
}

func (s *site) try(flags ...string) (string, error) {
	program, arguments := s.command(flags...)
	out, err := try(program, arguments...)
	s.t.Logf("deploy %v\n%s", flags, out)
	return out, err
}

// apply deploys, and checks that nothing is left for a second run.
func (s *site) apply(flags ...string) {
	s.t.Helper()
	if _, err := s.try(append(flags, "--apply")...); err != nil {
		s.t.Fatal("the deployment has failed")
	}
	contains(s.t, member.Must(s.try(flags...)), "Nothing to do")
}

// once runs a command that a second run would repeat, checks that nothing else is left, and returns its output.
func (s *site) once(flags ...string) string {
	s.t.Helper()
	out, err := s.try(append(flags, "--apply")...)
	if err != nil {
		s.t.Fatal("the command has failed")
	}
	contains(s.t, member.Must(s.try()), "Nothing to do")
	return out
}

func (s *site) fails(reason string, flags ...string) {
	s.t.Helper()
	_, err := s.try(append(flags, "--apply")...)
	contains(s.t, fmt.Sprint(err), reason)
}

func (s *site) pki(name string) string { return s.directory + "/test.pki/" + name }

func endpoints(hosts []*host) (urls []string) {
	for _, h := range hosts {
		urls = append(urls, h.clientURL())
	}
	return urls
}

// credentials reads the CAs and a client's certificate.
func (s *site) credentials(name string) *tls.Config {
	pem := member.Must(os.ReadFile(s.pki(name)))
	own := member.Must(tls.X509KeyPair(pem, pem))
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
	config.RootCAs.AppendCertsFromPEM(member.Must(os.ReadFile(s.pki("ca.crt"))))
	return config
}

func (s *site) connect(hosts ...*host) *clientv3.Client {
	settings := clientv3.Config{Endpoints: endpoints(hosts), TLS: s.credentials("root.pem"), Logger: zap.NewNop()}
	if s.password != "" {
		settings.Username, settings.Password = "ann", s.password
	}
	client := member.Must(clientv3.New(settings))
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

// underWrites puts new keys through these hosts during an action, and returns the keys. No put may fail.
func (s *site) underWrites(prefix string, hosts []*host, action func()) []string {
	return putDuring(s.t, s.connect(hosts...), prefix, action)
}

func putDuring(t *testing.T, client *clientv3.Client, prefix string, action func()) (keys []string) {
	ended := make(chan error, 1)
	writing, stop := context.WithCancel(t.Context())
	defer stop()
	go func() {
		var err error
		for pace := time.Tick(10 * time.Millisecond); err == nil && writing.Err() == nil; <-pace {
			key := fmt.Sprint(prefix, len(keys))
			keys = append(keys, key)
			_, err = client.Put(t.Context(), key, key)
		}
		ended <- err
	}()
	action()
	stop()
	if err := <-ended; err != nil {
		t.Fatalf("%s: put %d: %v", prefix, len(keys), err)
	}
	t.Logf("%s: %d puts", prefix, len(keys))
	return keys
}

// holds checks that these hosts are the members, and that each has exactly these keys.
func (s *site) holds(keys []string, hosts ...*host) {
	s.t.Helper()
	slices.Sort(keys)
	for _, h := range hosts {
		client := s.connect(h)
		var found []string
		for _, pair := range member.Must(client.Get(s.t.Context(), "", clientv3.WithPrefix())).Kvs {
			found = append(found, string(pair.Value))
		}
		members := member.Must(client.MemberList(s.t.Context())).Members
		if !slices.Equal(found, keys) || len(members) != len(hosts) {
			s.t.Fatalf("%s has %d keys of %d, and the members %v", h.address, len(found), len(keys), members)
		}
	}
}

// repack returns a package with a higher version, after a script has run in its tree.
func repack(t *testing.T, deb, script string) string {
	directory := t.TempDir()
	run(t, "sh", "-ec", `cd "$0"; dpkg-deb --raw-extract "$1" tree; cd tree; sed -i '/^Version/s/$/+next/' DEBIAN/control
		`+script+`; dpkg-deb -Znone --build . ../next.deb`, directory, deb)
	return directory + "/next.deb"
}

// rejectsBadSettings checks that faults which can be foreseen stop no member, and that another fault is rolled back.
func (s *site) rejectsBadSettings() {
	s.t.Helper()
	pids := func() (all []string) {
		for _, h := range s.hosts {
			all = append(all, h.pid())
		}
		return all
	}
	bad, before := *s, pids()
	for setting, reason := range map[string]string{
		"quota-backend-bytes: 8":                "writes could fail",
		"shard-prefixes: a/":                    "cannot change",
		"audit-log: /var/log/kontiki/audit.log": "cannot write the file",
	} {
		bad.more = "settings: {" + setting + "}"
		bad.fails(reason)
	}
	if after := pids(); !slices.Equal(before, after) {
		s.t.Fatalf("a member was restarted: %v became %v", before, after)
	}
	// The member cannot listen on this port.
	bad.more = "settings: {listen-metrics-urls: 'http://127.0.0.1:22'}"
	_, err := bad.try("--apply")
	contains(s.t, fmt.Sprint(err), "m0: listen-metrics-urls: (default) -> http://127.0.0.1:22", "runs with its previous files")
	contains(s.t, member.Must(s.try()), "Nothing to do")
}

// TestLifeOfACluster: from bare hosts over upgrades and replacements to the removal, no put fails or is lost.
func TestLifeOfACluster(t *testing.T) {
	hosts := bootHosts(t, 4)
	first, second := hosts[:3], hosts[1:]
	s := newSite(t, first)
	contains(t, member.Must(s.try()), "m2: prepare a new cluster", "No host was changed")
	hosts[0].run("test ! -e /usr/bin/kontiki; test ! -e /etc/kontiki")
	s.apply()
	contains(t, hosts[0].run("kontiki preflight --seconds 0"), "io_uring")

	keys := s.underWrites("upgrade", first, func() {
		s.rejectsBadSettings()
		next := repack(t, s.deb, "true")
		s.deb = repack(t, s.deb, "cp /usr/bin/false usr/bin/kontiki")
		s.fails("runs with its previous files")
		untouched := func(h *host) bool { return !strings.Contains(h.run("dpkg-query --show kontiki"), "+next") }
		if broken := slices.DeleteFunc(slices.Clone(first), untouched); len(broken) != 1 {
			t.Fatalf("a bad package has reached %d hosts", len(broken))
		}
		for _, h := range first {
			h.run("cmp /usr/bin/kontiki /proc/" + h.pid() + "/exe")
		}
		s.deb, s.more = next, `settings: {heartbeat-interval: 50, cors: "http://a'b\"${c}%n\\"}`
		s.apply()
	})
	for _, h := range first {
		process := "/proc/" + h.pid()
		h.run("test " + process + "/exe -ef /usr/bin/kontiki")
		contains(t, h.run("dpkg-query --show kontiki; cat "+process+"/cmdline"), "+next", "--heartbeat-interval=50", `a'b"${c}%n\`)
	}
	t.Log(run(t, member.Subject(t).Binary, "tune", "--endpoints", strings.Join(endpoints(first), ","),
		"--cacert", s.pki("ca.crt"), "--cert", s.pki("root.pem"), "--key", s.pki("root.pem")))

	keys = append(keys, s.underWrites("replace-live", hosts[1:3], func() {
		s.hosts, s.retired = hosts, hosts[:1]
		s.apply()
	})...)
	s.holds(keys, second...)
	hosts[0].run("test ! -e /usr/bin/kontiki; test ! -e /etc/kontiki/peer.pem; test -e /var/lib/kontiki/data/identity")

	keys = append(keys, s.underWrites("lose-disk", hosts[2:], func() {
		hosts[1].run("systemctl stop kontiki; rm -r /var/lib/kontiki/data")
		s.fails("--rejoin m1")
		s.apply("--rejoin", "m1")
	})...)

	hosts[3].lose()
	s.fails("m3 cannot be reached")
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "unreachable", "follower", "is not healthy")
	keys = append(keys, s.underWrites("replace-dead", hosts[1:3], func() {
		s.retired = hosts[3:]
		s.fails("--rejoin m0")
		s.apply("--rejoin", "m0")
	})...)
	hosts[0].run("test -e /var/lib/kontiki/data-until-*/identity")

	s.hosts = first
	stranger := *s
	stranger.directory = t.TempDir()
	stranger.fails("was not deployed with", "--remove", "--delete-data")
	alias := *s
	alias.more = "- {name: old, address: " + hosts[3].address + ", ssh: deployer@" + hosts[0].address + ", retired: true}"
	alias.fails("ssh to old reaches the member", "--delete-data")
	s.apply("--remove")
	s.apply()
	s.holds(keys, first...)

	s.apply("--remove", "--delete-data")
	for _, h := range first {
		if left := h.run("find /etc /usr/bin -name '*kontiki*'; ls /var/lib/kontiki"); left != "" {
			t.Errorf("left behind on %s:\n%s", h.address, left)
		}
	}
}

// TestScheduledBackup: the timer saves snapshots and keeps the newest, also with authentication. A snapshot brings a lost cluster back,
// and a host joins that although its token is new.
func TestScheduledBackup(t *testing.T) {
	hosts := bootHosts(t, 2)
	s := newSite(t, hosts[:1])
	h := s.hosts[0]
	s.more = "backup: {schedule: dayly, keep: 2}"
	s.fails("'dayly' is not a calendar event")
	s.more = "backup: {schedule: 2020-01-01, keep: 2}"
	s.fails("no backup would run")
	s.more = ""
	s.apply()
	client := s.connect(h)
	member.Must(client.Put(t.Context(), "kept", "kept"))
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1}
	member.Must(pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(t.Context(), alarm))
	s.more = "settings: {quota-backend-bytes: 4e9}"
	s.fails("m0 rejects writes")
	contains(t, h.run("cat /proc/"+h.pid()+"/cmdline"), "--quota-backend-bytes=4000000000")
	member.Must(client.AlarmDisarm(t.Context(), &clientv3.AlarmMember{}))
	contains(t, member.Must(s.try("--status")), "leader", " healthy")
	member.Must(client.UserAdd(t.Context(), "root", "password"))
	member.Must(client.UserGrantRole(t.Context(), "root", "root"))
	member.Must(client.AuthEnable(t.Context()))

	// By default, systemd may delay a timer by a minute.
	h.run(`mkdir /run/systemd/system/timer.d; printf '[Timer]\nAccuracySec=1ms\n' >/run/systemd/system/timer.d/exact.conf`)
	s.more = "backup: {schedule: '*:*:0/3', keep: 2}"
	s.apply()
	const list = "ls /var/lib/kontiki-backups/*.db"
	h.await(list)
	h.await("test ! -e " + h.run(list+" | head -1"))
	s.more = ""
	s.apply()
	h.await("test $(" + list + " | wc -l) = 2; ! systemctl is-active kontiki-backup.timer")

	h.run("systemctl stop kontiki; rm -r /var/lib/kontiki/data")
	s.fails("restore a backup")
	backup := h.root + h.run(list+" | tail -1")
	s.hosts = hosts
	s.fails("use another copy", "--restore", s.deb)
	// The second host cannot join, which interrupts the restore. Its repetition must keep the write in between.
	hosts[1].run("mkdir -p /etc/kontiki/first-start.env.new")
	s.fails("m1 failed", "--restore", backup)
	member.Must(s.connect(h).Put(t.Context(), "later", "later"))
	hosts[1].run("rm -r /etc/kontiki/first-start.env.new")
	s.once("--restore", backup)
	s.holds([]string{"kept", "later"}, hosts...)
}

// TestContinuousBackup: a follower that cannot store fails the deployment. It is replaced by a working one on another
// host, whose archive restores the newest revision.
func TestContinuousBackup(t *testing.T) {
	s := newSite(t, bootHosts(t, 2))
	first, second := s.hosts[0], s.hosts[1]
	const keys = "\naws_access_key_id = key\naws_secret_access_key = secret\n"
	write(s.directory+"/keys", "[other]"+keys)
	s.more = "continuous-backup: {host: m0, archive: 's3://b', credentials: keys, settings: {s3-endpoint: 'http://10.0.0.1:9'}}"
	s.fails("a profile [default]")
	write(s.directory+"/keys", "[other]\naws_access_key_id = other\naws_secret_access_key = other\n[default]"+keys)
	s.fails("is not ready", "--patience", "20")
	_, err := s.try("--status")
	contains(t, fmt.Sprint(err), "backup on m0 is stopped or not ready")
	first.run("grep -q '= secret' /etc/kontiki/s3-credentials; ! grep other /etc/kontiki/s3-credentials")
	contains(t, first.run("journalctl --unit kontiki-follower"), "the request to http://10.0.0.1:9")
	contains(t, first.run("stat --format '%a %G' /etc/kontiki/s3-credentials"), "640 kontiki")

	// Only the follower's unit asks for this mount. It fails at first.
	const mount = `'/run/systemd/system/mnt-old\x20100\x25.mount'`
	second.run(`printf '%s\n' [Mount] What=none 'Where=/mnt/old 100%%' Type=tmpfs Options=size=invalid >` + mount)
	s.more = "continuous-backup: {host: m1, archive: '/mnt/old 100%/archive'}"
	s.fails("Dependency failed", "--patience", "20")
	second.run("test ! -e /etc/kontiki/changed; sed -i /Options/d " + mount + "; systemctl daemon-reload")
	s.apply("--patience", "60")
	contains(t, second.run("findmnt --output TARGET --target '/mnt/old 100%/archive'"), "/mnt/old 100%")

	s.more = "continuous-backup: {host: m1, archive: /var/lib/kontiki/archive, settings: {segment-interval: 100ms}}"
	s.apply()
	first.run("test ! -e /etc/kontiki/s3-credentials; test ! -e /etc/kontiki/backup.pem; ! systemctl is-active kontiki-follower")
	second.run("systemctl is-enabled kontiki-follower")
	revision := member.Must(s.connect(first).Put(t.Context(), "key", "value")).Header.Revision
	second.await(fmt.Sprintf("kontiki restore /var/lib/kontiki/archive --to-revision %d --data-dir /tmp/restored", revision))
	contains(t, second.run("kontiki restore /var/lib/kontiki/archive --list -w json"), fmt.Sprintf(`,%d],"times":`, revision))
	contains(t, member.Must(s.try("--status")), "backup runs on m1")
	second.run("systemctl stop kontiki-follower")
	_, err = s.try("--status")
	contains(t, fmt.Sprint(err), "backup on m1 is stopped")

	s.apply("--remove", "--delete-data")
	if left := second.run("find /etc -name '*kontiki*'; ls /var/lib/kontiki"); left != "archive" {
		t.Errorf("left behind:\n%s", left)
	}
}

// TestShardsAreDeployed: three hosts with shards serve through a rolling restart. Their timers keep the newest backups of all shards.
func TestShardsAreDeployed(t *testing.T) {
	s := newSite(t, bootHosts(t, 3))
	h := s.hosts[0]
	s.more = "settings: {shard-prefixes: 'a/,b/'}\n"
	s.apply()
	h.run(`mkdir /run/systemd/system/timer.d; printf '[Timer]\nAccuracySec=1ms\n' >/run/systemd/system/timer.d/exact.conf`)
	keys := s.underWrites("b/", s.hosts, func() {
		s.deb, s.more = repack(t, s.deb, "true"), s.more+"backup: {schedule: '*:*:0/3', keep: 2}"
		s.apply()
	})
	if count := member.Must(s.connect(h).Get(t.Context(), "b/", clientv3.WithPrefix())).Count; count != int64(len(keys)) {
		t.Errorf("%d keys of %d", count, len(keys))
	}
	const list = "ls /var/lib/kontiki-backups/snapshot-*/shard-2.db"
	h.await(list)
	h.await("test ! -e " + h.run(list+" | head -1"))
}

// TestHostWithoutDpkg: a host gets the archive, under an intermediate CA of the operator. Its removal leaves nothing.
func TestHostWithoutDpkg(t *testing.T) {
	s := &site{t: t, directory: t.TempDir(), hosts: bootHosts(t, 1)}
	h := s.hosts[0]
	h.run("rm /usr/bin/dpkg*")
	s.deb = s.directory + "/package"
	write(s.deb, "!<arch>\ndebian-binary")
	run(t, "sh", "-ec", `cd "$0"; mkdir test.pki; new="openssl req -x509 -nodes -newkey rsa:2048"
		$new -subj /CN=top -keyout top.key -out top.crt
		$new -subj /C=NO/O=Example/CN=store -keyout test.pki/ca.key -out test.pki/ca.crt -CA top.crt -CAkey top.key`, s.directory)
	s.fails("set package to a release archive")
	// The layout of make-archive, which would need a build of its own.
	run(t, "sh", "-ec", `cd "$0"; install -D --strip "$1" tree/bin/kontiki; tar -c tree | gzip -1 >package`, s.directory, member.Subject(t).Binary)
	s.apply()
	contains(t, h.run("stat --format %U /proc/"+h.pid()), "kontiki")
	s.holds(nil, h)

	contains(t, member.Must(s.try("--issue", "ann o'b", "--browser")), "ann o'b.p12")
	own := s.pki("clients/ann o'b")
	contains(t, run(t, "curl", "--silent", "--show-error", "--noproxy", "*", "--cacert", s.directory+"/top.crt", "--cert-type", "P12",
		"--cert", own+".p12", "--pass", run(t, "cat", own+".password"), endpoints(s.hosts)[0]+"/health"), `"health":"true"`)

	pid := h.pid()
	s.apply("--remove", "--delete-data")
	if left := h.run("test ! -e /proc/" + pid + "; find /etc /usr/bin /usr/lib/systemd -name '*kontiki*'; ls /var/lib/kontiki"); left != "" {
		t.Errorf("left behind:\n%s", left)
	}
}
