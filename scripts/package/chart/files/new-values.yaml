# The defaults of the values that 0.4 lacks, for `helm upgrade --reuse-values`. A test keeps them equal to values.yaml.
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
image: {digest: ""}
cluster: {acceptedSecret: ""}
apiKey: {create: true, existingSecret: ""}
checkFirst: true
salvage: false
extraArgs: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
extraInitContainers: []
extraContainers: []
service:
  labels: {}
  loadBalancerClass: ""
  loadBalancerIP: ""
  loadBalancerSourceRanges: []
  extraPorts: []
backup:
  enabled: false
  schedule: "0 2 * * *"
  keep: 7
  size: 20Gi
  storageClass: ""
  existingClaim: ""
  restoreArgs: [/backups]
  resources:
    requests: {cpu: 100m, memory: 256Mi}
serviceAccount: {create: true, name: "", annotations: {}}
rbac: {create: true}
prometheusRule: {enabled: false, labels: {}}
grafanaDashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}
affinity: {}
