{{- include "bifro.completeValues" . }}
{{- $name := include "bifro.name" . }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ include "bifro.toolLabels" . }}
  annotations:
    linkerd.io/inject: disabled
    helm.sh/hook: test
spec:
  {{- include "bifro.toolPod" . | nindent 2 }}
      command: [sh, -exc]
      args:
        - |
          # DNS keeps the old address of a pod for a while.
          retry() { for _ in $(seq 20); do "$@" && return; sleep 3; done; "$@"; }
          {{- range until (int .Values.replicas) }}
          retry bifroctl health --ready --url {{ $name }}-{{ . }}.{{ include "bifro.domain" $ }}:9091
          {{- end }}
          {{- range .Values.listeners }}
          {{- if .enabled }}
          retry bifroctl pod reach {{ $name }}:{{ .port }}
          {{- end }}
          {{- end }}
          {{- if include "bifro.keySecret" . }}
          # Exit code 5 says that a former node is still listed. All pods have answered above.
          cluster() { bifroctl cluster || [ $? -eq 5 ]; }
          retry cluster
          {{- end }}
      env:
        - {name: BIFROCTL_URL, value: "{{ $name }}-admin:9091"}
        {{- include "bifro.keyEnv" . | nindent 8 }}
      resources:
        limits: {cpu: 100m, memory: 64Mi}
