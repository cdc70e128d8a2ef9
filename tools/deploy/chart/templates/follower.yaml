{{- /* `helm upgrade --reuse-values` from an older chart has no such values. */}}
{{- $backup := .Values.continuousBackup | default dict }}
{{- if $backup.target }}
{{- $secret := required "set continuousBackup.secretName to a Secret with the S3 keys" $backup.secretName }}
{{- $isPlain := false }}
{{- range $backup.extraArgs }}
{{- $isPlain = or $isPlain (hasPrefix "--s3-endpoint=http://" .) }}
{{- end }}
{{- if not (or $isPlain $backup.caSecretName) }}
{{- fail "set continuousBackup.caSecretName to a Secret with the CAs of the S3 service as ca.crt: the image has no CAs" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "kontiki.name" . }}-follower
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
spec:
  replicas: 1
  # An archive admits one follower.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "kontiki.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: follower
  template:
    metadata:
      labels:
        {{- include "kontiki.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: follower
    spec:
      {{- include "kontiki.pod" . | nindent 6 }}
      containers:
        - name: follower
          {{- include "kontiki.container" . | nindent 10 }}
          args:
            - backup
            - --follow
            - {{ quote $backup.target }}
            - --listen-metrics=0.0.0.0:2390
            {{- if $backup.caSecretName }}
            - --s3-cacert=/etc/kontiki/s3/ca.crt
            {{- end }}
            {{- include "kontiki.backupArgs" . | nindent 12 }}
            {{- range $backup.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- include "kontiki.backupEnv" . | nindent 10 }}
          envFrom:
            - secretRef:
                name: {{ quote $secret }}
          ports:
            - {name: metrics, containerPort: 2390}
          # No liveness probe: the follower exits when a restart helps, and a first snapshot may take long.
          readinessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
          resources: {{ toJson $backup.resources }}
          volumeMounts:
            - {name: snapshots, mountPath: /tmp}
            {{- if $backup.caSecretName }}
            - {name: s3-ca, mountPath: /etc/kontiki/s3, readOnly: true}
            {{- end }}
            {{- if .Values.tls.client.enabled }}
            - {name: client, mountPath: /etc/kontiki/client, readOnly: true}
            {{- end }}
      volumes:
        - {name: snapshots, emptyDir: {}}
        {{- with $backup.caSecretName }}
        - name: s3-ca
          secret:
            secretName: {{ quote . }}
            items:
              - {key: ca.crt, path: ca.crt}
        {{- end }}
        {{- if .Values.tls.client.enabled }}
        {{- include "kontiki.backupVolume" . | nindent 8 }}
        {{- end }}
{{- end }}
