# Required: an image built from deploy/Dockerfile.
image: ''
imagePullPolicy: IfNotPresent
# For the servers and the gateway. Sidecars use those of their pod.
imagePullSecrets: []

# The name of this cluster. It cannot change after the installation.
datacenter: dc1
clusterDomain: cluster.local
# Admin partitions by namespace, for namespaces that repeat service names: {staging: staging}
partitions: {}
# Your consent to the label isthmus.mesh/inject=observe. Pods in such a namespace accept plaintext, which bypasses all intentions.
allowObserve: false
# true on OpenShift, which assigns each namespace its users. Sidecars with capture still need their own.
assignedUids: false
# true in a cluster that denies traffic by default: creates NetworkPolicies for the servers and gateways.
networkPolicies: false

ca:
  # A Secret with an issuer of your company's CA, as cert-manager writes it: tls.crt, tls.key and ca.crt.
  existingSecret: ''
  # A Secret whose tls.crt is this cluster's anchor. existingSecret needs this, or useCaCrtAsAnchor.
  anchorSecret: ''
  # true makes the ca.crt above the anchor. If that is your company's root, every CA below it can issue this cluster's identities.
  useCaCrtAsAnchor: false

server:
  # Default: 1, or 3 with etcd.
  replicas: null
  etcd:
    # https://HOST:2379
    endpoints: []
    # A Secret with ca.crt, tls.crt and tls.key for etcd, and encrypt (from `isthmus keygen`).
    secretName: isthmus-etcd
  # The API server must reach this port of the pods. Private GKE clusters allow 10250.
  webhookPort: 9443
  storage: 2Gi
  storageClass: ''
  # Further agent settings: docs/configuration.md
  config: {}
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  nodeSelector: {}
  tolerations: []

sidecar:
  # false: no capture and no capabilities; apps use http_proxy or upstream ports.
  transparentProxy: true
  resources:
    requests: { cpu: 20m, memory: 96Mi }
    limits: { memory: 512Mi }

meshGateway:
  enabled: true
  replicas: 2
  # HOST:PORT for peers. Default: the address of the Service. Required for a NodePort.
  wanAddress: ''
  # A Secret of the type kubernetes.io/tls with the certificate for guests. It is mounted at /run/isthmus/guests.
  guestCertificateSecret: ''
  service:
    type: LoadBalancer
    port: 8443
    nodePort: null
    annotations: {}
    # Local preserves the addresses of clients, for X-Forwarded-For and for limits per source.
    externalTrafficPolicy: ''
    loadBalancerSourceRanges: []
  resources:
    requests: { cpu: 50m, memory: 96Mi }
  nodeSelector: {}
  tolerations: []
