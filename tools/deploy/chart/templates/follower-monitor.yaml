{{- $backup := .Values.continuousBackup | default dict }}
{{- if and $backup.target .Values.serviceMonitor.enabled }}
{{- $name := printf "%s-follower" (include "kontiki.name" .) }}
{{- $labels := include "kontiki.labels" . | fromYaml | merge (dict) .Values.serviceMonitor.labels | toJson }}
{{- $series := printf `{namespace="%s", service="%s"}` .Release.Namespace $name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
    app.kubernetes.io/component: follower
spec:
  clusterIP: None
  # The metrics matter most while the pod is not ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "kontiki.releaseLabels" . | nindent 4 }}
    app.kubernetes.io/component: follower
  ports:
    - {name: metrics, port: 2390, targetPort: metrics}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels:
      {{- include "kontiki.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: follower
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  groups:
    - name: {{ $name }}
      rules:
        - alert: KontikiBackupFailing
          # Also fires without any series, such as while the follower exits at each start.
          expr: absent(kontiki_backup_restorable{{ $series }} == 1 and kontiki_backup_lag_seconds{{ $series }} < 300)
          for: 10m
          labels: {severity: critical, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: The continuous backup is down, behind or not restorable. The log of {{ $name }} has the cause.
{{- end }}
