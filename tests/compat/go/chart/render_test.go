//go:build chart

package chart

import (
	"encoding/json"
	"fmt"
	"maps"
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
		"ConfigMap PodDisruptionBudget Secret Service Service StatefulSet": nil,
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
		"continuousBackup.target=s3://a,continuousBackup.secretName=s3": "set continuousBackup.caSecretName",
	} {
		_, err := k.helm(append([]string{"template", "db", chartPath}, sets(image, value)...)...)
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
	check(t, r.apply("upgrade", "clusterDomain=example.org"))
	if certificate() == first {
		t.Fatal("the certificate is still for the old domain")
	}
}
