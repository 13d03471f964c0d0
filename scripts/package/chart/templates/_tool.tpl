{{/* The labels of a pod that ends. A sidecar of a service mesh would keep it from that. */}}
{{- define "bifro.toolLabels" -}}
{{ merge (include "bifro.toolSelector" . | fromYaml) (dict "sidecar.istio.io/inject" "false") .Values.podLabels .Values.commonLabels | toJson }}
{{- end }}

{{/* The spec of such a pod, up to the fields of its container that all have. */}}
{{- define "bifro.toolPod" -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
containers:
  - name: bifroctl
    image: {{ include "bifro.image" . | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    terminationMessagePolicy: FallbackToLogsOnError
    securityContext: {{ toJson .Values.securityContext }}
{{- end }}

{{- define "bifro.keyEnv" -}}
{{- with include "bifro.keySecret" . -}}
- name: BIFROCTL_KEY
  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: key}}
{{- end }}
{{- end }}
