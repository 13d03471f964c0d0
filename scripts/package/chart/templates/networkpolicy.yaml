{{- include "bifro.completeValues" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "bifro.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "bifro.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "bifro.selector" . | nindent 14 }}
    - ports:
        {{- range $protocol, $listener := .Values.listeners }}
        {{- if $listener.enabled }}
        - port: {{ include "bifro.port" $protocol }}
        {{- end }}
        {{- end }}
        {{- range .Values.service.extraPorts }}
        - port: {{ .targetPort | default .port }}
        {{- end }}
    {{- $tools := dict "podSelector" (dict "matchLabels" (include "bifro.toolSelector" . | fromYaml)) }}
    - from: {{ prepend (.Values.networkPolicy.adminFrom | default list) $tools | toJson }}
      ports:
        - port: 9091
{{- end }}
