{{- include "bifro.completeValues" . }}
{{- /* This much is found without a pod, and so also by `helm template`. */}}
{{- range $index, $line := .Values.auth.acl | default "" | trimPrefix "\ufeff" | splitList "\n" }}
  {{- if not (regexMatch `^(#|$|"?(allow|deny)\b)` (trim $line)) }}
    {{- fail (printf "auth.acl, line %d: a rule begins with allow or deny: %s" (add1 $index) $line) }}
  {{- end }}
{{- end }}

{{- if .Values.checkFirst }}
{{- $name := printf "%s-check" (include "bifro.name" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "bifro.metadata" (list $ "-check") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- include "bifro.revisionFiles" . | nindent 2 }}
  {{- include "bifro.liveFiles" . | nindent 2 }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ include "bifro.toolLabels" . }}
  annotations:
    linkerd.io/inject: disabled
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "bifro.toolPod" . | nindent 2 }}
      command: [sh, /etc/bifro-uring/config/pod.sh, check]
      env:
        {{- include "bifro.env" . | nindent 8 }}
        {{- range deepCopy (.Values.extraEnv | default list) }}
        {{- range pick (.valueFrom | default dict) "secretKeyRef" "configMapKeyRef" }}
          {{- $_ := set . "optional" true }}
        {{- end }}
        - {{ toJson . }}
        {{- end }}
      {{- $sources := deepCopy .Values.extraEnvFrom }}
      {{- range $sources }}{{ range pick . "secretRef" "configMapRef" }}{{ $_ := set . "optional" true }}{{ end }}{{ end }}
      envFrom: {{ toJson $sources }}
      resources:
        limits: {cpu: 100m, memory: 256Mi}
      volumeMounts:
        - {name: config, mountPath: /etc/bifro-uring/config, readOnly: true}
        - {name: config, mountPath: /etc/bifro-uring/live, readOnly: true}
  volumes:
    - name: config
      configMap: {name: {{ $name }}}
{{- end }}
