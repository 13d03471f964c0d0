{{- include "bifro.completeValues" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "bifro.metadata" (list $ "-live") | nindent 2 }}
data:
  {{- include "bifro.liveFiles" . | nindent 2 }}
---
# Each revision has a ConfigMap of its own, so a pod that crashes during an upgrade starts as it did before.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "bifro.metadata" (list $ (include "bifro.revision" .)) | nindent 2 }}
  annotations: {argocd.argoproj.io/sync-options: PruneLast=true}
data:
  {{- include "bifro.revisionFiles" . | nindent 2 }}

{{- /* Those of earlier revisions stay while a pod has them. */}}
{{- $name := include "bifro.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $volumes := dig "spec" "template" "spec" "volumes" list $installed }}
{{- range until (dig "spec" "replicas" 0 $installed | int) }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) }}
  {{- $volumes = concat $volumes (dig "spec" "volumes" list $pod) }}
{{- end }}
{{- $earlier := list }}
{{- range $volumes }}{{ if eq .name "config" }}{{ $earlier = append $earlier .configMap.name }}{{ end }}{{ end }}
{{- range without (uniq $earlier) (print $name (include "bifro.revision" .)) }}
{{- with lookup "v1" "ConfigMap" $.Release.Namespace . }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "bifro.metadata" (list $ (trimPrefix $name .metadata.name)) | nindent 2 }}
data: {{ toJson .data }}
{{- end }}
{{- end }}
