# For clients. It leads to the pods that are ready, except arbiters and readers.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . | quote }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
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
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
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
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
