{{/* At most 52 characters: Kubernetes appends a hash to a StatefulSet's name and uses that as a label. */}}
{{- define "bifro.name" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name (include "bifro.app" .)) (contains (.Values.nameOverride | default "bifro") .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | lower | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "bifro.app" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* The DNS name of the headless Service. Those of the pods are below it. */}}
{{- define "bifro.domain" -}}
{{ include "bifro.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.cluster.domain }}
{{- end }}

{{- define "bifro.selector" -}}
app.kubernetes.io/name: {{ include "bifro.app" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of the pods that run `bifroctl`. The Services must not select them. */}}
{{- define "bifro.toolSelector" -}}
app.kubernetes.io/name: {{ include "bifro.app" . }}-tool
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Name, namespace and labels. Takes (list $ SUFFIX_OF_THE_NAME MORE_LABELS...). */}}
{{- define "bifro.metadata" -}}
{{- $root := first . -}}
{{- $labels := include "bifro.selector" $root | fromYaml -}}
{{- $_ := merge $labels (dict "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service) -}}
{{- range append (slice . 2) $root.Values.commonLabels }}{{ $_ := merge $labels (. | default dict) }}{{ end -}}
name: {{ include "bifro.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- toYaml $labels | nindent 2 }}
{{- end }}

{{- define "bifro.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "bifro.name" .) "default" .Values.serviceAccount.create) }}
{{- end }}

{{/*
The Secret with the API key. It is empty if config.admin.key_file names the key. The hooks need one of the two, because
a user can create a key at any time, and then the API refuses requests without one.
*/}}
{{- define "bifro.keySecret" -}}
{{- $own := printf "%s-admin" (include "bifro.name" .) -}}
{{- if .Values.apiKey.existingSecret -}}
  {{- .Values.apiKey.existingSecret -}}
{{- else if not (dig "admin" "key_file" "" .Values.config) -}}
  {{- /* Argo CD and `helm template` look nothing up, so they would generate another key each time. */ -}}
  {{- $isKept := or (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") (not .Values.cluster.existingSecret) -}}
  {{- if not (and .Values.apiKey.create $isKept) -}}
    {{- fail "the pods need an API key to stop safely: set apiKey.existingSecret to a Secret whose key `key` has 16 characters or more" -}}
  {{- end -}}
  {{- $own -}}
{{- end -}}
{{- end }}

{{/* The container port of a listener. Fixed, so that the Service can have one below 1024. */}}
{{- define "bifro.port" -}}
{{ get (dict "tcp" 1883 "ws" 8083 "tls" 8883 "wss" 8084) . }}
{{- end }}

{{- define "bifro.image" -}}
{{- $image := .Values.image -}}
{{ $image.repository }}{{ if $image.digest }}@{{ $image.digest }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end }}
{{- end }}
