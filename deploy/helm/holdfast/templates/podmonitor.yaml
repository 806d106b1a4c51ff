{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "holdfast.name" . | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- merge (include "holdfast.labels" . | fromYaml) (.Values.podMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
    # The pods of an older chart have only this port, until they are replaced.
    - port: client
      relabelings:
        - action: drop
          sourceLabels: [__meta_kubernetes_pod_annotationpresent_holdfast_metrics_port]
          regex: "true"
      {{- if .Values.tls.enabled }}
      scheme: https
      # Prometheus connects to the address of a pod, which is in no certificate.
      tlsConfig:
        {{- merge dict (.Values.podMonitor.tlsConfig | default dict) (dict "serverName" (include "holdfast.clientHost" .)) | toYaml | nindent 8 }}
      {{- end }}
{{- end }}
