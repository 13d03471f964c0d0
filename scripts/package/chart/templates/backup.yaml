{{- include "bifro.completeValues" . }}
{{- if .Values.backup.enabled }}
{{- if not (include "bifro.keySecret" .) }}
  {{- fail "backups need an API key: set apiKey.existingSecret to a Secret whose key `key` has 16 characters or more" }}
{{- end }}
{{- $name := include "bifro.name" . }}
{{- $backup := .Values.backup }}
{{- if not $backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "bifro.metadata" (list $ "-backups") | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ $backup.size }}}
---
# `helm install --wait` waits for the claim. With WaitForFirstConsumer, the claim is bound only when a pod mounts it.
{{- $binder := include "bifro.backupBinder" . }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- /* The pod of a Job cannot change, so another pod needs another name. */}}
  {{- $metadata := include "bifro.metadata" (list $ "") | fromYaml }}
  {{- set $metadata "name" (printf "%s-bind-%s" (trunc 44 $name | trimSuffix "-") (sha256sum $binder | trunc 8)) | toYaml | nindent 2 }}
spec:
  template:
    {{- $binder | nindent 4 }}
{{- end }}
{{- /* The second never runs by itself: `kubectl create job --from` copies it. */}}
{{- range $verb, $arguments := dict "backup" (list "/backups" "--keep" (int $backup.keep | toString)) "restore" $backup.restoreArgs }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- /* The name of a CronJob has at most 52 characters. */}}
  {{- $metadata := include "bifro.metadata" (list $ "") | fromYaml }}
  {{- $short := ternary $name (print (trunc 38 $name) (sha256sum $name | trunc 6)) (le (len $name) 44) }}
  {{- set $metadata "name" (printf "%s-%s" $short $verb) | toYaml | nindent 2 }}
spec:
  {{- if eq $verb "backup" }}
  schedule: {{ quote $backup.schedule }}
  {{- else }}
  # The 31st of February.
  schedule: "0 0 31 2 *"
  suspend: true
  {{- end }}
  concurrencyPolicy: Forbid
  # Their logs name the files.
  successfulJobsHistoryLimit: {{ int $backup.keep }}
  jobTemplate:
    spec:
      backoffLimit: {{ eq $verb "backup" | ternary 3 0 }}
      template:
        metadata:
          labels: {{ include "bifro.toolLabels" $ }}
          annotations: {linkerd.io/inject: disabled}
        spec:
          {{- include "bifro.toolPod" $ | nindent 10 }}
              # After a new installation, the Service's name has its old address for up to a minute.
              command:
                - sh
                - -c
                - for _ in $(seq 40); do bifroctl health --ready && break; sleep 3; done; exec bifroctl {{ $verb }} "$@"
                - sh
              workingDir: /backups
              args: {{ toJson $arguments }}
              env:
                - {name: BIFROCTL_URL, value: "{{ $name }}-admin:9091"}
                {{- include "bifro.keyEnv" $ | nindent 16 }}
              resources: {{ toJson $backup.resources }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ $backup.existingClaim | default (print $name "-backups") | quote }}}
{{- end }}
{{- end }}
