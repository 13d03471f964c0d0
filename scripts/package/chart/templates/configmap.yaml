apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
data:
  {{- include "bifro.files" . }}

{{- define "bifro.files" }}
  node.toml: |
    {{- include "bifro.config" . | trim | nindent 4 }}
  pod.sh: |
    {{- .Files.Get "files/pod.sh" | trim | nindent 4 }}
  last-pod: {{ include "bifro.host" (list . (sub .Values.replicas 1)) }}
  {{- /* Fewer than three pods are always needed. OrderedReady replaces no pod while another one terminates. */}}
  {{- $waits := and (ge (int .Values.replicas) 3) (eq .Values.podManagementPolicy "Parallel") }}
  wait-seconds: {{ ternary .Values.shutdown.waitSeconds 0 $waits | int | quote }}
  scale-seconds: {{ .Values.shutdown.waitSeconds | int | quote }}
  absent-seconds: {{ include "bifro.absentSeconds" . | quote }}
  policy: {{ .Values.podManagementPolicy }}
  {{- if not (hasKey (.Values.config.cluster | default dict) "seeds") }}
  seed-count: {{ min .Values.replicas .Values.cluster.seeds | quote }}
  {{- end }}
  {{- with .Values.auth.acl }}
  acl.conf: {{ toJson . }}
  {{- end }}
{{- end }}
