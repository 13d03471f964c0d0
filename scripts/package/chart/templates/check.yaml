{{- /* This much is found without a pod, and so also by `helm template`. */}}
{{- range $index, $line := .Values.auth.acl | default "" | trimPrefix "\ufeff" | splitList "\n" }}
  {{- if not (regexMatch `^(#|$|"?(allow|deny)\b)` (trim $line)) }}
    {{- fail (printf "auth.acl, line %d: a rule begins with allow or deny: %s" (add1 $index) $line) }}
  {{- end }}
{{- end }}

{{- /* With --reuse-values, a release of an older chart lacks the value. */}}
{{- if ne (toString .Values.checkFirst) "false" }}
{{- $name := printf "%s-check" (include "bifro.name" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "bifro.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- include "bifro.files" . }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  # The Services must not select it, and a sidecar would keep it from ending.
  {{- $labels := dict "app.kubernetes.io/name" (print .Chart.Name "-check") "sidecar.istio.io/inject" "false" }}
  labels: {{ merge $labels .Values.podLabels | toJson }}
  annotations:
    linkerd.io/inject: disabled
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: {{ toJson .Values.podSecurityContext }}
  imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
  nodeSelector: {{ toJson .Values.nodeSelector }}
  tolerations: {{ toJson .Values.tolerations }}
  containers:
    - name: broker
      image: {{ include "bifro.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      command: [sh, /etc/bifro-uring/config/pod.sh, check]
      env:
        {{- include "bifro.env" . | nindent 8 }}
        {{- range deepCopy (.Values.extraEnv | default list) }}
        {{- range pick (.valueFrom | default dict) "secretKeyRef" "configMapKeyRef" }}
          {{- $_ := set . "optional" true }}
        {{- end }}
        - {{ toJson . }}
        {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      resources:
        limits: {cpu: 100m, memory: 256Mi}
      securityContext: {{ toJson .Values.securityContext }}
      volumeMounts:
        - {name: config, mountPath: /etc/bifro-uring/config, readOnly: true}
  volumes:
    - name: config
      configMap: {name: {{ $name }}}
{{- end }}
