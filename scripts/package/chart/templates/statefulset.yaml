{{- include "bifro.refuseUnsafeScaling" . }}
{{- $name := include "bifro.name" . }}
{{- $image := include "bifro.image" . }}
{{- $secrets := concat (list .Values.auth.passwordSecret .Values.tls.secret) .Values.extraSecrets | compact | uniq }}
{{- $reloads := or $secrets .Values.auth.acl }}
{{- $script := "/etc/bifro-uring/config/pod.sh" }}
{{- $shutdown := .Values.shutdown }}
{{- $hookSeconds := add $shutdown.delaySeconds $shutdown.waitSeconds (ternary $shutdown.drainSeconds 0 $shutdown.drain) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "bifro.name" . }}
  {{- include "bifro.metadata" . | nindent 2 }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ .Values.replicas }}
  podManagementPolicy: {{ .Values.podManagementPolicy }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "bifro.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "bifro.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- /* `replicas` caps the seeds, but a change of it must restart no pod. */}}
        {{- $uncapped := set (deepCopy .Values) "replicas" .Values.cluster.seeds }}
        {{- $config := include "bifro.config" (dict "Values" $uncapped "Release" .Release "Chart" .Chart) }}
        {{- $checksum := dict "checksum/config" (sha256sum $config) }}
        {{- merge $checksum .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- if $reloads }}
      shareProcessNamespace: true
      {{- end }}
      terminationGracePeriodSeconds: {{ add $hookSeconds (dig "node" "shutdown_deadline_s" 30 .Values.config) 30 }}
      securityContext: {{ toJson .Values.podSecurityContext }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- range $key := list "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- $peers := dict "matchLabels" (include "bifro.selector" . | fromYaml) }}
      {{- if not .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.zoneSpread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: {{ toJson $peers }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $peers }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      containers:
        - name: broker
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, {{ $script }}, run]
          env:
            {{- include "bifro.env" . | nindent 12 }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range $protocol, $listener := .Values.listeners }}
            {{- if $listener.enabled }}
            - {name: mqtt-{{ $protocol }}, containerPort: {{ include "bifro.port" $protocol }}}
            {{- end }}
            {{- end }}
            - {name: admin, containerPort: 9091}
            - {name: cluster, containerPort: 7946, protocol: UDP}
          startupProbe:
            exec: {command: [sh, {{ $script }}, started]}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            {{- if eq .Values.podManagementPolicy "OrderedReady" }}
            exec: {command: [sh, {{ $script }}, ready-in-order]}
            {{- else }}
            httpGet: {path: /readyz, port: admin}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - {{ $script }}
                  - stop
                  - {{ quote $shutdown.delaySeconds }}
                  {{- if $shutdown.drain }}
                  - {{ quote $shutdown.drainSeconds }}
                  {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/bifro-uring}
            - {name: config, mountPath: /etc/bifro-uring/config, readOnly: true}
            - {name: cluster, mountPath: /etc/bifro-uring/cluster, readOnly: true}
            {{- range $index, $secret := $secrets }}
            - {name: secret-{{ $index }}, mountPath: /etc/bifro-uring/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
        {{- if $reloads }}
        - name: reloader
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, {{ $script }}, reload-on-change]
          resources:
            limits: {cpu: 50m, memory: 32Mi}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts: *mounts
        {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
        - name: cluster
          secret: {secretName: {{ .Values.cluster.existingSecret | default $name | quote }}, defaultMode: 0440}
        {{- range $index, $secret := $secrets }}
        - name: secret-{{ $index }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.persistence.size }}}
