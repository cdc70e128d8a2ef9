//go:build limits

package limits

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// publicAlerts returns the expressions of etcd's alerts by their names, from etcd's own module.
func publicAlerts(t *testing.T) map[string]string {
	download := exec.Command("go", "mod", "download", "-json", "go.etcd.io/etcd/v3@v3.5.21")
	download.Dir = t.TempDir()
	var module struct{ Dir string }
	member.Must(0, json.Unmarshal(member.Must(download.Output()), &module))
	text := string(member.Must(os.ReadFile(module.Dir + "/contrib/mixin/mixin.libsonnet")))
	settings := strings.NewReplacer("%(etcd_selector)s", `job="etcd"`, "%(etcd_instance_labels)s", "instance", "%(network_failure_range)s", "5")
	alerts := map[string]string{}
	for _, found := range regexp.MustCompile(`(?s)alert: '(\w+)',\s+expr: \|\|\|(.*?)\|\|\|`).FindAllStringSubmatch(text, -1) {
		alerts[found[1]] = settings.Replace(found[2])
	}
	return alerts
}

// TestPrometheus: Debian's Prometheus scrapes three members. etcd's public alerts find their series, and fire when members die.
func TestPrometheus(t *testing.T) {
	members := member.ClusterOf(t, member.Subject(t), 3, member.Options{Flags: []string{"--metrics=extensive"}})
	home, address := t.TempDir(), member.FreeAddress(t)
	config := fmt.Sprintf("{global: {scrape_interval: 1s, evaluation_interval: 1s}, rule_files: [%q], scrape_configs: [{job_name: etcd, static_configs: [{targets: [%q, %q, %q]}]}]}",
		member.Must(filepath.Abs("../../../../tools/deploy/alerts.yml")), members[0].Address, members[1].Address, members[2].Address)
	member.Must(0, os.WriteFile(home+"/config", []byte(config), 0o600))
	prometheus := exec.CommandContext(t.Context(), "prometheus", "--config.file", home+"/config", "--storage.tsdb.path", home+"/data", "--web.listen-address", address)
	member.Must(0, prometheus.Start())
	t.Cleanup(func() { _ = prometheus.Wait() })
	expect := func(expression string, hasSeries bool) {
		t.Helper()
		member.Await(t, func() error {
			response, err := http.PostForm("http://"+address+"/api/v1/query", url.Values{"query": {expression}})
			if err != nil {
				return err
			}
			defer response.Body.Close()
			var answer struct {
				Status string
				Data   struct{ Result []any }
			}
			if err := json.NewDecoder(response.Body).Decode(&answer); err != nil || answer.Status != "success" || len(answer.Data.Result) > 0 != hasSeries {
				return fmt.Errorf("%s: %+v, %v", expression, answer, err)
			}
			return nil
		})
	}
	member.Must(0, connect(t, members[0]).batch(0, 10))
	expect("sum(up) == 3", true)
	alerts := publicAlerts(t)
	for _, expression := range alerts {
		expect("vector(1) or "+expression, true)
		for _, name := range regexp.MustCompile(`(\w+)\{`).FindAllStringSubmatch(expression, -1) {
			expect(name[1], true)
		}
	}
	for at, name := range []string{"etcdMembersDown", "etcdNoLeader"} {
		expect(alerts[name], false)
		members[at].Kill(t)
		expect(alerts[name], true)
	}
	expect(`ALERTS{alertname="KontikiNoLeader"}`, true)
	t.Logf("%d public alerts evaluate", len(alerts))
}
