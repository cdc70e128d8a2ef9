//go:build chart

// Package chart tests the Helm chart. Helm installs it on a real API server, which stores in Kontiki. The tests then play
// the StatefulSet controller, the kubelet and the cluster's DNS, and run the pods as processes.
//
// It needs root, helm in HELM_BIN, and kube-apiserver in the directory KUBERNETES_BIN. All processes, mounts and addresses
// are in namespaces that end with the tests.
package chart

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

const (
	chartPath = "../../../../tools/deploy/chart"
	apiToken  = "admin-token"
	image     = "image.repository=registry.example:5000/kontiki"
	// noPassword lets the chart render without access to the cluster.
	noPassword = "rootPassword.generate=false"
)

// TestMain starts the tests again as the first process of new namespaces.
func TestMain(m *testing.M) {
	const inside = "CHART_TEST_IS_ISOLATED"
	if os.Getenv(inside) != "" {
		os.Exit(m.Run())
	}
	for program, remedy := range map[string]string{
		os.Getenv("HELM_BIN"):                           "set HELM_BIN to helm (conda-forge: kubernetes-helm)",
		os.Getenv("KUBERNETES_BIN") + "/kube-apiserver": "set KUBERNETES_BIN to the directory of kube-apiserver (conda-forge: kubernetes-server)",
		"ip": "install ip (Debian: iproute2)",
	} {
		if _, err := exec.LookPath(program); err != nil {
			fmt.Fprintln(os.Stderr, "a program is missing:", remedy)
			os.Exit(1)
		}
	}
	if os.Getuid() != 0 {
		fmt.Fprintln(os.Stderr, "these tests need root, for namespaces and for the user of the pods")
		os.Exit(1)
	}
	words := append([]string{"unshare", "--net", "--pid", "--mount-proc", "--kill-child"}, os.Args...)
	panic(syscall.Exec(member.Must(exec.LookPath("unshare")), words, append(os.Environ(), inside+"=1")))
}

// Goal: see each subtest. They share one API server, whose start takes long.
func TestChart(t *testing.T) {
	run(t, "sh", "-ec", "ip link set lo up; ip link add hub up type bridge; ip link set hub address 02:00:00:00:00:01; ip address add $0/16 dev hub", hubAddress)
	k := startKubernetes(t)
	for name, test := range map[string]func(*testing.T, *kubernetes){
		"AcceptedByTheAPIServer": acceptedByTheAPIServer,
		"RejectsMistakes":        rejectsMistakes,
		"FitsOtherPlatforms":     fitsOtherPlatforms,
		"SeparatesPorts":         separatesPorts,
		"FollowsUpgrades":        followsUpgrades,
		"GeneratesPassword":      generatesPassword,
		"KeepsChangedPassword":   keepsChangedPassword,
		"KeepsOpenDataOpen":      keepsOpenDataOpen,
		"Scales":                 scales,
		"RejoinsAndUpdates":      rejoinsAndUpdates,
		"FoundsNoSecondCluster":  foundsNoSecondCluster,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, k)
		})
	}
}

// output returns the standard output of a command. An error includes its standard error.
func output(command *exec.Cmd) (string, error) {
	var errors bytes.Buffer
	command.Stderr = &errors
	out, err := command.Output()
	if err != nil {
		err = fmt.Errorf("%v: %w\n%s%s", command.Args, err, out, &errors)
	}
	return string(out), err
}

func run(t *testing.T, program string, arguments ...string) {
	t.Helper()
	_, err := output(exec.Command(program, arguments...))
	check(t, err)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func checkFails(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("expected an error with %q, got %v", text, err)
	}
}

// send makes a request, and decodes its JSON response into result unless that is nil.
func send(client *http.Client, request *http.Request, result any) error {
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		return fmt.Errorf("%s: %s: %s (%v)", request.URL, response.Status, body, err)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(body, result)
}

// kubernetes is an API server without controllers and nodes, and a name server.
type kubernetes struct {
	url, home string
	client    *http.Client
	names     *nameServer
}

func startKubernetes(t *testing.T) *kubernetes {
	store := member.Start(t, member.Subject(t), member.Options{AdvertiseOwnURL: true})
	authority := member.NewAuthority(t)
	own, address := authority.Issue("api", "127.0.0.1"), member.FreeAddress(t)
	k := &kubernetes{url: "https://" + address, home: t.TempDir(), client: clientWith(authority.Client(nil)), names: startNameServer(t)}
	check(t, os.WriteFile(k.home+"/tokens", []byte(apiToken+",admin,admin,system:masters\n"), 0o600))
	check(t, os.WriteFile(k.home+"/config", fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"clusters": [{"name": "test", "cluster": {"server": %q, "certificate-authority": %q}}],
		"users": [{"name": "test", "user": {"token": %q}}],
		"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}`, k.url, authority.CertFile, apiToken), 0o600))
	_, port, _ := net.SplitHostPort(address)
	server := exec.Command(os.Getenv("KUBERNETES_BIN")+"/kube-apiserver", "--etcd-servers="+store.URL(),
		"--bind-address=127.0.0.1", "--secure-port="+port, "--advertise-address="+hubAddress, "--service-cluster-ip-range=10.96.0.0/16",
		"--tls-cert-file="+own.CertFile, "--tls-private-key-file="+own.KeyFile, "--token-auth-file="+k.home+"/tokens",
		"--service-account-issuer=test", "--service-account-key-file="+own.KeyFile, "--service-account-signing-key-file="+own.KeyFile,
		// No controller creates service accounts.
		"--disable-admission-plugins=ServiceAccount")
	var log bytes.Buffer
	server.Stderr = &log
	check(t, server.Start())
	t.Cleanup(func() {
		_ = server.Process.Kill()
		if _ = server.Wait(); server.ProcessState.Exited() {
			t.Errorf("the API server has exited:\n%s", &log)
		}
	})
	member.Await(t, func() error { return k.call("GET", "/readyz", "", nil) })
	return k
}

func clientWith(config *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
}

// call sends YAML or JSON to the API server.
func (k *kubernetes) call(method, path, body string, result any) error {
	request := member.Must(http.NewRequest(method, k.url+path, strings.NewReader(body)))
	request.Header.Set("Authorization", "Bearer "+apiToken)
	request.Header.Set("Content-Type", "application/yaml")
	return send(k.client, request, result)
}

// namespace creates a namespace for one test, which enforces the Pod Security Standard "restricted".
func (k *kubernetes) namespace(t *testing.T) string {
	name := strings.ToLower(filepath.Base(t.Name()))
	check(t, k.call("POST", "/api/v1/namespaces",
		fmt.Sprintf("metadata: {name: %s, labels: {pod-security.kubernetes.io/enforce: restricted}}", name), nil))
	return name
}

func (k *kubernetes) helm(arguments ...string) (string, error) {
	command := exec.Command(os.Getenv("HELM_BIN"), arguments...)
	command.Env = []string{"HOME=" + k.home, "KUBECONFIG=" + k.home + "/config"}
	return output(command)
}

// sets returns helm's flags for these values.
func sets(values ...string) (flags []string) {
	for _, value := range values {
		flags = append(flags, "--set="+value)
	}
	return flags
}
