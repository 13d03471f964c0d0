{{/* Adds the new values that `--reuse-values` leaves out. Each template begins with this. */}}
{{- define "bifro.completeValues" -}}
{{- include "bifro.fillIn" (list .Values (.Files.Get "files/new-values.yaml" | fromYaml) 1) -}}
{{- /* Helm deletes a key that a values file leaves empty. */ -}}
{{- include "bifro.fillIn" (list .Values (dict "config" dict "podAnnotations" dict "podLabels" dict "extraSecrets" list) 0) -}}
{{- end }}

{{/* Takes (list VALUES DEFAULTS DEPTH). `merge` would replace a false. */}}
{{- define "bifro.fillIn" -}}
{{- $values := first . -}}
{{- range $key, $default := index . 1 -}}
  {{- if not (hasKey $values $key) -}}
    {{- $_ := set $values $key $default -}}
  {{- else if and (kindIs "map" $default) (last $) -}}
    {{- include "bifro.fillIn" (list (get $values $key) $default 0) -}}
  {{- end -}}
{{- end -}}
{{- end }}
