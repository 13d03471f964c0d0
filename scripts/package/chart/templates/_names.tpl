{{/* At most 52 characters: Kubernetes appends a hash to a StatefulSet's name and uses that as a label. */}}
{{- define "bifro.name" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) (contains "bifro" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS name of a pod. Takes (list $ ORDINAL). */}}
{{- define "bifro.host" -}}
{{- $root := first . -}}
{{- $name := include "bifro.name" $root -}}
{{ $name }}-{{ last . }}.{{ $name }}-headless.{{ $root.Release.Namespace }}.svc.{{ $root.Values.cluster.domain }}
{{- end }}

{{- define "bifro.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Namespace and labels; more labels may follow it. */}}
{{- define "bifro.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "bifro.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The container port of a listener. Fixed, so that the Service can have one below 1024. */}}
{{- define "bifro.port" -}}
{{ get (dict "tcp" 1883 "ws" 8083 "tls" 8883 "wss" 8084) . }}
{{- end }}

{{- define "bifro.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}
