{{/* Name of the StatefulSet and of the client Service, and prefix of all other names. */}}
{{- define "kontiki.name" -}}
{{- $name := contains "kontiki" .Release.Name | ternary .Release.Name (printf "%s-kontiki" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,44}$" $name) -}}
{{- fail (printf "the name %s must begin with a letter, and have no dots and at most 45 characters: choose another release name" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "kontiki.peerDomain" -}}
{{ include "kontiki.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kontiki.clientHost" -}}
{{ include "kontiki.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kontiki.clientScheme" -}}
{{ .Values.tls.client.enabled | ternary "https" "http" }}
{{- end }}

{{- define "kontiki.peerSecret" -}}
{{ .Values.tls.peer.secretName | default (printf "%s-peer-tls" (include "kontiki.name" .)) }}
{{- end }}

{{- define "kontiki.clientSecret" -}}
{{ .Values.tls.client.secretName | default (printf "%s-client-tls" (include "kontiki.name" .)) }}
{{- end }}

{{/*
Name of the Secret with the generated root password, or nothing. A release that has its ConfigMap never gets a new one,
because its clients have no password. Unlike .Release.IsInstall, that rule covers an upgrade after a failed installation.
`helm upgrade --reuse-values` from an older chart has no value `generate`.
*/}}
{{- define "kontiki.generatedRootSecret" -}}
{{- if and .Values.rootPassword.generate (not .Values.rootPassword.secretName) -}}
{{- $name := printf "%s-root" (include "kontiki.name" .) -}}
{{- if lookup "v1" "Secret" .Release.Namespace $name -}}
{{- $name -}}
{{- else if not (lookup "v1" "Secret" .Release.Namespace "") -}}
{{- /* With access to the cluster, even a list without items is not empty. */ -}}
{{- fail "the chart cannot look up its root password, as with `helm template`, Argo CD or --dry-run=client, and would generate another one each time: set rootPassword.secretName to your own Secret, or rootPassword.generate=false to run without a password" -}}
{{- else if not (lookup "v1" "ConfigMap" .Release.Namespace (include "kontiki.name" .)) -}}
{{- $name -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Name of the Secret with the root password, or nothing, and its key. */}}
{{- define "kontiki.rootSecret" -}}
{{ .Values.rootPassword.secretName | default (include "kontiki.generatedRootSecret" .) }}
{{- end }}

{{- define "kontiki.rootKey" -}}
{{ empty .Values.rootPassword.secretName | ternary "password" .Values.rootPassword.key }}
{{- end }}

{{- define "kontiki.releaseLabels" -}}
app.kubernetes.io/name: kontiki
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kontiki.memberLabels" -}}
{{ include "kontiki.releaseLabels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* Labels of a pod, except its component. */}}
{{- define "kontiki.podLabels" -}}
{{ include "kontiki.releaseLabels" . }}
{{- range $key, $value := .Values.podLabels }}
{{- if hasKey (include "kontiki.memberLabels" $ | fromYaml) $key }}
{{- fail (printf "remove %s from podLabels: the chart selects its pods by that label" $key) }}
{{- end }}
{{ quote $key }}: {{ quote $value }}
{{- end }}
{{- end }}

{{- define "kontiki.labels" -}}
{{ include "kontiki.releaseLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Fields that the pods of members and of backups share. */}}
{{- define "kontiki.pod" -}}
automountServiceAccountToken: false
# A Service named kontiki would add variables that begin with KONTIKI_.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- /* `helm upgrade --reuse-values` from an older chart has no such values. */}}
  {{- $ids := .Values.podIds | default dict }}
  {{- if dig "enabled" true $ids }}
  {{- range list "runAsUser" "runAsGroup" "fsGroup" }}
  {{ . }}: {{ dig . 65532 $ids | int64 }}
  {{- end }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Fields that their containers share. It ends inside securityContext. */}}
{{- define "kontiki.container" -}}
{{- $repository := required "set image.repository to your registry's copy of the image" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [kontiki]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "kontiki.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}

{{/* Flags, variables and volume by which a backup reaches the cluster. */}}
{{- define "kontiki.backupArgs" -}}
- --endpoints={{ include "kontiki.clientScheme" . }}://{{ include "kontiki.clientHost" . }}:2379
{{- if .Values.tls.client.enabled }}
- --cacert=/etc/kontiki/client/ca.crt
{{- end }}
{{- if .Values.tls.client.requireCertificates }}
- --cert=/etc/kontiki/client/tls.crt
- --key=/etc/kontiki/client/tls.key
{{- end }}
{{- if include "kontiki.rootSecret" . }}
- --user=root
{{- end }}
{{- end }}

{{- define "kontiki.backupEnv" -}}
{{- with include "kontiki.rootSecret" . -}}
env:
  - name: ETCDCTL_PASSWORD
    valueFrom:
      secretKeyRef: {name: {{ quote . }}, key: {{ include "kontiki.rootKey" $ | quote }}}
{{- end }}
{{- end }}

{{- define "kontiki.backupVolume" -}}
- name: client
  secret:
    secretName: {{ include "kontiki.clientSecret" . | quote }}
    defaultMode: 288 # 0440
    {{- if not .Values.tls.client.requireCertificates }}
    items:
      - {key: ca.crt, path: ca.crt}
    {{- end }}
{{- end }}
