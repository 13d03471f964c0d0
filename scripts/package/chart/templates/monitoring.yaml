{{- include "bifro.completeValues" . }}
{{- if .Values.serviceMonitor.enabled }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.adminFrom) }}
  {{- fail "the network policy would block Prometheus: name its namespace or pods in networkPolicy.adminFrom" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "bifro.metadata" (list $ "" .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "bifro.selector" . | nindent 6 }}
      app.kubernetes.io/component: headless
  endpoints:
    - port: admin
      interval: {{ .Values.serviceMonitor.interval }}
      {{- with .Values.serviceMonitor.keySecret }}
      authorization:
        credentials: {name: {{ quote . }}, key: key}
      {{- end }}
      # One job for each cluster, and instances that keep their names when their addresses change.
      relabelings:
        - {targetLabel: job, replacement: {{ .Release.Namespace }}/{{ include "bifro.name" . }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "bifro.metadata" (list $ "" .Values.prometheusRule.labels) | nindent 2 }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
  {{- if .Values.backup.enabled }}
    - name: bifro-uring-backups
      rules:
        - alert: BifroBackupMissing
          expr: max by (job) (bifro_api_backup_timestamp_seconds{job="{{ .Release.Namespace }}/{{ include "bifro.name" . }}"}) == 0
          for: 26h
          labels: {severity: warning}
          annotations:
            summary: "No backup has succeeded yet"
            description: "Read the logs of the jobs of the backup's CronJob."
  {{- end }}
{{- end }}
{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "bifro.metadata" (list $ "-grafana" .Values.grafanaDashboard.labels) | nindent 2 }}
data:
  bifro-uring.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
