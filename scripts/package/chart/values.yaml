# Change the name in the labels, and the name of all resources. Neither can be changed after the installation.
nameOverride: ""
fullnameOverride: ""
# Labels for all resources.
commonLabels: {}

image:
  # Where you pushed the result of `scripts/package.sh image`. The default fits one loaded into kind or minikube.
  repository: localhost/bifro-uring
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:…. It replaces the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Such as [{name: registry-login}].
  pullSecrets: []

# Pods. Three survive the loss of one. To scale, change only this: see docs/kubernetes.md.
replicas: 3
# Parallel or OrderedReady. Cannot be changed after the installation.
podManagementPolicy: Parallel
# How long a restarted pod has to catch up before a rolling update takes the next one.
minReadySeconds: 15

cluster:
  # How many of the first pods are seeds: 1, 3 or 5, capped by `replicas`. Pod 0 founds the cluster when all answer.
  seeds: 3
  # Secret whose key `secret` (16 characters or more) the pods share. Default: one is generated and kept.
  # Required with Argo CD and `helm template`, which would generate a new one each time.
  existingSecret: ""
  # A second such Secret that the pods accept from each other, while you change the secret: see docs/kubernetes.md.
  acceptedSecret: ""
  # DNS domain of the Kubernetes cluster.
  domain: cluster.local
  # Family of the pods' primary addresses: IPv4 or IPv6.
  ipFamily: IPv4

# The admin key for the dashboard, `bifroctl` and the hooks in the pods, and backups.
apiKey:
  # Generate one, and keep it. With false, set existingSecret or config.admin.key_file.
  create: true
  # Secret whose key `key` (16 characters or more) is used instead. Set it with Argo CD and `helm template`.
  existingSecret: ""

# The users that you create in the dashboard or with `bifroctl users add` can always log in. These admit more clients,
# and so does a provider in config.auth.
auth:
  # Secret whose key `passwords` is a file written by `bifroctl passwd` or mosquitto_passwd.
  passwordSecret: ""
  # Admit clients without credentials, from anywhere.
  anonymous: false
  # Access rules, as text. Default: clients may do everything.
  acl: ""

tls:
  # Secret of type kubernetes.io/tls, for the listeners tls and wss. Mounted at /etc/bifro-uring/secrets/NAME.
  secret: ""

# `port` is that of the Service. You can add `nodePort`.
# `config` takes keys of a [[listener]] in node.toml, such as {auth: [jwt]}.
listeners:
  tcp: {enabled: true, port: 1883, config: {}}
  ws: {enabled: false, port: 8083, config: {}}
  tls: {enabled: false, port: 8883, config: {}}
  wss: {enabled: false, port: 8084, config: {}}

# Tables of node.toml, merged over what the chart sets. A change restarts the pods one by one.
# queue, connector and listener are lists.
config:
  node:
    # 0 would start a shard for every core of the machine, unless there is a CPU limit.
    cores: 2
    # Pinning helps only with exclusive cores (the kubelet's static CPU policy).
    pin: false
    shutdown_deadline_s: 30
  tenant_defaults:
    # A client that moves to another pod has not failed.
    no_will_at_shutdown: true

# Before an installation or upgrade, a pod checks `config`, `listeners` and `auth.acl` with the new image.
checkFirst: true
# Each pod runs `bifro-uring --salvage` before it starts. This is for a single pod whose data is damaged.
salvage: false

# Names of more Secrets to mount at /etc/bifro-uring/secrets/NAME, for `config` to refer to.
extraSecrets: []
# More environment variables of the broker, as in a container's `env`.
extraEnv: []
extraEnvFrom: []
# More arguments of the broker.
extraArgs: []
# More volumes of the pod, and their mounts in the broker's container.
extraVolumes: []
extraVolumeMounts: []
extraInitContainers: []
extraContainers: []

shutdown:
  # How long a terminating pod keeps serving, until load balancers have dropped it.
  delaySeconds: 5
  # How long it then keeps running at most, while a range needs it for a majority (`bifroctl node can-stop`).
  # When you scale down, the data of the pods that leave must move within this time.
  waitSeconds: 600
  # A terminating pod always hands over its clients and leaderships. With this it hands over its replicas too
  # (`bifroctl node drain`) and gets new ones after its restart. That keeps three copies among four or more pods.
  drain: false
  # How long to wait for that at most.
  drainSeconds: 300

# The volume of each pod: ext4 or XFS. Cannot be changed here after the installation.
persistence:
  size: 10Gi
  # Default: the default class.
  storageClass: ""

# The Service for MQTT clients.
service:
  type: ClusterIP
  annotations: {}
  # For NodePort and LoadBalancer. Local preserves the clients' addresses.
  externalTrafficPolicy: Local
  labels: {}
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  # For the listeners in config.listener, such as [{name: legacy, port: 1884}].
  extraPorts: []

# A CronJob that writes backups to a volume, verifies them, and removes old ones.
backup:
  enabled: false
  # In the time zone of the control plane, which is usually UTC.
  schedule: "0 2 * * *"
  keep: 7
  # The volume. `helm uninstall` keeps it.
  size: 20Gi
  storageClass: ""
  existingClaim: ""
  # What the suspended CronJob NAME-restore passes to `bifroctl restore`. A directory stands for its newest backup,
  # unless it has backups of several clusters.
  restoreArgs: [/backups]
  resources:
    requests: {cpu: 100m, memory: 256Mi}

serviceAccount:
  create: true
  # Default: the name of the release's resources, or `default` if none is created.
  name: ""
  annotations: {}
# Lets a terminating pod read its StatefulSet and namespace, to learn whether it will come back. Without that right it
# assumes a restart, so drain the pods yourself before you scale down.
rbac:
  create: true

# Closes all ports but the listeners to other pods.
networkPolicy:
  enabled: true
  # Who may reach the admin endpoint, such as Prometheus: entries of a NetworkPolicy's `from`.
  adminFrom: []

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # Secret whose key `key` is a cluster-wide API key; the role viewer is enough. Without it, the metrics hide the names
  # of tenants and queues.
  keySecret: ""
  # Labels by which your Prometheus selects ServiceMonitors.
  labels: {}
# The alerts, for the Prometheus Operator.
prometheusRule:
  enabled: false
  labels: {}
# The dashboard, as a ConfigMap for Grafana's sidecar.
grafanaDashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}

# Lets evictions take one pod at a time.
podDisruptionBudget:
  enabled: true

# The broker's memory budget is 60 % of the limit.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# Whether a machine of its own for each pod is `preferred` or `required`.
antiAffinity: preferred
# The pod's affinity. A podAntiAffinity in it replaces antiAffinity.
affinity: {}
# Whether an even spread of the pods over zones is `preferred` or `required`. topologySpreadConstraints replaces it.
zoneSpread: preferred

# These go into the pod as they are.
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  # On OpenShift set these three to null.
  runAsUser: 1883
  runAsGroup: 1883
  fsGroup: 1883
  fsGroupChangePolicy: OnRootMismatch
  # RuntimeDefault usually forbids io_uring, and the broker then uses epoll.
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
