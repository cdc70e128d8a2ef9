package operate

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

func deployFile(name string) string {
	return string(member.Must(os.ReadFile("../../../../tools/deploy/" + name)))
}

// TestAlertRules: each rule fires in a case of promtool, and is silent in another. tools/test provides the program.
func TestAlertRules(t *testing.T) {
	t.Parallel()
	chart := regexp.MustCompile(`  groups:\n( .*\n)*`).FindString(deployFile("chart/templates/follower-monitor.yaml"))
	chart = regexp.MustCompile(`{{.*?}}`).ReplaceAllString(strings.ReplaceAll(chart, "{{ $series }}", ""), "main")
	for name, rules := range map[string]string{"alerts": deployFile("alerts.yml"), "chart": chart} {
		path, cases := t.TempDir()+"/"+name, member.Must(os.ReadFile("testdata/"+name+"_test.yml"))
		member.Must(0, os.WriteFile(path+".yml", []byte(rules), 0o600))
		member.Must(0, os.WriteFile(path+"_test.yml", cases, 0o600))
		prints(t, "SUCCESS", "promtool", "test", "rules", path+"_test.yml")
		for _, alert := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(rules, -1) {
			for _, form := range []string{`\n.*\n *exp_alerts:`, `, eval_time: \w+}`} {
				if !regexp.MustCompile(alert[1] + form).Match(cases) {
					t.Errorf("%s has no case of the form %s", alert[1], form)
				}
			}
		}
	}
}

// legends returns a sorted line for each series of a query, from a format such as Grafana's {{instance}}.
func legends(prometheus, query, format string) (lines []string, err error) {
	response, err := http.PostForm("http://"+prometheus+"/api/v1/query", url.Values{"query": {query}})
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var body struct {
		Error string
		Data  struct {
			Result []struct{ Metric map[string]string }
		}
	}
	if err := json.NewDecoder(response.Body).Decode(&body); err != nil || body.Error != "" {
		return nil, fmt.Errorf("%v %s", err, body.Error)
	}
	for _, series := range body.Data.Result {
		value := func(label string) string { return series.Metric[strings.Trim(label, "{}")] }
		lines = append(lines, strings.TrimSpace(regexp.MustCompile(`{{\w+}}`).ReplaceAllStringFunc(format, value)))
	}
	slices.Sort(lines)
	return lines, nil
}

// TestScrapedCluster: Prometheus scrapes members with shards. The dashboard tells all series apart, and alerts follow a
// frozen member, the loss of the majority, the loss of all members, and their return.
func TestScrapedCluster(t *testing.T) {
	t.Parallel()
	members, address := member.ClusterOf(t, member.Subject(t), 3, sharded), member.FreeAddress(t)
	// TestAlertRules has the delays.
	rules := writeFile(t, regexp.MustCompile(`for: \w+`).ReplaceAllString(deployFile("alerts.yml"), "for: 0s"))
	config := fmt.Sprintf(`{global: {scrape_interval: 2s, evaluation_interval: 500ms}, rule_files: [%q],
  scrape_configs: [{job_name: store, static_configs: [{targets: [%q, %q, %q]}]}]}`, rules, members[0].Address, members[1].Address, members[2].Address)
	inBackground(t, "prometheus", "--config.file", writeFile(t, config), "--storage.tsdb.path=data", "--web.listen-address", address)
	await := func(query, format string, isRight func([]string) bool) {
		t.Helper()
		member.Await(t, func() error {
			if lines, err := legends(address, query, format); err != nil || !isRight(lines) {
				return fmt.Errorf("%s: %q, %v", query, lines, err)
			}
			return nil
		})
	}
	fire := func(want ...string) {
		t.Helper()
		slices.Sort(want)
		const query = `ALERTS{alertstate="firing", shard="", alertname=~".*(ClusterDown|MemberDown|NotMonitored|NoLeader|BackupDown)"}`
		await(query, "{{alertname}} {{instance}}", func(lines []string) bool { return slices.Equal(lines, want) })
	}
	await("kontiki:member_up == 1", "", func(lines []string) bool { return len(lines) == 3 })
	fire()

	var dashboard struct {
		Panels []struct {
			Targets []struct{ Expr, LegendFormat string }
		}
	}
	// Without their filters, the panels of an idle cluster have series too.
	variables := strings.NewReplacer("$job", "store", "$__rate_interval", "1m", " > 0", "")
	member.Must(0, json.Unmarshal([]byte(variables.Replace(deployFile("grafana.json"))), &dashboard))
	client, ctx := connect(t, members[0])
	failsWith(t, "key is not provided", errorOf(client.Put(ctx, "", "")))
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			await(target.Expr, target.LegendFormat, func(lines []string) bool {
				return len(lines) > 0 && len(slices.Compact(slices.Clone(lines))) == len(lines)
			})
		}
	}

	down := func(number int) string { return "KontikiMemberDown " + members[number].Address }
	members[0].Signal(syscall.SIGSTOP)
	fire(down(0))
	members[0].Kill(t)
	members[1].Kill(t)
	fire(down(0), down(1), "KontikiNoLeader "+members[2].Address)
	members[2].Kill(t)
	fire(down(0), down(1), down(2), "KontikiClusterDown")
	for _, m := range members {
		m.Relaunch(t)
	}
	fire()
}
