{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kontiki.name" . }}
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
spec:
  # Two members need each other. A lone member is down during any drain, and must not block it.
  maxUnavailable: {{ eq (int .Values.replicas) 2 | ternary 0 1 }}
  selector:
    matchLabels:
      {{- include "kontiki.memberLabels" . | nindent 6 }}
{{- end }}
