{{- with include "kontiki.generatedRootSecret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  labels:
    {{- include "kontiki.labels" $ | nindent 4 }}
  annotations:
    # Volumes and backups outlast the release, and need this password.
    helm.sh/resource-policy: keep
data:
  password: {{ lookup "v1" "Secret" $.Release.Namespace . | dig "data" "password" (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
