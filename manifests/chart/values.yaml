# The values have the names of MetalLB's chart. docs/install/migrating.md lists the values of MetalLB that must change.
# values.schema.json has the type of each value.

imagePullSecrets: []
# The objects have the names of MetalLB's chart, so `helm upgrade` of a MetalLB release updates the same workloads.
nameOverride: ""
fullnameOverride: ""
loadBalancerClass: ""

# The configuration: for each kind, the name of an object and its spec (docs/guides/address-pools.md). `labels` and
# `annotations` beside the fields of the spec go into its metadata. null removes an object of an earlier values file.
#   ipAddressPools: {lan: {addresses: [192.0.2.200-192.0.2.250]}}
#   l2Advertisements: {lan: {}}
# A server without a spare address offers its own, and needs no advertisement (docs/guides/dynamic-pools.md):
#   ipAddressPools: {server: {addresses: [192.0.2.11/32]}}
# Addresses from the router, by DHCP and in the LAN's IPv6 prefix, need an L2Advertisement (docs/guides/dynamic-pools.md):
#   ipAddressPools: {home: {addresses: [0.0.0.0/32, "::200-::250"]}}
ipAddressPools: {}
# An upgrade stops if it would delete a pool that Services use or an advertisement names, or its last advertisement, unless this list names that pool.
deletePoolsInUse: []
l2Advertisements: {}
bgpAdvertisements: {}
# With `gossipFailover: true`, a router without BFD need not wait for the hold time (docs/guides/bgp.md#fail-over-without-bfd):
#   bgpPeers: {tor: {myASN: 64500, peerASN: 64501, peerAddress: 192.0.2.1, gossipFailover: true}}
bgpPeers: {}
bfdProfiles: {}
communities: {}

rbac:
  create: true

tls:
  minVersion: ""
  cipherSuites: ""
  curvePreferences: ""
  # Secrets with tls.crt and tls.key for the metrics; if empty, the pods use self-signed certificates
  controllerMetricsTLSSecret: ""
  speakerMetricsTLSSecret: ""

prometheus:
  metricsPort: 9120
  # also serve the metrics on this port over HTTP, without authentication, as MetalLB before 0.16 did on 7472; 0: off
  plainMetricsPort: 0
  scrapeAnnotations: false
  # let Prometheus' service account find the pods and read the metrics; if it already may, set rbacPrometheus: false
  rbacPrometheus: true
  serviceAccount: ""
  namespace: ""
  # enable either podMonitor or serviceMonitor; serviceMonitor also creates Services
  # podMonitor reads the key `token` of the Secret FULLNAME-scraper; with rbac.create: false, create it yourself
  podMonitor:
    enabled: false
    additionalLabels: {}
    annotations: {}
    jobLabel: app.kubernetes.io/name
    interval: null
    metricRelabelings: []
    relabelings: []
    # the pods use self-signed certificates unless tls.controllerMetricsTLSSecret and tls.speakerMetricsTLSSecret are set
    tlsConfig:
      insecureSkipVerify: true
  serviceMonitor:
    enabled: false
    controller:
      additionalLabels: {}
      annotations: {}
      # the pods use self-signed certificates unless tls.controllerMetricsTLSSecret is set
      tlsConfig:
        insecureSkipVerify: true
    speaker:
      additionalLabels: {}
      annotations: {}
      tlsConfig:
        insecureSkipVerify: true
    jobLabel: app.kubernetes.io/name
    interval: null
    metricRelabelings: []
    relabelings: []
  prometheusRule:
    enabled: false
    additionalLabels: {}
    annotations: {}
    # MetalLB's alerts; `labels` replaces their labels, and `excludePools` is a regular expression for pools to ignore
    staleConfig:
      enabled: true
      labels: {}
    configNotLoaded:
      enabled: true
      labels: {}
    addressPoolExhausted:
      enabled: true
      labels: {}
      excludePools: ""
    addressPoolUsage:
      enabled: true
      excludePools: ""
      # one alert for each threshold
      thresholds:
        - percent: 75
          labels: {severity: warning}
        - percent: 85
          labels: {severity: warning}
        - percent: 95
          labels: {severity: critical}
    bgpSessionDown:
      enabled: true
      labels: {}
    disabledAlerts: [] # names of any alerts, such as CrierFlapping
    extraAlerts: []
  # create a ConfigMap with a dashboard; Grafana's sidecar finds it by its label
  dashboard:
    enabled: false

controller:
  enabled: true
  # this chart has no webhooks; for MetalLB's webhooks use manifests/components/webhooks instead
  webhookMode: disabled
  # only one is active; with several, another takes over if it fails, and a PodDisruptionBudget keeps one running
  replicas: 1
  logLevel: info
  image:
    # `make image` and a release fill it in
    repository: ""
    tag: ""
    pullPolicy: null
  revisionHistoryLimit: 10
  strategy:
    type: RollingUpdate
  serviceAccount:
    create: true
    name: ""
    annotations: {}
  securityContext:
    runAsNonRoot: true
    runAsUser: 65534
    runAsGroup: 65534
    fsGroup: 65534
  resources:
    requests:
      cpu: 100m
      memory: 96Mi
    limits:
      memory: 512Mi
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  runtimeClassName: ""
  affinity: {}
  podAnnotations: {}
  labels: {}
  # the other probes start after this one has succeeded; on a busy node, Python needs many seconds to start
  startupProbe:
    enabled: true
    failureThreshold: 30
    initialDelaySeconds: 5
    periodSeconds: 5
    timeoutSeconds: 20
  livenessProbe:
    enabled: true
    port: 17472
    failureThreshold: 6
    initialDelaySeconds: 0
    periodSeconds: 10
    successThreshold: 1
    timeoutSeconds: 5
  readinessProbe:
    enabled: true
    port: 17472
    failureThreshold: 3
    initialDelaySeconds: 0
    periodSeconds: 5
    successThreshold: 1
    timeoutSeconds: 5
  # more flags (docs/reference/settings.md); they come last, so they override the chart's
  extraArgs: []
  # more environment variables, each with `name` and `value` or `valueFrom`; they override the chart's
  extraEnv: []
  extraContainers: []

speaker:
  enabled: true
  logLevel: info
  tolerateMaster: true
  memberlist:
    enabled: true
    mlBindPort: 7946
    mlBindAddrOverride: ""
    mlSecretKeyPath: /etc/ml_secret_key
  # name of the Secret with the gossip key; if empty, the full name of the release with -memberlist
  secretName: ""
  excludeInterfaces:
    enabled: true
  ignoreExcludeLB: false
  # seconds between two announcements of an address that has not moved; null or 0: announce only after a change
  gratuitousARPInterval: null
  # use longer gossip timeouts, for nodes in different places (WAN)
  wanConfig: false
  # reaction if another host uses a VIP: defend, yield or report
  conflictPolicy: defend
  # choose the node of each VIP by hash, as MetalLB does, instead of the node with the fewest VIPs
  metallbElection: false
  # move traffic off cordoned nodes and terminating pods; false: only off nodes that cannot serve it
  optionalMoves: true
  # Test a node whose clients fail, and move an address that fails only through that node. Firewalls and rate limits can mislead it.
  servingTests: false
  # send connections past a dead node's pods, before Kubernetes notices its death; needs netAdmin
  avoidDeadNodes: true
  # do that also for ClusterIPs and for the backends of ingress controllers; false: only for VIPs; null: true, except with loadBalancerClass
  avoidDeadNodesInCluster: null
  # end open flows to ClusterIPs, and those of ingress controllers to irreplaceable pods, after connectionWait;
  # false: once Kubernetes drops the pod
  earlyResetsInCluster: false
  # target for the time from a node's failure until others take its VIPs, 10ms to 10s; below 100ms it needs keepConnections
  failoverTime: 100ms
  # for how long a node may be silent before its pods become unready, or a takeover may reset its connections, 0s to 10s
  hiccupTime: 2s
  # open connections stay with their node when a VIP moves; with false, moves reset them, and failovers wait for hiccupTime;
  # false leaves the capabilities, so that speakers remove their program
  keepConnections: true
  # seconds of a node's silence until its VIP connections are reset, and proxies are redirected, 0 to 3600
  connectionWait: 5
  # false drops the capabilities NET_ADMIN, BPF and PERFMON, the SELinux type spc_t and both hostPath volumes, if a policy
  # forbids them; then moves reset open connections, and failovers wait for hiccupTime
  netAdmin: true
  # mount the node's /sys/fs/bpf, where a speaker leaves its flow maps for the next one; false if nodes lack that directory
  mountBPFFS: true
  # a VIP answers pings from its own subnet; true: from all clients, past the node's firewall; false: none
  answerPings: null
  # layer 2: spread the new connections of each VIP over all nodes
  balance: false
  # the pods of a Service with the annotation crier.dev/egress send from its address; the speakers may then read all pods
  egress:
    enabled: false
    # names of the IPAddressPools from whose addresses pods may send; empty: all
    pools: []
  image:
    # `make image` and a release fill it in
    repository: ""
    tag: ""
    pullPolicy: null
  revisionHistoryLimit: 10
  updateStrategy:
    type: RollingUpdate
  serviceAccount:
    create: true
    name: ""
    annotations: {}
  # added to the security context that the pod needs (docs/reference/security.md)
  securityContext: {}
  resources:
    requests:
      cpu: 100m
      memory: 96Mi
    limits:
      memory: 512Mi
  nodeSelector: {}
  tolerations: []
  priorityClassName: system-node-critical
  affinity: {}
  runtimeClassName: ""
  podAnnotations: {}
  labels: {}
  livenessProbe:
    enabled: true
    port: 17472
    failureThreshold: 6
    initialDelaySeconds: 0
    periodSeconds: 10
    successThreshold: 1
    timeoutSeconds: 5
  readinessProbe:
    enabled: true
    port: 17472
    failureThreshold: 3
    initialDelaySeconds: 0
    periodSeconds: 5
    successThreshold: 1
    timeoutSeconds: 5
  startupProbe:
    enabled: true
    failureThreshold: 30
    initialDelaySeconds: 5
    periodSeconds: 5
    timeoutSeconds: 20
  # has no effect: this chart does not install FRR's daemons; for those use manifests/components/frr instead
  frr:
    enabled: false
  # more flags (docs/reference/settings.md); they come last, so they override the chart's
  extraArgs: []
  # more environment variables, each with `name` and `value` or `valueFrom`; they override the chart's
  extraEnv: []
  extraContainers: []

# if a node dies, take its pods out of all Services in a few seconds instead of most of a minute; needs Kubernetes 1.30
podFailover:
  enabled: false
  # do nothing while more nodes, or more than a third of all nodes, are down
  maxNodesDown: 3

# `helm uninstall` leaves the CRDs, and so the objects that the release has not created
crds:
  enabled: true

# This chart does not install FRR-K8s, which MetalLB uses for BGP by default. Crier has its own BGP.
frrk8s:
  enabled: false
  # use a separately installed FRR-K8s for BGP; if namespace is empty, it is in the namespace of the release
  external: false
  namespace: ""
  # let FRR-K8s read the passwords of BGP peers itself; their Secrets must be in its namespace
  secretPassthrough: false

migration:
  # let an upgrade from MetalLB's chart delete its FRR-K8s although that is in use, which ends all BGP sessions at once and
  # deletes all FRRConfigurations; docs/install/migrating.md#frr-k8s describes a way without this outage
  removeFrrK8s: false

networkpolicies:
  enabled: false
  defaultDeny: false
  # port of the API server that the controller's policy allows; null: any port
  apiPort: null
