{{- if .Values.serviceMonitor.enabled }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.adminFrom) }}
  {{- fail "the network policy would block Prometheus: name its namespace or pods in networkPolicy.adminFrom" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "bifro.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: admin
      interval: {{ .Values.serviceMonitor.interval }}
      # One job for each cluster, and instances that keep their names when their addresses change.
      relabelings:
        - {targetLabel: job, replacement: {{ .Release.Namespace }}/{{ include "bifro.name" . }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
