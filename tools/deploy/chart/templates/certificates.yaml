{{- $name := include "kontiki.name" . }}
{{- $tls := .Values.tls }}
{{- if and (not $tls.client.enabled) (or $tls.client.secretName $tls.client.issuerRef $tls.client.requireCertificates) }}
{{- fail "tls.client.secretName, tls.client.issuerRef and tls.client.requireCertificates need tls.client.enabled=true" }}
{{- end }}
{{- if and $tls.client.requireCertificates (not (or $tls.client.secretName $tls.client.issuerRef $tls.issuerRef)) }}
{{- fail "tls.client.requireCertificates needs a CA that can sign for clients: set tls.client.secretName or tls.client.issuerRef" }}
{{- end }}

{{- /* Hosts of each Secret that the user does not provide. */}}
{{- $pods := printf "*.%s" (include "kontiki.peerDomain" .) }}
{{- $wanted := dict }}
{{- if not $tls.peer.secretName }}
{{- $_ := set $wanted (include "kontiki.peerSecret" .) (list $pods) }}
{{- end }}
{{- if and $tls.client.enabled (not $tls.client.secretName) }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.svc" $service) (include "kontiki.clientHost" .) $pods "localhost" }}
{{- $_ := set $wanted (include "kontiki.clientSecret" .) $hosts }}
{{- end }}

{{- range $secret, $hosts := $wanted }}
---
{{- $isPeer := eq $secret (include "kontiki.peerSecret" $) }}
{{- /* Clients of a TCP gateway dial these. They replace no generated Secret, because its CA would change too. */}}
{{- $addresses := ternary (list) (list "127.0.0.1" "::1") $isPeer }}
{{- $issuer := (ternary $tls.peer $tls.client $isPeer).issuerRef | default $tls.issuerRef }}
{{- if $issuer }}
{{- if $isPeer }}
{{- $hosts = append $hosts (include "kontiki.peerDomain" $) }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $secret }}
  labels:
    {{- include "kontiki.labels" $ | nindent 4 }}
spec:
  secretName: {{ $secret }}
  commonName: {{ $secret }}
  dnsNames: {{ toJson $hosts }}
  {{- with $addresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
  issuerRef: {{ toJson $issuer }}
{{- else }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $secret }}
  labels:
    {{- include "kontiki.labels" $ | nindent 4 }}
  annotations:
    kontiki/hosts: {{ join "," $hosts | quote }}
type: kubernetes.io/tls
{{- $old := lookup "v1" "Secret" $.Release.Namespace $secret }}
{{- if eq (dig "metadata" "annotations" "kontiki/hosts" "" $old) (join "," $hosts) }}
data: {{ toJson $old.data }}
{{- else }}
{{- $ca := genCAWithKey (printf "%s-ca" $secret) 3650 (genPrivateKey "ecdsa") }}
{{- $own := genSignedCertWithKey $secret $addresses $hosts 3650 $ca (genPrivateKey "ecdsa") }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $own.Cert }}
  tls.key: {{ b64enc $own.Key }}
{{- end }}
{{- end }}
{{- end }}
