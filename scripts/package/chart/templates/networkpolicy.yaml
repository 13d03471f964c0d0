{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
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
    {{- with .Values.networkPolicy.adminFrom }}
    - from: {{ toJson . }}
      ports:
        - port: 9091
    {{- end }}
{{- end }}
