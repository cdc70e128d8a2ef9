package kubernetes

import (
	"strings"
	"sync/atomic"
	"testing"

	"kontiki/tests/member"
)

// TestQuota: beside a tenant that keeps writing at its limit, the API server has no error, and no alarm is raised.
func TestQuota(t *testing.T) {
	h := newHosts(t, 1)[0]
	server := h.initStacked(sample("stacked.yaml"))
	const pki = "/etc/kubernetes/pki/etcd/"
	kontiki := member.Subject(t).Binary + " %s --endpoints https://127.0.0.1:2379 --command-timeout 1m --cacert " + pki +
		"ca.crt --cert " + pki + "healthcheck-client.crt --key " + pki + "healthcheck-client.key"
	command := func(words string) string { return strings.Replace(kontiki, "%s", words, 1) }
	h.run("sh", "-c", command("quota set /tenant/ --bytes 5MB"))

	flood := h.command("sh", "-c", "for n in $(seq 100); do head -c 1000000 /dev/zero | "+command("ctl put /tenant/k")+"; done 2>&1")
	var created atomic.Int64
	output := make(chan []byte)
	go func() {
		// Its last put fails.
		text, _ := flood.Output()
		output <- text
	}()
	member.Must(0, createConfigMaps(t.Context(), server, 0, 100*creators, 0, &created))
	if text := string(<-output); strings.Count(text, "OK") != 4 || strings.Count(text, "quota of 5000000 bytes") != 96 {
		t.Fatal(text)
	}
	if alarms := h.etcdctl("alarm", "list"); alarms != "" {
		t.Fatal(alarms)
	}
}
