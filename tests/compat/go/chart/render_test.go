//go:build chart

package chart

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kontiki/tests/member"
)

var typeOfObject = regexp.MustCompile(`(?m)^apiVersion: (\S+)\nkind: (\S+)$`)

// Goal: with each set of values, the chart passes helm lint, has the expected objects, and the API server knows all their fields.
// Its pods are "restricted".
func acceptedByTheAPIServer(t *testing.T, k *kubernetes) {
	namespace := k.namespace(t)
	// Their operators are not here, so the fields of these kinds are not checked.
	for kind, group := range map[string]string{"Certificate": "cert-manager.io", "ServiceMonitor": "monitoring.coreos.com", "PrometheusRule": "monitoring.coreos.com"} {
		plural := strings.ToLower(kind) + "s"
		check(t, k.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", fmt.Sprintf(`{metadata: {name: %s.%s},
  spec: {group: %[2]s, scope: Namespaced, names: {plural: %[1]s, kind: %[3]s}, versions: [{name: v1, served: true, storage: true,
  schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`, plural, group, kind), nil))
		member.Await(t, func() error { return k.call("GET", "/apis/"+group+"/v1/"+plural, "", nil) })
	}
	create := func(version, kind, object string, result any) error {
		group := "/apis/" + version
		if version == "v1" {
			group = "/api/v1"
		}
		return k.call("POST", fmt.Sprintf("%s/namespaces/%s/%ss?dryRun=All&fieldValidation=Strict", group, namespace, strings.ToLower(kind)), object, result)
	}
	checkFails(t, create("v1", "ConfigMap", "{metadata: {name: a}, dta: {}}", nil), "unknown field")
	checkFails(t, create("v1", "Pod", "{metadata: {name: a}, spec: {containers: [{name: a, image: a}]}}", nil), "violates PodSecurity")

	for expected, values := range map[string][]string{
		"ConfigMap PodDisruptionBudget Secret Service Service StatefulSet": {noPassword},
		"Certificate Certificate ConfigMap CronJob Deployment PersistentVolumeClaim PodDisruptionBudget PrometheusRule Service Service Service ServiceMonitor ServiceMonitor StatefulSet": {
			"replicas=5", "tls.issuerRef.name=ca", "tls.issuerRef.kind=ClusterIssuer", "tls.client.enabled=true", "tls.client.requireCertificates=true",
			"rootPassword.secretName=root", "backup.enabled=true", "serviceMonitor.enabled=true", "serviceMonitor.labels.release=prometheus",
			"ioUringSeccompProfile=kontiki.json", "antiAffinity.mode=required", "shardPrefixes={/a:#b/,/c/}", "storage.className=fast",
			"continuousBackup.target=s3://backups/db", "continuousBackup.secretName=s3", "continuousBackup.extraArgs={--retention=168h}",
			"continuousBackup.caSecretName=s3-ca",
		},
		"ConfigMap CronJob Service Service StatefulSet": {
			"tls.peer.secretName=peers", "tls.client.enabled=true", "tls.client.secretName=clients", "podDisruptionBudget.enabled=false",
			"backup.enabled=true", "backup.claimName=mine", "image.pullSecrets={registry}", "nodeSelector.disk=ssd", "tolerations[0].operator=Exists",
			"podLabels.a=b", "podIds.enabled=false", noPassword,
			"podAnnotations.a=b", "service.type=LoadBalancer", "service.annotations.a=b", "priorityClassName=system-cluster-critical",
		},
	} {
		flags := append([]string{chartPath, "--namespace", namespace}, sets(append(values, image)...)...)
		_, err := k.helm(append([]string{"lint", "--strict"}, flags...)...)
		check(t, err)
		rendered, err := k.helm(append([]string{"template", "db"}, flags...)...)
		check(t, err)
		if strings.Contains(expected, "Deployment") {
			for _, text := range []string{"httpGet: {path: /health, port: metrics}", `kontiki_backup_restorable{namespace="` + namespace + `", service="db-kontiki-follower"}`} {
				if !strings.Contains(rendered, text) {
					t.Errorf("the follower lacks %s", text)
				}
			}
		}
		var kinds []string
		for _, object := range strings.Split(rendered, "---\n")[1:] {
			found := typeOfObject.FindStringSubmatch(object)
			kinds = append(kinds, found[2])
			type hasPods struct{ Template map[string]any }
			var created struct {
				Spec struct {
					hasPods
					JobTemplate struct{ Spec hasPods }
				}
			}
			check(t, create(found[1], found[2], object, &created))
			for _, template := range []map[string]any{created.Spec.Template, created.Spec.JobTemplate.Spec.Template} {
				if template != nil {
					check(t, create("v1", "Pod", podOf(template), nil))
				}
			}
		}
		if slices.Sort(kinds); strings.Join(kinds, " ") != expected {
			t.Fatalf("%v renders %v", values, kinds)
		}
	}
}

// podOf returns a pod for a template, with the claim that a StatefulSet adds.
func podOf(template map[string]any) string {
	spec := maps.Clone(template["spec"].(map[string]any))
	spec["volumes"] = append(spec["volumes"].([]any), map[string]any{"name": "data", "persistentVolumeClaim": map[string]string{"claimName": "data"}})
	return string(member.Must(json.Marshal(map[string]any{"metadata": map[string]string{"name": "pod"}, "spec": spec})))
}

// Goal: a mistake in the values fails before anything is installed, with an error that names it.
func rejectsMistakes(t *testing.T, k *kubernetes) {
	for value, text := range map[string]string{
		"image.repository=":              "set image.repository",
		"image.repository=kontiki:1":     "/image/repository",
		"replicaCount=3":                 "'replicaCount' not allowed",
		"enabled=false":                  "condition: kontiki.enabled",
		"podIds.runAsUser=0":             "/podIds/runAsUser",
		"tls.client.issuerRef.name=a":    "need tls.client.enabled",
		"rootPassword.generate=true":     "set rootPassword.secretName to your own Secret, or rootPassword.generate=false",
		"replicas=0":                     "/replicas",
		"replicas=10":                    "/replicas",
		"tls.client.enable=true":         "'enable' not allowed",
		"tls.client.secretName=mine":     "need tls.client.enabled",
		"tls.issuerRef.kind=Issuer":      "/tls/issuerRef",
		"storage.size=8GB":               "/storage/size",
		"backup.schedule=daily":          "/backup/schedule",
		"continuousBackup.target=s3://a": "set continuousBackup.secretName",
		"extraArgs={--data-dir=/tmp}":    "/extraArgs/0",
		"tls.client.requireCertificates=true,tls.client.enabled=true":   "needs a CA that can sign",
		`podLabels.app\.kubernetes\.io/name=a`:                          "from podLabels",
		"continuousBackup.target=s3://a,continuousBackup.secretName=s3": "set continuousBackup.caSecretName",
	} {
		_, err := k.helm(append([]string{"template", "db", chartPath}, sets(image, noPassword, value)...)...)
		checkFails(t, err, text)
	}
}

// Goal: an upgrade keeps the generated certificate unless its names change. Two members allow no eviction, and the notes
// warn of a password without TLS.
func followsUpgrades(t *testing.T, k *kubernetes) {
	r := k.install(t, "rootPassword.secretName=root")
	certificate := func() string { return string(r.secret(setName + "-peer-tls")["tls.crt"]) }
	expect := func(evictions int, warns bool) {
		t.Helper()
		var budget struct{ Spec struct{ MaxUnavailable int } }
		r.get("/apis/policy/v1", "poddisruptionbudgets/"+setName, &budget)
		notes, err := r.helm("get", "notes", "db", "--namespace", r.namespace)
		check(t, err)
		if budget.Spec.MaxUnavailable != evictions || strings.Contains(notes, "clear text") != warns {
			t.Fatalf("the budget is %v, and the notes are %s", budget, notes)
		}
	}
	first := certificate()
	expect(1, true)
	check(t, r.apply("upgrade", "replicas=2", "tls.client.enabled=true"))
	if expect(0, false); certificate() != first {
		t.Fatal("an upgrade has replaced the certificate")
	}
	for _, port := range []string{"client", "peer"} {
		block, _ := pem.Decode(r.secret(setName + "-" + port + "-tls")["tls.crt"])
		for _, host := range []string{"localhost", "127.0.0.1", "::1"} {
			if err := member.Must(x509.ParseCertificate(block.Bytes)).VerifyHostname(host); (err == nil) != (port == "client") {
				t.Errorf("only the client port must have the name %s; the %s port: %v", host, port, err)
			}
		}
	}
	check(t, r.apply("upgrade", "clusterDomain=example.org"))
	if certificate() == first {
		t.Fatal("the certificate is still for the old domain")
	}
}

// Goal: as a subchart, the chart has a condition. All pods take labels, and other ids or none.
func fitsOtherPlatforms(t *testing.T, k *kubernetes) {
	parent := t.TempDir()
	check(t, os.CopyFS(parent+"/charts/kontiki", os.DirFS(chartPath)))
	check(t, os.WriteFile(parent+"/Chart.yaml", []byte(`{apiVersion: v2, name: app, version: 1.0.0,
  dependencies: [{name: kontiki, version: "*", condition: kontiki.enabled}]}`), 0o600))
	expect := func(values, pattern string, count int) {
		t.Helper()
		check(t, os.WriteFile(parent+"/values.yaml", []byte(`kontiki: {image: {repository: a}, backup: {enabled: true}, rootPassword: {generate: false},
  continuousBackup: {target: "s3://a", secretName: a, caSecretName: a}, `+values+"}"), 0o600))
		rendered, err := k.helm("template", "db", parent)
		check(t, err)
		if found := regexp.MustCompile(pattern).FindAllString(rendered, -1); len(found) != count {
			t.Errorf("%s renders %q", values, found)
		}
	}
	expect("enabled: true", ": 65532\n", 9)
	expect("enabled: false", "kind:", 0)
	expect("podLabels: {team: storage}", `"team": "storage"`, 3)
	expect("podIds: {enabled: false}", "(runAsUser|runAsGroup|fsGroup):", 0)
	expect("podIds: {runAsUser: 1000730000, runAsGroup: 0}", "(runAsUser: 1000730000|runAsGroup: 0|fsGroup: 65532)\n", 9)
}

// Goal: each port can have its own issuer. With tls.peer.issuerRef, only the peers' certificate is valid for a peer.
func separatesPorts(t *testing.T, k *kubernetes) {
	certificate := regexp.MustCompile(`(?s)commonName: db-kontiki-(\w+)-tls\s+dnsNames: (\S+).*?issuerRef: {"name":"(\w+)"}`)
	for values, expected := range map[string]string{
		"tls.issuerRef.name=a,tls.peer.issuerRef.name=a":        "client a peer a",
		"tls.peer.issuerRef.name=a,tls.client.issuerRef.name=b": "client b peer a",
		"tls.peer.issuerRef.name=b":                             "peer b",
	} {
		rendered, err := k.helm(append([]string{"template", "db", chartPath}, sets(image, noPassword, "tls.client.enabled=true", values)...)...)
		check(t, err)
		allowed := regexp.MustCompile(`--peer-cert-allowed-hostname=(\S+)`).FindStringSubmatch(rendered)[1]
		var issuers []string
		for _, found := range certificate.FindAllStringSubmatch(rendered, -1) {
			issuers = append(issuers, found[1], found[3])
			if strings.Contains(found[0], `ipAddresses: ["127.0.0.1","::1"]`) != (found[1] == "client") {
				t.Errorf("only the client port must have the loopback addresses: %s", found[0])
			}
			var issued x509.Certificate
			check(t, json.Unmarshal([]byte(found[2]), &issued.DNSNames))
			if (issued.VerifyHostname(allowed) == nil) != (found[1] == "peer") {
				t.Errorf("peers need %s, and the %s certificate has %s", allowed, found[1], found[2])
			}
		}
		if strings.Join(issuers, " ") != expected {
			t.Errorf("%s renders the issuers %v", values, issuers)
		}
	}
}
