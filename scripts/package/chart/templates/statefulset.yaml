{{- include "bifro.completeValues" . }}
{{- include "bifro.refuseRenaming" . }}
{{- include "bifro.refuseUnsafeScaling" . }}
{{- include "bifro.refuseSplittingSecret" . }}
{{- $name := include "bifro.name" . }}
{{- $image := include "bifro.image" . }}
{{- $secrets := concat (list .Values.auth.passwordSecret .Values.tls.secret) .Values.extraSecrets | compact | uniq }}
{{- $reloads := or $secrets .Values.auth.acl }}
{{- $script := "/etc/bifro-uring/config/pod.sh" }}
{{- $shutdown := .Values.shutdown }}
{{- $ownSecrets := dict "cluster" (.Values.cluster.existingSecret | default $name) "accepted" .Values.cluster.acceptedSecret "admin" (include "bifro.keySecret" .) }}
{{- $hookSeconds := add $shutdown.delaySeconds $shutdown.waitSeconds (ternary $shutdown.drainSeconds 0 $shutdown.drain) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "bifro.metadata" (list $ "") | nindent 2 }}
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
        {{- merge (include "bifro.selector" . | fromYaml) .Values.podLabels .Values.commonLabels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict "kubectl.kubernetes.io/default-container" "broker") .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ include "bifro.serviceAccount" . }}
      # The older name of that field. Unless Helm knows it, a rollback to a chart without an account leaves it set.
      serviceAccount: {{ include "bifro.serviceAccount" . }}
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
        {{- range $kind, $terms := .Values.affinity }}
        {{ $kind }}: {{ toJson $terms }}
        {{- end }}
        {{- if not (hasKey .Values.affinity "podAntiAffinity") }}
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $peers }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
        {{- end }}
      containers:
        - name: broker
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, {{ $script }}, run]
          {{- with .Values.extraArgs }}
          args: {{ toJson . }}
          {{- end }}
          envFrom: &sources {{ toJson .Values.extraEnvFrom }}
          env: &variables
            {{- include "bifro.env" . | nindent 12 }}
            # For `bifroctl restore -`.
            - {name: TMPDIR, value: /var/lib/bifro-uring}
            {{- with include "bifro.keySecret" . }}
            # For the hooks. A BIFROCTL_KEY from `extraEnv` may lack the right to drain.
            - name: POD_KEY
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: key}}
            {{- end }}
            {{- if not (contains "\"BIFROCTL_KEY\"" (toJson .Values.extraEnv)) }}
            {{- include "bifro.keyEnv" . | nindent 12 }}
            {{- end }}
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
                  - --delay={{ int $shutdown.delaySeconds }}
                  - --wait={{ int $shutdown.waitSeconds }}
                  {{- if $shutdown.drain }}
                  - --drain={{ int $shutdown.drainSeconds }}
                  {{- end }}
                  {{- if eq .Values.podManagementPolicy "OrderedReady" }}
                  - --in-order
                  {{- end }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/bifro-uring}
            - {name: config, mountPath: /etc/bifro-uring/config, readOnly: true}
            - {name: live, mountPath: /etc/bifro-uring/live, readOnly: true}
            - {name: account, mountPath: /var/run/secrets/bifro-uring, readOnly: true}
            {{- range $volume, $secret := $ownSecrets }}
            {{- if $secret }}
            - {name: {{ $volume }}, mountPath: /etc/bifro-uring/{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- range $index, $secret := $secrets }}
            - {name: secret-{{ $index }}, mountPath: /etc/bifro-uring/secrets/{{ $secret }}, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- if $reloads }}
        - name: reloader
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, {{ $script }}, watch]
          resources:
            limits: {cpu: 50m, memory: 32Mi}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts: *mounts
        {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      {{- if or .Values.extraInitContainers .Values.salvage }}
      initContainers:
        {{- range .Values.extraInitContainers }}
        - {{ toJson . }}
        {{- end }}
        {{- if .Values.salvage }}
        - name: salvage
          image: {{ quote $image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, {{ $script }}, run, --salvage]
          envFrom: *sources
          env: *variables
          resources: {{ toJson .Values.resources }}
          securityContext: {{ toJson .Values.securityContext }}
          volumeMounts: *mounts
        {{- end }}
      {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ $name }}{{ include "bifro.revision" . }}}
        - name: live
          configMap: {name: {{ $name }}-live}
        # For the preStop hook, apart from the usual place, where every client of Kubernetes would find it.
        - name: account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt, optional: true}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
        {{- range $volume, $secret := $ownSecrets }}
        {{- if $secret }}
        - name: {{ $volume }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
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
