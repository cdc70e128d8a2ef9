module kontiki/tests/kubernetes

go 1.26.0

replace kontiki/tests/member => ../go/member

require (
	golang.org/x/sync v0.24.0
	kontiki/tests/member v0.0.0
	sigs.k8s.io/yaml v1.6.0
)

require go.yaml.in/yaml/v2 v2.4.2 // indirect
