# docs/reference/helm.md explains these values. Those marked "required" have no default.

image:
  # repository: registry.example.com/fairlead    # required; build it with `make image`
  # tag: v1.0.0                                  # required
  pullPolicy: IfNotPresent
  pullSecrets: []

database:
  # A Secret that holds the URL postgres://USER:PASSWORD@HOST/DATABASE.
  # secretName: fairlead-database                # required
  secretKey: url

bucket:
  # For an S3-compatible server, append ?endpoint=URL.
  # url: s3://fairlead-prod                      # required
  # The AWS region. EKS sets it for service accounts that have an IAM role.
  region: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, if there is no IAM role.
  credentialsSecret: ""

keys:
  # A Secret with ca.crt, ca.key and secret.key. By default, the chart generates one at the first
  # install. Set this if your tool renders the chart without access to the cluster, as Argo CD does.
  existingSecret: ""
  # The roots with which pods verify the control plane: the ca.crt of existingSecret or, after a CA
  # rotation, the output of `fairlead cluster ca bundle`. By default, ca.crt is read from the cluster.
  caCertificate: ""

# GKE Autopilot forbids the agents' hostPath and the node proxy, so the chart leaves them out there.
# autopilot: true    # by default, it is detected

# Fairlead's region, such as eu-west. It cannot be changed after the first start.
region: ""

# The source for this Kubernetes cluster.
source:
  name: local
  # The namespaces in which Services are discovered. Empty means all.
  namespaces: []
  # Lets the control plane patch the Deployments in those namespaces. It pauses and undoes the rollouts of those that have
  # the annotation fairlead.dev/auto-rollback=true.
  autoRollback: false

# Lets the cluster configure Fairlead with Gateway API and custom resources; see docs/reference/controller.md.
# The control plane may then read any Secret. Enable it in only one release of a cluster.
controller:
  enabled: false
  # The GatewayClass to create. Each of its Gateways gets pods and a Service with the values under gateway.
  gatewayClass: fairlead

# More manifests for `fairlead apply`, such as sources, sinks and identity bindings.
manifests: []
# - apiVersion: fairlead.dev/v1
#   kind: Source
#   metadata: {name: ecs-prod}
#   spec: {ecs: {cluster: prod, aws: {region: us-east-1}}}

clusterDomain: cluster.local
logLevel: info
logFormat: json

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Each component below also accepts serviceAccountAnnotations, podAnnotations, podLabels,
# nodeSelector, tolerations, affinity, priorityClassName, extraArgs, extraEnv, extraVolumes and
# extraVolumeMounts.

control:
  replicas: 3
  # The addresses of an existing control plane, as HOST:PORT. The chart then runs none, and needs
  # keys.caCertificate and a source.name of its own instead of a database and a bucket.
  external: []
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  # serviceAccountAnnotations:
  #   eks.amazonaws.com/role-arn: arn:aws:iam::123456789012:role/fairlead
  service:
    type: ClusterIP
    annotations: {}

relay:
  enabled: true
  replicas: 2
  resources:
    requests: {cpu: 100m, memory: 128Mi}

gateway:
  enabled: true
  replicas: 2
  resources:
    requests: {cpu: 250m, memory: 128Mi}
  # How long a terminating gateway keeps accepting connections, until load balancers have removed it.
  # A rolling update also waits this long after each new gateway is ready.
  shutdownDelaySeconds: 10
  # How long it then waits for requests in flight.
  drainSeconds: 30
  # A Secret of type kubernetes.io/tls. It enables HTTPS on port 443 of the Service.
  tlsSecret: ""
  # Whether plain HTTP is redirected for the certificate's host names. Turn it off behind a load balancer that ends TLS.
  httpsRedirect: true
  # Networks whose clients may use built-in names, such as NAME.localhost and those from the agents' DNS. Include no
  # address from which nodes or load balancers forward outside connections without naming the client.
  localNetworks: []
  service:
    type: ClusterIP
    annotations: {}

agent:
  enabled: true
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  # Pods can reach only the agent on their own node, so it runs on all nodes.
  tolerations:
  - operator: Exists
  # A Secret whose key "tokens" has lines of WORKLOAD TOKEN. xDS clients without a token are anonymous.
  tokensSecret: ""
  # Lines of WORKLOAD SERVICE=IP:PORT, which add upstreams to running Envoys.
  upstreams: []
  # Agents keep their identity and cache below this directory of their node, so that a replaced pod works
  # during a control-plane outage. They then run as root, without capabilities. It is not used if it is
  # empty, or if the namespace's label enforces the baseline or restricted Pod Security Standard.
  hostPath: /var/lib/fairlead-agent
  service:
    # A fixed address, for CoreDNS to forward to.
    clusterIP: ""

# Lets pods call services by name. It runs as root on each node's network, with NET_ADMIN, and lists pods. It
# uses the agent's service account and hostPath.
proxy:
  # enabled: true    # by default, it runs if the runtime does and the namespace allows it
  # The addresses that each node takes for services. The name server for pods is at .53.
  network: 198.19.128.0/17
  # The kubelet's --root-dir. With the runtime, the proxy reads the certificates of its pods there.
  kubeletDir: /var/lib/kubelet
  # The port of /metrics and the probes, on the node's address.
  opsPort: 7706
  # How long connections stay open through a pod that an update has replaced.
  drainSeconds: 3600
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  tolerations:
  - operator: Exists

prober:
  enabled: true
  # Run two for each zone.
  replicas: 2
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# Runs Fairlead's services, jobs and pools as pods; see docs/reference/kubernetes-runtime.md.
runtime:
  enabled: false
  # The name for `fairlead deploy --runtime`. It cannot be changed. The default is source.name.
  name: ""
  # Whether it becomes the region's default runtime. This has no effect with control.external.
  default: true
  # An existing namespace for workloads that name none. By default, the chart creates RELEASE-apps, with the
  # following Pod Security Standard, and does not delete it.
  namespace: ""
  podSecurityStandard: baseline
  # What else workloads may use. An entry is VALUE, or VALUE=WORKLOAD for the workloads that match a pattern.
  allow:
    namespaces: []           # they must exist
    serviceAccounts: []
    nodeLabels: []           # keys, besides kubernetes.io/* and topology.kubernetes.io/*
    taints: []               # keys
    extendedResources: []    # such as nvidia.com/gpu
    claims: []               # existing PersistentVolumeClaims, as [NAMESPACE/]NAME
  # The claims that the runtime creates for volumes. The defaults are the cluster's class, and 10Gi.
  volumes:
    storageClass: ""
    size: ""
  # A PersistentVolumeClaim for the runtime's state. With one, a replaced runtime can start during a
  # control-plane outage.
  existingClaim: ""
  # Runs a second pod, which takes over if the first one's node fails. It excludes existingClaim.
  standby: false
  # The nodes' ports on which the proxies accept mutual TLS for its pods. No other server may use them.
  portRange: 20000-29999
  # Labels the objects that the runtime owns. The default follows from the release's name and namespace.
  clusterID: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}
