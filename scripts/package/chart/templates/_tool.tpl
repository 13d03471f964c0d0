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

{{/* A pod that only mounts the volume of the backups. */}}
{{- define "bifro.backupBinder" -}}
metadata:
  labels: {{ include "bifro.toolLabels" . }}
  annotations: {linkerd.io/inject: disabled}
spec:
  {{- include "bifro.toolPod" . | nindent 2 }}
      command: [sh, -c, test -w /backups]
      resources:
        limits: {cpu: 100m, memory: 64Mi}
      volumeMounts:
        - {name: backups, mountPath: /backups}
  volumes:
    - name: backups
      persistentVolumeClaim: {claimName: {{ print (include "bifro.name" .) "-backups" | quote }}}
{{- end }}
