# One budget covers all zones, because any two pods may be voters of one keyspace.
# A pod counts as available only while /readyz says that it is a reachable, caught-up voter.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "holdfast.name" . | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
