{{/* Changes that would harm the running release. `helm template` looks nothing up, and so never fails here. */}}

{{/* Fails if the release has pods under another name. The new ones would have empty volumes. */}}
{{- define "bifro.refuseRenaming" -}}
{{- $name := include "bifro.name" . -}}
{{- if and .Release.IsUpgrade .Chart.IsRoot -}}
  {{- range lookup "apps/v1" "StatefulSet" .Release.Namespace "" | dig "items" list -}}
    {{- if and (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name) (ne .metadata.name $name) -}}
      {{- fail (printf "the name cannot change from %s to %s, because the volumes have it: restore nameOverride and fullnameOverride" .metadata.name $name) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Fails if the preStop hooks could not finish a step down. */}}
{{- define "bifro.refuseUnsafeScaling" -}}
{{- $name := include "bifro.name" . -}}
{{- $from := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- $to := int .Values.replicas -}}
{{- if and (lt $to $from) (gt $to 0) -}}
  {{- $refusal := printf "cannot lower replicas from %d to %d" $from $to -}}
  {{- range $ordinal := until $from -}}
    {{- $podName := printf "%s-%d" $name $ordinal -}}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName -}}
    {{- $ready := false -}}
    {{- range dig "status" "conditions" list $pod -}}
      {{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = not $pod.metadata.deletionTimestamp }}{{ end -}}
    {{- end -}}
    {{- /* A pod that leaves and is not ready has been drained, has never started, or is down: it hands nothing over. */ -}}
    {{- if and (lt $ordinal $to) (not $ready) -}}
      {{- fail (printf "%s: %s would have to take data, but is not ready. Wait for it, or repair it" $refusal $podName) -}}
    {{- else if and (ge $ordinal $to) $ready -}}
      {{- if not (contains "\"name\":\"live\"" (toJson $pod.spec.volumes)) -}}
        {{- fail (printf "%s: %s runs an older chart. Upgrade with replicas=%d first" $refusal $podName $from) -}}
      {{- else if not $.Values.rbac.create -}}
        {{- if eq (include "bifro.serviceAccount" $) "default" $name -}}
          {{- fail (printf "%s: without rbac.create, %s cannot learn that it leaves. Run `bifroctl node drain` in it first" $refusal $podName) -}}
        {{- end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Fails if restarted pods and the others would not accept each other's secrets. */}}
{{- define "bifro.refuseSplittingSecret" -}}
{{- $name := include "bifro.name" . -}}
{{- $next := list (.Values.cluster.existingSecret | default $name) .Values.cluster.acceptedSecret | compact -}}
{{- $count := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int -}}
{{- range $ordinal := until (ternary $count 0 (gt $count 1)) -}}
  {{- $podName := printf "%s-%d" $name $ordinal -}}
  {{- $mounted := dict -}}
  {{- range lookup "v1" "Pod" $.Release.Namespace $podName | dig "spec" "volumes" list -}}
    {{- $_ := set $mounted .name (dig "secret" "secretName" "" .) -}}
  {{- end -}}
  {{- $running := list $mounted.cluster $mounted.accepted | compact -}}
  {{- /* Two Secrets may have the same content. */ -}}
  {{- $contents := dict "next" list "running" list -}}
  {{- range $side, $secrets := dict "next" $next "running" $running -}}
    {{- range $secrets -}}
      {{- $content := lookup "v1" "Secret" $.Release.Namespace . | dig "data" "secret" (b64enc .) | b64dec | trim -}}
      {{- $_ := set $contents $side (append (get $contents $side) $content) -}}
    {{- end -}}
  {{- end -}}
  {{- if $running -}}
    {{- if not (has (first $contents.next) $contents.running) -}}
      {{- fail (printf "%s would refuse the secret in %s: first set cluster.acceptedSecret=%s, and wait for the rollout" $podName (first $next) (first $next)) -}}
    {{- else if not (has (first $contents.running) $contents.next) -}}
      {{- fail (printf "%s still uses the secret in %s: set cluster.acceptedSecret=%s until the rollout is complete" $podName (first $running) (first $running)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
