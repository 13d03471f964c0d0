{{- include "bifro.completeValues" . }}
{{- $name := include "bifro.name" . }}
{{- $generated := dict }}
{{- if has $name (list (.Values.cluster.existingSecret | default $name) .Values.cluster.acceptedSecret) }}
  {{- /* Unless it is the user's own. */}}
  {{- if ne .Values.cluster.existingSecret $name }}{{ $_ := set $generated "" "secret" }}{{ end }}
{{- end }}
{{- if and (include "bifro.keySecret" .) (not .Values.apiKey.existingSecret) }}{{ $_ := set $generated "-admin" "key" }}{{ end }}
{{- range $suffix, $key := $generated }}
{{- /* An upgrade must keep the secret, or restarted pods could not talk to the others. */}}
{{- $installed := lookup "v1" "Secret" $.Release.Namespace (print $name $suffix) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "bifro.metadata" (list $ $suffix) | nindent 2 }}
# Where the lookup finds nothing, as in Argo CD, a new secret is refused and does not split the cluster.
immutable: true
data:
  {{ $key }}: {{ dig "data" $key (randAlphaNum 48 | b64enc) $installed | quote }}
{{- end }}
