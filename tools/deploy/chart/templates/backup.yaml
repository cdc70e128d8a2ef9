{{- if .Values.backup.enabled }}
{{- $name := printf "%s-backup" (include "kontiki.name" .) }}
{{- $tls := .Values.tls.client }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs would block all later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            {{- include "kontiki.podLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "kontiki.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "kontiki.container" . | nindent 14 }}
              args:
                - backup
                - /backups
                - --keep={{ .Values.backup.keep }}
                {{- include "kontiki.backupArgs" . | nindent 16 }}
              {{- include "kontiki.backupEnv" . | nindent 14 }}
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                {{- if $tls.enabled }}
                - {name: client, mountPath: /etc/kontiki/client, readOnly: true}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ .Values.backup.claimName | default $name | quote }}
            {{- if $tls.enabled }}
            {{- include "kontiki.backupVolume" . | nindent 12 }}
            {{- end }}
{{- if not .Values.backup.claimName }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "kontiki.claim" .Values.backup.storage | nindent 2 }}
{{- end }}
{{- end }}
