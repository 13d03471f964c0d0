{{/* A value as inline TOML. Helm's toToml writes the integers of a values file as floats. */}}
{{- define "bifro.toml" -}}
{{- $parts := list -}}
{{- if kindIs "map" . -}}
  {{- range $key, $value := . -}}
    {{- if not (kindIs "invalid" $value) }}{{ $parts = append $parts (printf "%q = %s" $key (include "bifro.toml" $value)) }}{{ end -}}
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
{{- if not (kindIs "invalid" $value) }}
{{ ternary $key (quote $key) (regexMatch "^[a-z0-9_]+$" $key) }} = {{ include "bifro.toml" $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* node.toml, the same for all pods. */}}
{{- define "bifro.config" -}}
{{- $any := ternary "[::]" "0.0.0.0" (eq .Values.cluster.ipFamily "IPv6") -}}
{{- $seeds := list -}}
{{- /* Each pod replaces them with its own. They ignore `replicas`, whose change must restart no pod. */ -}}
{{- range until (int .Values.cluster.seeds) -}}
  {{- $seeds = append $seeds (printf "%s-%d.%s:7946" (include "bifro.name" $) . (include "bifro.domain" $)) -}}
{{- end -}}
{{- $config := dict
  "node" (dict "data_dir" "/var/lib/bifro-uring/data")
  "admin" (dict "bind" (printf "%s:9091" $any))
  "cluster" (dict "bind" (printf "%s:7946" $any) "seeds" $seeds "secret_file" "/etc/bifro-uring/cluster/secret")
  "auth" (dict) -}}
{{- if .Values.cluster.acceptedSecret -}}
  {{- $_ := set $config.cluster "accepted_secret_file" "/etc/bifro-uring/accepted/secret" -}}
{{- end -}}
{{- if include "bifro.keySecret" . }}{{ $_ := set $config.admin "key_file" "/etc/bifro-uring/admin/key" }}{{ end -}}
{{- with .Values.auth.passwordSecret -}}
  {{- $_ := set $config.auth "password_file" (dict "path" (printf "/etc/bifro-uring/secrets/%s/passwords" .)) -}}
{{- end -}}
{{- if .Values.auth.anonymous }}{{ $_ := set $config.auth "anonymous" (dict "loopback_only" false) }}{{ end -}}
{{- if .Values.auth.acl }}{{ $_ := set $config "acl" (dict "file" "/etc/bifro-uring/live/acl.conf") }}{{ end -}}
{{- if or (dig "admin" "bind" "" .Values.config) (dig "cluster" "bind" "" .Values.config) (dig "node" "data_dir" "" .Values.config) -}}
  {{- fail "the pod's ports and volume depend on admin.bind, cluster.bind and node.data_dir: remove them from config" -}}
{{- end -}}
{{- if dig "admin" "tls" "" .Values.config -}}
  {{- fail "the pod's probes and hooks call the admin endpoint without TLS: remove admin.tls from config" -}}
{{- end -}}
{{- range $name, $table := mergeOverwrite $config (omit (deepCopy .Values.config) "listener" "queue" "connector") }}
[{{ $name }}]
{{- include "bifro.table" $table }}
{{- end }}
{{- $listens := .Values.config.listener }}
{{- range $protocol, $listener := .Values.listeners }}
{{- if $listener.enabled }}
{{- $listens = true }}
{{- $bind := printf "%s:%s" $any (include "bifro.port" $protocol) }}
{{- $table := dict "protocol" $protocol "bind" $bind "auth" (list "users" "configured") }}
{{- if has $protocol (list "tls" "wss") }}
  {{- $secret := required (printf "listeners.%s needs a certificate: set tls.secret" $protocol) $.Values.tls.secret }}
  {{- $stem := printf "/etc/bifro-uring/secrets/%s/tls" $secret }}
  {{- $_ := set $table "tls" (dict "certificate" (print $stem ".crt") "key" (print $stem ".key")) }}
{{- end }}
[[listener]]
{{- include "bifro.table" (mergeOverwrite $table (deepCopy ($listener.config | default dict))) }}
{{- end }}
{{- end }}
{{- range $name, $tables := pick .Values.config "listener" "queue" "connector" }}
{{- range $tables }}
[[{{ $name }}]]
{{- include "bifro.table" . }}
{{- end }}
{{- end }}
{{- if not $listens }}{{ fail "no listener is enabled: set listeners.tcp.enabled or another one" }}{{ end }}
{{- if and .Values.tls.secret (not (or .Values.listeners.tls.enabled .Values.listeners.wss.enabled)) }}
  {{- fail "no listener uses tls.secret: set listeners.tls.enabled or listeners.wss.enabled" }}
{{- end }}
{{- end }}

{{/* What a pod keeps as long as it exists. */}}
{{- define "bifro.revisionFiles" -}}
node.toml: |
  {{- include "bifro.config" . | trim | nindent 2 }}
pod.sh: |
  {{- .Files.Get "files/pod.sh" | replace "\r" "" | trim | nindent 2 }}
{{- end }}

{{/* The end of the name of the ConfigMap with those files. */}}
{{- define "bifro.revision" -}}
-{{ include "bifro.revisionFiles" . | sha256sum | trunc 8 }}
{{- end }}

{{/* What changes while a pod runs. Rules that are removed stay, because the pods of an earlier revision read them. */}}
{{- define "bifro.liveFiles" -}}
replicas: {{ .Values.replicas | int | quote }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (print (include "bifro.name" .) "-live") }}
{{- with .Values.auth.acl | default (dig "data" "acl.conf" "" $installed) }}
acl.conf: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The settings that differ between pods. */}}
{{- define "bifro.env" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_DOMAIN
  value: {{ include "bifro.domain" . }}
{{- if not (hasKey (.Values.config.cluster | default dict) "seeds") }}
- name: POD_SEEDS
  value: {{ .Values.cluster.seeds | int | quote }}
{{- end }}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
# Not the pod's name, which may still resolve to its previous address.
- name: BIFRO_CLUSTER__ADVERTISE
  value: "{{ ternary "[$(POD_IP)]" "$(POD_IP)" (eq .Values.cluster.ipFamily "IPv6") }}:7946"
# Kubernetes copies this label from the pod's machine. Without it the value is empty, which is no zone.
- name: BIFRO_CLUSTER__ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
