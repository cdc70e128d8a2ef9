{{- $name := include "kontiki.name" . }}
{{- $domain := include "kontiki.peerDomain" . }}
{{- $scheme := include "kontiki.clientScheme" . }}
{{- $tls := .Values.tls }}
{{- $root := include "kontiki.rootSecret" . }}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled=false needs `condition: kontiki.enabled` in the dependencies of the parent chart" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "kontiki.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "kontiki.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kontiki.podLabels" . | nindent 8 }}
        app.kubernetes.io/component: member
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "kontiki.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- $members := dict "matchLabels" (include "kontiki.memberLabels" . | fromYaml) }}
      {{- $term := dict "labelSelector" $members "topologyKey" .Values.antiAffinity.topologyKey }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity.mode "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $term }}
          {{- end }}
      containers:
        - name: kontiki
          {{- include "kontiki.container" . | nindent 10 }}
            {{- with .Values.ioUringSeccompProfile }}
            seccompProfile:
              type: Localhost
              localhostProfile: {{ quote . }}
            {{- end }}
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/kontiki/data
            - --replicas-file=/etc/kontiki/cluster/replicas
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ $domain }}:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).{{ $domain }}:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --peer-cert-file=/etc/kontiki/peer/tls.crt
            - --peer-key-file=/etc/kontiki/peer/tls.key
            - --peer-trusted-ca-file=/etc/kontiki/peer/ca.crt
            {{- if and $tls.client.enabled (not $tls.peer.secretName) $tls.peer.issuerRef }}
            # The client port's certificate may have the same CA. It has the names of the pods, but not this one.
            - --peer-cert-allowed-hostname={{ $domain }}
            {{- else }}
            # All pods share one certificate. Other certificates of its CA are not valid for this name.
            - --peer-cert-allowed-hostname={{ $name }}-0.{{ $domain }}
            {{- end }}
            {{- if .Values.tls.client.enabled }}
            - --cert-file=/etc/kontiki/client/tls.crt
            - --key-file=/etc/kontiki/client/tls.key
            {{- end }}
            {{- if .Values.tls.client.requireCertificates }}
            - --trusted-ca-file=/etc/kontiki/client/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- if .Values.rootPassword.secretName }}
            - --root-password-file=/etc/kontiki/root/password
            {{- else if $root }}
            - --initial-root-password-file=/etc/kontiki/root/password
            {{- end }}
            {{- with .Values.shardPrefixes }}
            - {{ printf "--shard-prefixes=%s" (join "," .) | replace "$" "$$" | quote }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Allows a day: a restart shortens neither a recovery nor the wait for other pods.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # Ready means a voter that has caught up, so a rolling update keeps the majority if all pods were ready before.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kontiki}
            - {name: cluster, mountPath: /etc/kontiki/cluster, readOnly: true}
            - {name: peer, mountPath: /etc/kontiki/peer, readOnly: true}
            {{- if .Values.tls.client.enabled }}
            - {name: client, mountPath: /etc/kontiki/client, readOnly: true}
            {{- end }}
            {{- if $root }}
            - {name: root, mountPath: /etc/kontiki/root, readOnly: true}
            {{- end }}
      volumes:
        - name: cluster
          configMap:
            name: {{ $name }}
        - name: peer
          secret:
            secretName: {{ include "kontiki.peerSecret" . | quote }}
            defaultMode: 288 # 0440
        {{- if .Values.tls.client.enabled }}
        - name: client
          secret:
            secretName: {{ include "kontiki.clientSecret" . | quote }}
            defaultMode: 288
        {{- end }}
        {{- with $root }}
        - name: root
          secret:
            secretName: {{ quote . }}
            defaultMode: 288
            {{- if not $.Values.rootPassword.secretName }}
            # Only a bootstrap needs the generated password, and fails without it.
            optional: true
            {{- end }}
            items:
              - {key: {{ include "kontiki.rootKey" $ | quote }}, path: password}
        {{- end }}
  # Kubernetes keeps the claims of removed pods. After a scale-down that lost the majority, they are the way back.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        {{- include "kontiki.claim" .Values.storage | nindent 8 }}
