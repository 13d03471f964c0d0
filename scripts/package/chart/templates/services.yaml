{{- include "bifro.completeValues" . }}
apiVersion: v1
kind: Service
metadata:
  {{- include "bifro.metadata" (list $ "" .Values.service.labels) | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy }}
  {{- end }}
  {{- range $key, $value := pick .Values.service "loadBalancerClass" "loadBalancerIP" "loadBalancerSourceRanges" }}
  {{- if $value }}
  {{- if ne $.Values.service.type "LoadBalancer" }}{{ fail (printf "service.%s needs service.type=LoadBalancer" $key) }}{{ end }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "bifro.selector" . | nindent 4 }}
  ports:
    {{- range $protocol, $listener := .Values.listeners }}
    {{- if $listener.enabled }}
    - name: mqtt-{{ $protocol }}
      port: {{ $listener.port }}
      targetPort: mqtt-{{ $protocol }}
      {{- with $listener.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
    {{- end }}
    {{- range .Values.service.extraPorts }}
    - {{ toJson . }}
    {{- end }}
---
# The dashboard and the API, on the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "bifro.metadata" (list $ "-admin") | nindent 2 }}
spec:
  selector:
    {{- include "bifro.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9091, targetPort: admin}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "bifro.metadata" (list $ "-headless" (dict "app.kubernetes.io/component" "headless")) | nindent 2 }}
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
# Lists the pods that are ready and not terminating, for a preStop hook that cannot ask Kubernetes.
apiVersion: v1
kind: Service
metadata:
  {{- include "bifro.metadata" (list $ "-ready") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "bifro.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 7946, targetPort: cluster, protocol: UDP}
