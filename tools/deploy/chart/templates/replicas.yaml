{{- $name := include "kontiki.name" . }}
{{- $before := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "replicas" "1" | atoi }}
{{- $least := add1 (div $before 2) }}
{{- if and (lt (int .Values.replicas) $least) (not .Values.skipScaleDownCheck) }}
{{- fail (printf "replicas=%v would stop the majority of %d members before any is removed: set %d or more, wait until the others are removed, and repeat. To get a single member, restore a backup" .Values.replicas $before $least) }}
{{- end }}
# The members read this number while they run. As an argument it would need a rolling update, which waits for new pods
# to be ready, while these wait for a leader with the new number.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
data:
  replicas: {{ quote .Values.replicas }}
