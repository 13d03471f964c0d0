{{/* How long the higher pods must be gone before a terminating pod removes their nodes from the cluster. */}}
{{- define "bifro.absentSeconds" -}}
{{ min 30 (dig "cluster" "eviction_grace_s" 30 .Values.config) }}
{{- end }}

{{/* Fails if the preStop hooks could not finish a step down. `helm template` looks nothing up, and so never fails. */}}
{{- define "bifro.refuseUnsafeScaling" -}}
{{- $name := include "bifro.name" . -}}
{{- $from := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- $to := int .Values.replicas -}}
{{- if lt $to $from -}}
  {{- $refusal := printf "cannot lower replicas from %d to %d" $from $to -}}
  {{- /* A pod that leaves and is not ready has been drained, has never started, or is down: it hands nothing over. */ -}}
  {{- $leaving := 0 -}}
  {{- range $ordinal := until $from -}}
    {{- $podName := printf "%s-%d" $name $ordinal -}}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName -}}
    {{- $ready := false -}}
    {{- range dig "status" "conditions" list $pod -}}
      {{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = not $pod.metadata.deletionTimestamp }}{{ end -}}
    {{- end -}}
    {{- if and (lt $ordinal $to) (not $ready) -}}
      {{- fail (printf "%s: %s would have to take data, but is not ready. Wait for it, or repair it" $refusal $podName) -}}
    {{- else if and (ge $ordinal $to) $ready -}}
      {{- $leaving = add1 $leaving -}}
      {{- range $pod.spec.containers -}}
        {{- if and (eq .name "broker") (not (has "run" .command)) -}}
          {{- fail (printf "%s: %s runs an older chart. Upgrade with replicas=%d first" $refusal $podName $from) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- /* With Parallel, all hooks begin at once and take turns. Each turn gets a minute to copy replicas. */ -}}
  {{- $turns := ternary $leaving (min 1 $leaving) (eq .Values.podManagementPolicy "Parallel") -}}
  {{- $needed := mul $turns (add (include "bifro.absentSeconds" .) (dig "node" "shutdown_deadline_s" 30 .Values.config) 60) -}}
  {{- /* The pods that leave keep the grace period with which they were created. */ -}}
  {{- $installed := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "scale-seconds" 0 -}}
  {{- if gt $needed (min $installed .Values.shutdown.waitSeconds) -}}
    {{- fail (printf "%s: the pods may need %d s to leave. Take smaller steps, or first raise shutdown.waitSeconds in a separate upgrade" $refusal $needed) -}}
  {{- end -}}
{{- end -}}
{{- end }}
