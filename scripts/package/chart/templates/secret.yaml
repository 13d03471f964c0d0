{{- if not .Values.cluster.existingSecret }}
{{- /* An upgrade must keep the secret, or restarted pods could not talk to the others. */}}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (include "bifro.name" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
# Where the lookup finds nothing, as in Argo CD, a new secret is refused and does not split the cluster.
immutable: true
data:
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $installed | quote }}
{{- end }}
