{{/* The name of the cluster and of its client Service. All other names start with it. */}}
{{- define "holdfast.name" -}}
{{ .Release.Name }}{{ if not (contains "holdfast" .Release.Name) }}-holdfast{{ end }}
{{- end }}

{{/* The StatefulSet of a zone. Takes (list $ ZONE). */}}
{{- define "holdfast.statefulSet" -}}
{{ include "holdfast.name" (first .) }}-{{ last . | lower | replace "_" "-" | replace "." "-" }}
{{- end }}

{{/* The host of a pod is its name, a dot and this domain. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The host of the client Service. */}}
{{- define "holdfast.clientHost" -}}
{{ include "holdfast.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/*
The host that the certificates of peers must have, or nothing. Certificates that cert-manager did not make may lack it.
So a release that was installed without the list stays so, and a list in `config` or `env` takes its place.
*/}}
{{- define "holdfast.peerHost" -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "holdfast.name" .) }}
{{- $isUnlisted := and $installed (not (dig "data" "peer-host" "" $installed)) }}
{{- $hasOwnList := regexMatch "(?im)^[^#\\n]*peer_cert_allowed_" (printf "%s\n%s" .Values.config (toYaml .Values.env)) }}
{{- if or .Values.tls.issuer.name (not (or $isUnlisted $hasOwnList)) }}{{ include "holdfast.clientHost" . }}{{ end }}
{{- end }}

{{/* The role of a zone, or nothing. Takes (list $ ZONE). */}}
{{- define "holdfast.role" -}}
{{ get ((first .).Values.roles | default dict) (last .) }}
{{- end }}

{{/* The zones that have a founder, sorted and separated by spaces. Readers found nothing. */}}
{{- define "holdfast.votingZones" -}}
{{- $zones := list }}
{{- range keys .Values.zones | sortAlpha }}
{{- if ne (include "holdfast.role" (list $ .)) "reader" }}{{ $zones = append $zones . }}{{ end }}
{{- end }}
{{- join " " $zones }}
{{- end }}

{{/* The value of --initial-cluster. A node with a certificate reads http:// as https://. */}}
{{- define "holdfast.founders" -}}
{{- range $index, $zone := include "holdfast.votingZones" . | splitList " " }}
{{- $host := printf "%s-0.%s" (include "holdfast.statefulSet" (list $ $zone)) (include "holdfast.domain" $) }}
{{- if $index }},{{ end }}{{ add1 $index }}={{ $zone }}=http://{{ $host }}:2380=http://{{ $host }}:2379
{{- end }}
{{- end }}

{{/* The value of --join: the client URLs of the founders. */}}
{{- define "holdfast.join" -}}
{{- range $index, $founder := include "holdfast.founders" . | splitList "," }}
{{- if $index }},{{ end }}{{ splitList "=" $founder | last }}
{{- end }}
{{- end }}

{{/* The client URLs of the founders that serve clients, separated by commas. */}}
{{- define "holdfast.endpoints" -}}
{{- $scheme := ternary "https" "http" .Values.tls.enabled }}
{{- $urls := list }}
{{- range $zone := include "holdfast.votingZones" . | splitList " " }}
{{- if ne (include "holdfast.role" (list $ $zone)) "arbiter" }}
{{- $set := include "holdfast.statefulSet" (list $ $zone) }}
{{- $urls = append $urls (printf "%s://%s-0.%s:2379" $scheme $set (include "holdfast.domain" $)) }}
{{- end }}
{{- end }}
{{- join "," $urls }}
{{- end }}

{{/* The size in the claim template of a zone. Kubernetes refuses to change it, so the first one stays. Takes (list $ ZONE). */}}
{{- define "holdfast.firstSize" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" (first .).Release.Namespace (include "holdfast.statefulSet" .) }}
{{- if $installed }}
{{- (first $installed.spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- else }}
{{- (first .).Values.storage.size }}
{{- end }}
{{- end }}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "holdfast.labels" -}}
{{- $chart := printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- $own := dict "app.kubernetes.io/managed-by" .Release.Service "helm.sh/chart" $chart }}
{{- merge (include "holdfast.selector" . | fromYaml) $own (.Values.commonLabels | default dict) | toYaml }}
{{- end }}
