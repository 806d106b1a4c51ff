{{- define "holdfast.clientService" }}
{{- $service := .Values.service | default dict }}
{{- with $service.annotations }}
  annotations: {{ toJson . }}
{{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  {{- $distribution := dig "trafficDistribution" "PreferClose" $service }}
  {{- if and $distribution (semverCompare ">=1.31.0-0" .Capabilities.KubeVersion.Version) }}
  # Kubernetes needs most of a minute to notice a lost zone. Until then, it would send clients of other zones there.
  trafficDistribution: {{ $distribution }}
  {{- end }}
{{- end -}}

# For clients. It leads to the pods that are ready, except arbiters and readers.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  {{- include "holdfast.clientService" . }}
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- if has "reader" (values (.Values.roles | default dict)) }}
---
# For the clients of readers.
apiVersion: v1
kind: Service
metadata:
  name: {{ printf "%s-readers" (include "holdfast.name" .) | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  {{- include "holdfast.clientService" . }}
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: reader}
{{- end }}
---
# Gives each pod its DNS name. Pods must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ printf "%s-peers" (include "holdfast.name" .) | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    # The failure detector's protocol is not HTTP, so a service mesh must pass this port as plain TCP.
    - {name: peer, port: 2380, targetPort: peer, appProtocol: tcp}
