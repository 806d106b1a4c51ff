{{- /* The Job that runs files/rollout.sh, and its rights. They cover only the objects of this release, by name. */}}
{{- $hooks := .Values.hooks | default dict }}
{{- if and (dig "rollout" true $hooks) (not .Values.maintenance) }}
{{- $name := printf "%s-rollout" (include "holdfast.name" .) }}
{{- $canary := $hooks.canary | default dict }}
{{- $sets := list }}
{{- $pods := list }}
{{- $claims := list }}
{{- $voters := 0 }}
{{- range $zone, $replicas := .Values.zones }}
  {{- $set := include "holdfast.statefulSet" (list $ $zone) }}
  {{- $sets = append $sets $set }}
  {{- if ne (include "holdfast.role" (list $ $zone)) "reader" }}{{ $voters = add $voters $replicas }}{{ end }}
  {{- $isResized := ne (include "holdfast.firstSize" (list $ $zone)) $.Values.storage.size }}
  {{- range $ordinal := until (int $replicas) }}
    {{- $pods = append $pods (printf "%s-%d" $set $ordinal) }}
    {{- if $isResized }}{{ $claims = append $claims (printf "data-%s-%d" $set $ordinal) }}{{ end }}
  {{- end }}
{{- end }}
# The Job writes its progress here. The chart sets no data, so an upgrade or a rollback keeps it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, patch], resourceNames: [{{ quote $name }}]}
  {{- with $claims }}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, patch], resourceNames: {{ toJson . }}}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $name }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.hook" (list . "rollout" "post-install,post-upgrade,post-rollback") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "holdfast.hookLabels" . | nindent 8 }}
      annotations: {{ $hooks.podAnnotations | default dict | toJson }}
    spec:
      restartPolicy: Never
      # The script can end at any step, and must not run beside the Job of the next upgrade.
      terminationGracePeriodSeconds: 1
      nodeSelector: {{ .Values.nodeSelector | default dict | toJson }}
      serviceAccountName: {{ quote $name }}
      {{- include "holdfast.pod" . | nindent 6 }}
      containers:
        - name: rollout
          {{- include "holdfast.container" . | nindent 10 }}
          command:
            - bash
            - -c
            - |
              {{- .Files.Get "files/rollout.sh" | nindent 14 }}
          env:
            - {name: PROGRESS, value: {{ quote $name }}}
            - {name: SETS, value: {{ join " " $sets | quote }}}
            - {name: PODS, value: {{ join " " $pods | quote }}}
            - {name: VOTERS, value: {{ quote $voters }}}
            - {name: CLAIMS, value: {{ join " " $claims | quote }}}
            - {name: SIZE, value: {{ quote .Values.storage.size }}}
            - {name: WAIT_SECONDS, value: {{ $hooks.waitSeconds | default 600 | int | quote }}}
            - {name: CANARY, value: {{ dig "enabled" true $canary | quote }}}
            - {name: CANARY_SECONDS, value: {{ $canary.seconds | default 30 | int | quote }}}
            - {name: REQUIRE_EVIDENCE, value: {{ dig "requireEvidence" false $canary | quote }}}
            - {name: HOLDFAST_ENDPOINTS, value: {{ include "holdfast.endpoints" . | quote }}}
            {{- with (.Values.auth).rootPasswordSecret }}
            - {name: HOLDFAST_USER, value: root}
            - {name: HOLDFAST_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - {name: HOLDFAST_CACERT, value: /etc/holdfast/tls/ca.crt}
            - {name: HOLDFAST_CERT, value: /etc/holdfast/tls/tls.crt}
            - {name: HOLDFAST_KEY, value: /etc/holdfast/tls/tls.key}
            {{- end }}
          resources: {{ $hooks.resources | default dict | toJson }}
          {{- if .Values.tls.enabled }}
          volumeMounts:
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: {{ printf "%s-tls" (first $pods) | quote }}, defaultMode: 0440}
          {{- end }}
{{- end }}
