//go:build chart

package chart

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

const generatedSecret = setName + "-root"

func (r *release) generatedPassword() string {
	password := string(r.secret(generatedSecret)["password"])
	if len(password) != 32 {
		r.t.Fatalf("the generated password has %d bytes", len(password))
	}
	return password
}

func (r *release) putAnonymously() error {
	anonymous := r.newClient()
	anonymous.password = ""
	return anonymous.call("kv/put", map[string][]byte{"key": []byte("/b/anonymous")}, nil)
}

// awaitLoginRequired fails if a pod accepts a write without a login before it rejects one.
func (r *release) awaitLoginRequired() {
	r.t.Helper()
	member.Await(r.t, func() error {
		err := r.putAnonymously()
		if err == nil {
			r.t.Fatal("a client without a login has written")
		}
		if strings.Contains(err.Error(), "user name is empty") {
			return nil
		}
		return err
	})
}

// Goal: by default, a new cluster requires a login from its first call on, even if its first start ends early. The notes show a
// login that works. Upgrades keep the password, and members do not undo an operator's change.
func generatesPassword(t *testing.T, k *kubernetes) {
	r := k.install(t)
	r.password = r.generatedPassword()

	// This start creates the member, and then fails to open a port.
	spec := r.spec
	check(t, r.apply("upgrade", "extraArgs={--listen-client-http-urls=http://0.0.0.0:2381}"))
	r.start(0)
	r.pods[0].awaitLog(t, "bootstrapping a new cluster")
	r.pods[0].awaitExit(t, 1)
	r.spec = spec
	r.start(0)
	r.awaitLoginRequired()
	r.awaitMembers()

	check(t, r.apply("upgrade", "extraArgs={--bcrypt-cost=4}"))
	r.scale(2)
	r.sync()
	r.awaitMembers()
	if r.generatedPassword() != r.password {
		t.Fatal("an upgrade has replaced the password")
	}

	notes, err := r.helm("get", "notes", "db", "--namespace", r.namespace)
	check(t, err)
	if !strings.Contains(notes, "get secret "+generatedSecret+" --output jsonpath='{.data.password}'") || strings.Contains(notes, r.password) {
		t.Fatalf("the notes are %s", notes)
	}
	line := regexp.MustCompile(`-- etcdctl (.*)`).FindStringSubmatch(notes)[1]
	login := exec.Command(member.Subject(t).Binary, strings.Fields("ctl "+strings.ReplaceAll(line, r.service(), r.pods[1].address.String()))...)
	login.Env = []string{"ETCDCTL_PASSWORD=" + r.password, "ETCDCTL_DIAL_TIMEOUT=60s", "ETCDCTL_COMMAND_TIMEOUT=60s"}
	_, err = output(login)
	check(t, err)

	member.Await(t, func() error { return r.newClient().call("auth/disable", struct{}{}, nil) })
	r.stop(syscall.SIGKILL, 0, 1)
	r.start(0, 1)
	member.Await(t, r.putAnonymously)
}

// Goal: a password that the operator has put into the Secret outlasts upgrades, rollbacks and an uninstallation. That also
// holds on the way from and to 0.5.0, whose revisions list the Secret, and if the Secret has lost its annotations.
func keepsChangedPassword(t *testing.T, k *kubernetes) {
	released := t.TempDir()
	check(t, os.CopyFS(released, os.DirFS(chartPath)))
	run(t, "cp", "testdata/root-password-0.5.0.yaml", released+"/templates/root-password.yaml")
	const keep = "{helm.sh/resource-policy: keep}"
	for name, c := range map[string]struct{ chart, annotations, revision string }{
		"NewAnnotated":      {chartPath, keep, "1"},
		"NewBare":           {chartPath, "{}", "1"},
		"ReleasedAnnotated": {released, keep, "2"},
		"ReleasedBare":      {released, "{}", "2"},
	} {
		t.Run(name, func(t *testing.T) {
			r := &release{kubernetes: k, t: t, namespace: k.namespace(t)}
			helm := func(arguments ...string) {
				t.Helper()
				_, err := r.helm(append(arguments, "--namespace", r.namespace)...)
				check(t, err)
				if r.password != "" && r.generatedPassword() != r.password {
					t.Fatalf("helm %s has replaced the password", arguments[0])
				}
			}
			helm("install", "db", c.chart, "--set="+image)
			for _, letter := range []string{"a", "b"} {
				r.password = strings.Repeat(letter, 32)
				check(t, r.call("PUT", "/api/v1/namespaces/"+r.namespace+"/secrets/"+generatedSecret, fmt.Sprintf(
					"{metadata: {name: %s, annotations: %s}, stringData: {password: %s}}", generatedSecret, c.annotations, r.password), nil))
				helm("upgrade", "db", chartPath, "--reuse-values")
			}
			helm("rollback", "db", c.revision)
			helm("upgrade", "db", released, "--reuse-values", "--take-ownership")
			helm("upgrade", "db", chartPath, "--reuse-values")
			helm("uninstall", "db")
			helm("install", "db", chartPath, "--set="+image)
		})
	}
}

// Goal: data without authentication stays open after an upgrade, a new installation and a restore, and its backups work. So
// does the empty cluster of a migration.
func keepsOpenDataOpen(t *testing.T, k *kubernetes) {
	r := k.install(t, noPassword)
	r.start(0)
	writes := r.startLoad()
	writes.verify()
	writes.stop()

	// An upgrade from a chart without that value gets its default.
	check(t, r.apply("upgrade", "rootPassword.generate=true"))
	checkFails(t, r.call("GET", "/api/v1/namespaces/"+r.namespace+"/secrets/"+generatedSecret, "", nil), "404")

	r.stop(syscall.SIGTERM, 0)
	_, err := r.helm("uninstall", "db", "--namespace", r.namespace)
	check(t, err)
	r.values = append(r.values, "rootPassword.generate=true")
	check(t, r.apply("install", append(r.values, "replicas=2")...))
	password := r.generatedPassword()
	r.start(0, 1)
	r.awaitMembers()
	restoresBackup(t, r, writes.keys())
	if r.generatedPassword() != password {
		t.Fatal("a new installation has replaced the password")
	}

	r.wipe(0, 1)
	r.names.set(r.host(1), nil, 0)
	check(t, r.apply("upgrade", "replicas=1", "skipScaleDownCheck=true", "extraArgs={--migrate-from=http://127.0.0.1:1}"))
	r.start(0)
	r.awaitMembers()
}
