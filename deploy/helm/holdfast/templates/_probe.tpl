{{/*
The action of a probe. Takes the path.
It uses the metrics port, which needs no client certificate and stays open while the node cannot serve.
*/}}
{{- define "holdfast.probe" -}}
httpGet:
  path: {{ . }}
  port: metrics
timeoutSeconds: 5
{{- end }}
