{{/*
What the pods of the nodes and of the hooks have in common.
`helm upgrade --reuse-values` ignores the defaults of a newer values.yaml. So each template must work without a newer value.
*/}}

{{/* Fields of every pod. */}}
{{- define "holdfast.pod" -}}
# The variables for a Service named holdfast would look like settings.
enableServiceLinks: false
{{- range $field := list "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- /* Without OnRootMismatch, each start makes all data readable by the group. */}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.openShift }}
{{- $context = merge $context (dict "runAsUser" 2379 "runAsGroup" 2379 "fsGroup" 2379) }}
{{- end }}
securityContext: {{ mergeOverwrite $context (.Values.podSecurityContext | default dict) | toJson }}
{{- end }}

{{/* Fields of every container. */}}
{{- define "holdfast.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ quote .Values.image.pullPolicy }}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ mergeOverwrite $context (.Values.securityContext | default dict) | toJson }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The metadata of a hook's Job. A Job that has failed stays until the next run. Takes (list $ NAME EVENTS). */}}
{{- define "holdfast.hook" -}}
{{- $ := first . -}}
name: {{ printf "%s-%s" (include "holdfast.name" $) (index . 1) | quote }}
namespace: {{ quote $.Release.Namespace }}
labels:
  {{- include "holdfast.labels" $ | nindent 2 }}
annotations:
  helm.sh/hook: {{ last . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  helm.sh/hook-output-log-policy: hook-failed
{{- end }}

{{/* The labels of a hook's pod. The Services and the disruption budget must not select it. */}}
{{- define "holdfast.hookLabels" -}}
{{ set (include "holdfast.labels" . | fromYaml) "app.kubernetes.io/name" "holdfast-hook" | toYaml }}
{{- end }}

{{/* The environment of a node. Takes (list $ ZONE). */}}
{{- define "holdfast.nodeEnv" -}}
{{- $zone := last . }}
{{- $role := include "holdfast.role" . }}
{{- $ := first . }}
{{- $name := include "holdfast.name" $ }}
{{- $tls := $.Values.tls }}
{{- $host := printf "$(POD_NAME).%s" (include "holdfast.domain" $) -}}
env:
  - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
  - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
  - {name: FOUNDERS, value: {{ include "holdfast.founders" $ | quote }}}
  - {name: JOIN, value: {{ include "holdfast.join" $ | quote }}}
  # `holdfast recover` copies the log, and only the volume is writable and large enough.
  - {name: TMPDIR, value: /var/lib/holdfast}
  - {name: HOLDFAST_CONFIG, value: /etc/holdfast/config/holdfast.toml}
  - {name: HOLDFAST_CLUSTER_NAME, value: {{ quote $name }}}
  - {name: HOLDFAST_ETCD_VERSION, value: {{ $.Values.etcdVersion | default "newest" | quote }}}
  - {name: HOLDFAST_NODE_NAME, value: "$(POD_NAME)"}
  - {name: HOLDFAST_NODE_ZONE, value: {{ quote $zone }}}
  {{- with $role }}
  - {name: HOLDFAST_NODE_ROLE, value: {{ . }}}
  {{- end }}
  - {name: HOLDFAST_NODE_DATA_DIR, value: /var/lib/holdfast/data}
  - {name: HOLDFAST_NODE_ADVERTISE_CLIENT_URL, value: "http://{{ $host }}:2379"}
  - {name: HOLDFAST_NODE_ADVERTISE_PEER_URL, value: "http://{{ $host }}:2380"}
  {{- if $tls.enabled }}
  - {name: HOLDFAST_TLS_CERT_FILE, value: "/etc/holdfast/tls/$(POD_NAME)/tls.crt"}
  - {name: HOLDFAST_TLS_KEY_FILE, value: "/etc/holdfast/tls/$(POD_NAME)/tls.key"}
  - {name: HOLDFAST_TLS_PEER_CERT_FILE, value: "$(HOLDFAST_TLS_CERT_FILE)"}
  - {name: HOLDFAST_TLS_PEER_KEY_FILE, value: "$(HOLDFAST_TLS_KEY_FILE)"}
  - {name: HOLDFAST_TLS_PEER_TRUSTED_CA_FILE, value: "/etc/holdfast/tls/$(POD_NAME)/ca.crt"}
  {{- with include "holdfast.peerHost" $ }}
  # Only the certificates of this release have this host. Others of the same CA cannot use the peer port.
  - {name: HOLDFAST_TLS_PEER_CERT_ALLOWED_HOSTNAME, value: {{ quote . }}}
  {{- end }}
  {{- if $tls.clientCertAuth }}
  - {name: HOLDFAST_TLS_TRUSTED_CA_FILE, value: "$(HOLDFAST_TLS_PEER_TRUSTED_CA_FILE)"}
  - {name: HOLDFAST_TLS_CLIENT_CERT_AUTH, value: "true"}
  {{- end }}
  # For holdfastctl in the container.
  - {name: HOLDFAST_ENDPOINTS, value: "https://{{ $host }}:2379"}
  - {name: HOLDFAST_CACERT, value: "$(HOLDFAST_TLS_PEER_TRUSTED_CA_FILE)"}
  - {name: HOLDFAST_CERT, value: "$(HOLDFAST_TLS_CERT_FILE)"}
  - {name: HOLDFAST_KEY, value: "$(HOLDFAST_TLS_KEY_FILE)"}
  {{- end }}
  {{- with ($.Values.auth).rootPasswordSecret }}
  # For holdfastctl in the container.
  - {name: HOLDFAST_USER, value: root}
  - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}}
  {{- end }}
  {{- with ($.Values.backup).to }}
  - {name: HOLDFAST_BACKUP_TO, value: {{ quote . }}}
  {{- end }}
  {{- with $.Values.restoreFrom }}
  - {name: HOLDFAST_RESTORE_FROM, value: {{ quote . }}}
  {{- end }}
  {{- with $.Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with ($.Values.backup).credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
{{- end }}
