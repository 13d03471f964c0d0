# Switches on what the defaults leave off, for the chart's tests.
replicas: 5
podManagementPolicy: OrderedReady
image: {repository: registry.example.com/bifro-uring, tag: test, pullSecrets: [{name: login}]}
cluster: {seeds: 5, existingSecret: shared, acceptedSecret: next, ipFamily: IPv6}
auth:
  passwordSecret: users
  anonymous: true
  acl: |
    allow all user=alice #
tls: {secret: certificate}
listeners:
  tcp: {config: {connections_max: 2000000}}
  ws: {enabled: true, nodePort: 30083}
  tls: {enabled: true, config: {tls: {min_version: "1.3"}}}
  wss: {enabled: true, port: 443}
config:
  queue: [{name: jobs, filters: [jobs/#]}]
  connector: [{name: hook, kind: http, filters: [events/#], url: "http://hook.example.com/in"}]
  listener: [{protocol: tcp, bind: "[::]:1884", auth: [users]}]
  tenant:
    example.com: {retain_enabled: false, quota: {total_session_memory_bytes: 10000000000}}
extraSecrets: [users, keys]
extraEnv: [{name: RUST_BACKTRACE, value: "1"}]
shutdown: {drain: true}
persistence: {storageClass: fast}
service:
  type: LoadBalancer
  annotations: {example.com/internal: "true"}
  loadBalancerSourceRanges: [192.0.2.0/24]
  extraPorts: [{name: legacy, port: 1884}]
networkPolicy:
  adminFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
serviceMonitor: {enabled: true, labels: {release: prometheus}}
antiAffinity: required
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: dedicated, operator: Exists}]
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {team: iot}}
priorityClassName: high
podAnnotations: {example.com/owner: iot}
podLabels: {team: iot}
nameOverride: mqtt
commonLabels: {example.com/cost-centre: "7"}
apiKey: {existingSecret: admin-key}
backup: {enabled: true, storageClass: cheap}
salvage: true
prometheusRule: {enabled: true, labels: {release: prometheus}}
grafanaDashboard: {enabled: true}
serviceAccount: {name: broker, annotations: {example.com/role: broker}}
extraArgs: [--cores, "2"]
extraEnvFrom: [{secretRef: {name: settings}}]
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /scratch}]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: Exists}]}]
