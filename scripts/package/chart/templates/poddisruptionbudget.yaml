{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
spec:
  # A range has three replicas however many pods there are.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "bifro.selector" . | nindent 6 }}
{{- end }}
