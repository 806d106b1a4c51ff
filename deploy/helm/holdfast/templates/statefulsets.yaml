{{- /*
One StatefulSet for each zone. Each founder must know the zones of all founders before it starts. A single
StatefulSet would leave them to the scheduler. Here the node selector makes the configured zone the real one.
*/}}
{{- $name := include "holdfast.name" . }}
{{- $tls := .Values.tls }}
{{- $founder := 0 }}
{{- range $zone := keys .Values.zones | sortAlpha }}
{{- $role := include "holdfast.role" (list $ $zone) }}
{{- if ne $role "reader" }}{{ $founder = add1 $founder }}{{ end }}
{{- $set := include "holdfast.statefulSet" (list $ $zone) }}
{{- $replicas := get $.Values.zones $zone | int }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $set }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ printf "%s-peers" $name | quote }}
  # No pod is ready without a quorum, so no pod may wait for another one to be ready.
  podManagementPolicy: Parallel
  # A rolling update would restart a pod in every zone at once, and the quorum would be lost.
  # The Job of rollout.yaml replaces the pods.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      {{- include "holdfast.selector" $ | nindent 6 }}
      holdfast/zone: {{ quote $zone }}
  template:
    metadata:
      labels:
        {{- $labels := set (include "holdfast.selector" $ | fromYaml) "holdfast/zone" $zone }}
        {{- merge $labels ($.Values.podLabels | default dict) ($.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- /* With the checksum, a StatefulSet counts the pods that run an older configuration. */}}
        {{- $own := dict "checksum/config" (sha256sum ($.Values.config | default "")) "holdfast/metrics-port" "2381" }}
        {{- merge $own ($.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      {{- $inZone := empty $.Values.trial | ternary (dict $.Values.zoneLabel $zone) dict }}
      nodeSelector: {{ merge $inZone ($.Values.nodeSelector | default dict) | toJson }}
      {{- $peers := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "holdfast.selector" $ | fromYaml)) }}
      {{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $peers)) }}
      affinity:
        {{- mergeOverwrite (dict "podAntiAffinity" $apart) ($.Values.affinity | default dict) | toYaml | nindent 8 }}
      {{- with $.Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      {{- include "holdfast.pod" $ | nindent 6 }}
      containers:
        - name: holdfast
          {{- include "holdfast.container" $ | nindent 10 }}
          {{- if $.Values.maintenance }}
          # The volume is free for `holdfast recover`. The pod never becomes ready.
          command: [sh, -c, 'trap exit TERM; sleep infinity & wait']
          {{- else }}
          # The first pod of a zone is a founder, unless it is a reader. All others join.
          command:
            - sh
            - -c
            - |
              case $POD_NAME in
                {{- if ne $role "reader" }}
                *-0) set -- --id {{ $founder }} --initial-cluster "$FOUNDERS" ;;
                {{- end }}
                *) set -- --join "$JOIN" ;;
              esac
              case $POD_IP in
                *:*) any='[::]' ;;
                *) any=0.0.0.0 ;;
              esac
              exec holdfast start --client-addr "$any:2379" --peer-addr "$any:2380" \
                --listen-metrics-urls "http://$any:2381" "$@"
          # A node may first have to replay its log or wait for a member id. It gets ten minutes.
          startupProbe:
            {{- include "holdfast.probe" "/livez" | nindent 12 }}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            {{- include "holdfast.probe" "/livez" | nindent 12 }}
            periodSeconds: 10
            failureThreshold: 6
          # The node serves on until every machine has taken the pod out of the Services.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          {{- end }}
          {{- include "holdfast.nodeEnv" (list $ $zone) | nindent 10 }}
          ports:
            {{- /* A Service leads only to the pods that have its port by name. */}}
            - {name: {{ has $role (list "arbiter" "reader") | ternary $role "client" }}, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          readinessProbe:
            {{- include "holdfast.probe" "/readyz" | nindent 12 }}
            periodSeconds: 5
            failureThreshold: 2
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: config, mountPath: /etc/holdfast/config, readOnly: true}
            {{- if $tls.enabled }}
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
            {{- end }}
            {{- with $.Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- with $.Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - name: config
          configMap:
            name: {{ quote $name }}
        {{- if $tls.enabled }}
        # The pods of a zone share this template, so each mounts the Secrets of all. A subPath would miss renewals.
        - name: tls
          projected:
            defaultMode: 0440
            sources:
              {{- range $ordinal := until $replicas }}
              {{- $pod := printf "%s-%d" $set $ordinal }}
              - secret:
                  name: {{ printf "%s-tls" $pod | quote }}
                  # The missing Secret of an added or removed pod must not stop the others.
                  optional: {{ gt $ordinal 0 }}
                  items:
                    {{- range list "tls.crt" "tls.key" "ca.crt" }}
                    - {key: {{ . }}, path: {{ printf "%s/%s" $pod . | quote }}}
                    {{- end }}
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "holdfast.firstSize" (list $ $zone) | quote }}
{{- end }}
