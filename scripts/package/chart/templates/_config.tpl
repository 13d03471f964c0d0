{{/* A value as inline TOML. Helm's toToml writes the integers of a values file as floats. */}}
{{- define "bifro.toml" -}}
{{- $parts := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . -}}
    {{- $parts = append $parts (printf "%q = %s" $key (include "bifro.toml" $value)) -}}
  {{- end -}}
  { {{ join ", " $parts }} }
{{- else if kindIs "slice" . -}}
  {{- range . }}{{ $parts = append $parts (include "bifro.toml" .) }}{{ end -}}
  [{{ join ", " $parts }}]
{{- else -}}
  {{ toJson . }}
{{- end -}}
{{- end }}

{{- define "bifro.table" -}}
{{- range $key, $value := . }}
{{ ternary $key (quote $key) (regexMatch "^[a-z0-9_]+$" $key) }} = {{ include "bifro.toml" $value }}
{{- end }}
{{- end }}

{{/* node.toml, the same for all pods. */}}
{{- define "bifro.config" -}}
{{- $any := ternary "[::]" "0.0.0.0" (eq .Values.cluster.ipFamily "IPv6") -}}
{{- $seeds := list -}}
{{- range until (int (min .Values.replicas .Values.cluster.seeds)) -}}
  {{- $seeds = append $seeds (printf "%s:7946" (include "bifro.host" (list $ .))) -}}
{{- end -}}
{{- $config := dict
  "node" (dict "data_dir" "/var/lib/bifro-uring/data")
  "admin" (dict "bind" (printf "%s:9091" $any))
  "cluster" (dict "bind" (printf "%s:7946" $any) "seeds" $seeds "secret_file" "/etc/bifro-uring/cluster/secret")
  "auth" (dict) -}}
{{- with .Values.auth.passwordSecret -}}
  {{- $_ := set $config.auth "password_file" (dict "path" (printf "/etc/bifro-uring/secrets/%s/passwords" .)) -}}
{{- end -}}
{{- if .Values.auth.anonymous }}{{ $_ := set $config.auth "anonymous" (dict "loopback_only" false) }}{{ end -}}
{{- if .Values.auth.acl }}{{ $_ := set $config "acl" (dict "file" "/etc/bifro-uring/config/acl.conf") }}{{ end -}}
{{- if or (dig "admin" "bind" "" .Values.config) (dig "cluster" "bind" "" .Values.config) (dig "node" "data_dir" "" .Values.config) -}}
  {{- fail "the pod's ports and volume depend on admin.bind, cluster.bind and node.data_dir: remove them from config" -}}
{{- end -}}
{{- if dig "admin" "tls" "" .Values.config -}}
  {{- fail "the pod's probes and hooks call the admin endpoint without TLS: remove admin.tls from config" -}}
{{- end -}}
{{- range $name, $table := mergeOverwrite $config (deepCopy .Values.config) }}
[{{ $name }}]
{{- include "bifro.table" $table }}
{{- end }}
{{- $listens := false }}
{{- range $protocol, $listener := .Values.listeners }}
{{- if $listener.enabled }}
{{- $listens = true }}
{{- $bind := printf "%s:%s" $any (include "bifro.port" $protocol) }}
{{- $table := dict "protocol" $protocol "bind" $bind "auth" (list "configured") }}
{{- if has $protocol (list "tls" "wss") }}
  {{- $secret := required (printf "listeners.%s needs a certificate: set tls.secret" $protocol) $.Values.tls.secret }}
  {{- $stem := printf "/etc/bifro-uring/secrets/%s/tls" $secret }}
  {{- $_ := set $table "tls" (dict "certificate" (print $stem ".crt") "key" (print $stem ".key")) }}
{{- end }}
[[listener]]
{{- include "bifro.table" (mergeOverwrite $table (deepCopy $listener.config)) }}
{{- end }}
{{- end }}
{{- if not $listens }}{{ fail "no listener is enabled: set listeners.tcp.enabled or another one" }}{{ end }}
{{- if and .Values.tls.secret (not (or .Values.listeners.tls.enabled .Values.listeners.wss.enabled)) }}
  {{- fail "no listener uses tls.secret: set listeners.tls.enabled or listeners.wss.enabled" }}
{{- end }}
{{- end }}

{{/* The settings that differ between pods. */}}
{{- define "bifro.env" -}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
# Not the pod's name, which may still resolve to its previous address.
- name: BIFRO_CLUSTER__ADVERTISE
  value: "{{ ternary "[$(POD_IP)]" "$(POD_IP)" (eq .Values.cluster.ipFamily "IPv6") }}:7946"
# Kubernetes copies this label from the pod's machine. Without it the value is empty, which is no zone.
- name: BIFRO_CLUSTER__ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
