{{- include "bifro.completeValues" . }}
{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "bifro.metadata" (list $ "") | nindent 2 }}
spec:
  # A range has three replicas however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "bifro.selector" . | nindent 6 }}
{{- end }}
