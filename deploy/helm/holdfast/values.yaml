# docs/kubernetes.md is the manual of this chart.

# Required: at least three zones, each with its number of pods. The first pod of each zone founds the cluster, so
# the names cannot change later. The numbers can.
#   zones: {eu-west-1a: 1, eu-west-1b: 1, eu-west-1c: 1}
zones: {}
# Zones whose pods are arbiters, or readers. The three zones above do not count those of readers, which may be added later.
#   roles: {eu-west-1c: arbiter, us-east-1a: reader}
roles: {}
# The label of Kubernetes nodes whose values are the names above.
zoneLabel: topology.kubernetes.io/zone
# The DNS domain of the Kubernetes cluster. It cannot change later.
clusterDomain: cluster.local

image:
  # Required: where you pushed the image of deploy/Containerfile.
  repository: ""
  # The default is the appVersion of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The volume of each pod. Kubernetes refuses a later change of these values.
storage:
  size: 10Gi
  # The default is the default class. The class needs `volumeBindingMode: WaitForFirstConsumer`.
  className: ""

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

# A backup that a new cluster restores before it serves, such as s3://backups/production?region=eu-west-1. A cluster
# that has data ignores it. `env` takes the credentials, and `config` the other settings of [restore].
restoreFrom: ""

# Further settings, as the text of a TOML file such as deploy/holdfast.toml. The chart sets the name, zone,
# addresses, data directory and certificates of each node, and the section [cluster].
config: ""
# Further environment variables, in the form of Kubernetes. Use them for secrets, such as the keys for backups.
env: []

# A PodMonitor for the Prometheus Operator. It scrapes port 2381, which has no TLS.
podMonitor:
  enabled: false
  labels: {}

resources:
  requests:
    cpu: 500m
    memory: 1Gi
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
