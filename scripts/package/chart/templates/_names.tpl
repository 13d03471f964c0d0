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
The Secret with the API key, if there is one. An upgrade adds none, because that would lock out the users' scripts. Nor
does Argo CD, which looks nothing up, and so would generate a new key each time.
*/}}
{{- define "bifro.keySecret" -}}
{{- $own := printf "%s-admin" (include "bifro.name" .) -}}
{{- if .Values.apiKey.existingSecret -}}
  {{- .Values.apiKey.existingSecret -}}
{{- else if and .Values.apiKey.create (not (dig "admin" "key_file" "" .Values.config)) -}}
  {{- $isNew := and .Release.IsInstall (not .Values.cluster.existingSecret) -}}
  {{- /* To Helm, the second attempt of an installation is an upgrade. So is a new subchart. */ -}}
  {{- if lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt" -}}
    {{- $isNew = not (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "bifro.name" .)) -}}
  {{- end -}}
  {{- if or $isNew (lookup "v1" "Secret" .Release.Namespace $own) }}{{ $own }}{{ end -}}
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
