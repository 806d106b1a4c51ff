# docs/kubernetes.md is the manual of this chart.

# Required: at least three zones, each with its number of pods. The first pod of each zone founds the cluster, so
# the names cannot change later. The numbers can.
#   zones: {eu-west-1a: 1, eu-west-1b: 1, eu-west-1c: 1}
zones: {}
# Allows one zone or one pod, and runs the pods on machines of any zone. Such a cluster may not survive a failure.
trial: false
# Zones whose pods are arbiters, or readers. The three zones above do not count those of readers, which may be added later.
#   roles: {eu-west-1c: arbiter, us-east-1a: reader}
roles: {}
# The label of Kubernetes nodes whose values are the names above.
zoneLabel: topology.kubernetes.io/zone
# The DNS domain of the Kubernetes cluster. It cannot change later.
clusterDomain: cluster.local

image:
  # Required: where the image is. The chart of a published release has this value.
  repository: ""
  # The default is the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The volume of each pod.
storage:
  # It can grow later, if the class has `allowVolumeExpansion`.
  size: 10Gi
  # It cannot change later. The default is the default class. The class needs `volumeBindingMode: WaitForFirstConsumer`.
  className: ""

# The Services for clients.
service:
  type: ClusterIP
  annotations: {}
  # Keeps a client in its own zone while that has a ready pod, from Kubernetes 1.31 on. "" spreads clients over all zones.
  trafficDistribution: PreferClose

tls:
  # TLS on both ports. Each pod reads tls.crt, tls.key and ca.crt from the Secret POD-tls.
  enabled: false
  # With TLS, each client must show a certificate. Its common name is the user.
  clientCertAuth: true
  # With a name, cert-manager makes the Secrets.
  issuer:
    name: ""
    kind: Issuer
    group: cert-manager.io

auth:
  # A Secret with the key `password`. The chart adds the user root with it, and switches authentication on.
  # The password is one line. It needs `tls.enabled`, because the peer port checks certificates, and no passwords.
  rootPasswordSecret: ""
  # Allows authentication without TLS. Set it only if a NetworkPolicy or a service mesh of yours lets no other pod
  # than those of this release reach port 2380.
  networkProtectsPeerPort: false

backup:
  # Where the continuous backup goes, such as s3://backups/production?region=eu-west-1.
  to: ""
  # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. `restoreFrom` uses it too.
  credentialsSecret: ""

# A backup that a new cluster restores before it serves, such as s3://backups/production?region=eu-west-1. A cluster
# that has data ignores it. `config` takes the other settings of [restore].
restoreFrom: ""

# Further settings, as the text of a TOML file such as deploy/holdfast.toml. The chart sets the name, zone,
# addresses, data directory and certificates of each node, and the section [cluster].
config: ""
# Further environment variables, in the form of Kubernetes. Use them for secrets.
env: []
# The version of etcd that the nodes report, such as "3.5.30". `newest` is the newest one whose API Holdfast serves.
etcdVersion: newest

# Jobs that Helm runs with each install, upgrade and rollback.
hooks:
  # Checks the image and the settings before an install or upgrade changes anything.
  check: true
  # Replaces outdated pods one at a time, waits until all are ready, grows the volumes and switches authentication on.
  rollout: true
  # How long the rollout waits for one step before it gives up.
  waitSeconds: 600
  # The rollout judges the first pod before it touches another. A bad verdict fails the upgrade.
  canary:
    enabled: true
    # How long that pod serves and leads. Helm's --timeout must cover it.
    seconds: 30
    # Also fails the upgrade if a check could not run, or saw too few calls.
    requireEvidence: false
  resources: {}
  podAnnotations: {}

# Pods that start from now on keep their volumes, but run no node. This is for `holdfast recover`.
maintenance: false

# A PodMonitor for the Prometheus Operator. It scrapes port 2381, which has no TLS.
podMonitor:
  enabled: false
  labels: {}

resources:
  requests:
    cpu: 500m
    memory: 1Gi
# For all objects and pods.
commonLabels: {}
podLabels: {}
# The peer port, 2380, needs plain TCP. If a service mesh treats it as HTTP or gRPC, exclude it from the mesh here.
podAnnotations: {}
nodeSelector: {}
# It is merged into the chart's own, which prefers a machine for each pod.
affinity: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
# Leaves the user and the groups of the pods to the platform. Otherwise they are 2379.
openShift: false
# These are merged into the chart's own, which meet the Pod Security Standard `restricted`.
podSecurityContext: {}
securityContext: {}
# For files that the settings name. The Job that checks the settings mounts them too.
extraVolumes: []
extraVolumeMounts: []
