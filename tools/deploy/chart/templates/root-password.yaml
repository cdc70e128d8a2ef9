{{- /*
A hook is no part of a revision, so a rollback or an uninstallation leaves the Secret alone.
An upgrade deletes a Secret that the last revision lists, as those of 0.5.0 do, unless it has the policy `keep`. So a Secret
that has lost this annotation is created again, with its data.
*/}}
{{- $name := printf "%s-root" (include "kontiki.name" .) }}
{{- $old := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $wasGenerated := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $old) .Release.Name }}
{{- if or (include "kontiki.generatedRootSecret" .) (and $wasGenerated (eq $name (.Values.rootPassword.secretName | default ""))) }}
{{- if ne (dig "metadata" "annotations" "helm.sh/resource-policy" "" $old) "keep" }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "kontiki.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/resource-policy: keep
data: {{ $old.data | default (dict "password" (randAlphaNum 32 | b64enc)) | toJson }}
{{- end }}
{{- end }}
