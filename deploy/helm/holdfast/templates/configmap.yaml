apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "holdfast.name" . | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
data:
  holdfast.toml: {{ quote .Values.config }}
  # For the proxy in the pods of applications.
  endpoints: {{ include "holdfast.endpoints" . | quote }}
  # An upgrade is refused if it would change this list.
  founders: {{ include "holdfast.founders" . | quote }}
  # An upgrade reads from this whether the release has the list of peers.
  peer-host: {{ include "holdfast.peerHost" . | quote }}
