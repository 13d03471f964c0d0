apiVersion: v1
kind: Service
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  selector:
    {{- include "bifro.selector" . | nindent 4 }}
  ports:
    {{- range $protocol, $listener := .Values.listeners }}
    {{- if $listener.enabled }}
    - {name: mqtt-{{ $protocol }}, port: {{ $listener.port }}, targetPort: mqtt-{{ $protocol }}}
    {{- end }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bifro.name" . }}-headless
  {{- include "bifro.metadata" . | nindent 2 }}
    app.kubernetes.io/component: headless
spec:
  clusterIP: None
  # Pods must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "bifro.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9091, targetPort: admin}
    - {name: cluster, port: 7946, targetPort: cluster, protocol: UDP}
---
# Lists the pods that are ready and not terminating, for the preStop hook.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bifro.name" . }}-ready
  {{- include "bifro.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "bifro.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 7946, targetPort: cluster, protocol: UDP}
