{{- /* A certificate belongs to the member whose name or host it has. So each pod gets its own. */}}
{{- if .Values.tls.issuer.name }}
{{- range $zone, $replicas := .Values.zones }}
{{- range $ordinal := until (int $replicas) }}
{{- $pod := printf "%s-%d" (include "holdfast.statefulSet" (list $ $zone)) $ordinal }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ quote $pod }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  secretName: {{ printf "%s-tls" $pod | quote }}
  commonName: {{ quote $pod }}
  dnsNames:
    - {{ printf "%s.%s" $pod (include "holdfast.domain" $) | quote }}
    - {{ include "holdfast.clientHost" $ | quote }}
    - {{ printf "%s.%s" (include "holdfast.clientHost" $) $.Values.clusterDomain | quote }}
    {{- if eq (include "holdfast.role" (list $ $zone)) "reader" }}
    {{- $readers := printf "%s-readers.%s.svc" (include "holdfast.name" $) $.Release.Namespace }}
    - {{ quote $readers }}
    - {{ printf "%s.%s" $readers $.Values.clusterDomain | quote }}
    {{- end }}
    # For kubectl port-forward.
    - localhost
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef:
    {{- toYaml $.Values.tls.issuer | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
