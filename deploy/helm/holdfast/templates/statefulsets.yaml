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
{{- $host := printf "$(POD_NAME).%s" (include "holdfast.domain" $) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $set }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ printf "%s-peers" $name | quote }}
  # No pod is ready without a quorum, so no pod may wait for another one to be ready.
  podManagementPolicy: Parallel
  # A rolling update would restart a pod in every zone at once, and the quorum would be lost.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      {{- include "holdfast.selector" $ | nindent 6 }}
      holdfast/zone: {{ quote $zone }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" $ | nindent 8 }}
        holdfast/zone: {{ quote $zone }}
      annotations:
        {{- /* With the checksum, a StatefulSet counts the pods that run an older configuration. */}}
        {{- $own := dict "checksum/config" (sha256sum ($.Values.config | default "")) "holdfast/metrics-port" "2381" }}
        {{- merge $own ($.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      nodeSelector:
        {{- merge (dict $.Values.zoneLabel $zone) ($.Values.nodeSelector | default dict) | toYaml | nindent 8 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "holdfast.selector" $ | nindent 20 }}
      {{- range $field := list "tolerations" "priorityClassName" "serviceAccountName" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with $.Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      automountServiceAccountToken: false
      # The variables for a Service named holdfast would look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 2379
        runAsGroup: 2379
        fsGroup: 2379
        # Otherwise each start makes all data readable by the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: holdfast
          image: {{ printf "%s:%s" $.Values.image.repository ($.Values.image.tag | default $.Chart.AppVersion) | quote }}
          imagePullPolicy: {{ quote $.Values.image.pullPolicy }}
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
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: FOUNDERS, value: {{ include "holdfast.founders" $ | quote }}}
            - {name: JOIN, value: {{ include "holdfast.join" $ | quote }}}
            - {name: HOLDFAST_CONFIG, value: /etc/holdfast/config/holdfast.toml}
            - {name: HOLDFAST_CLUSTER_NAME, value: {{ quote $name }}}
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
            {{- with $.Values.restoreFrom }}
            - {name: HOLDFAST_RESTORE_FROM, value: {{ quote . }}}
            {{- end }}
            {{- with $.Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- /* A Service leads only to the pods that have its port by name. */}}
            - {name: {{ has $role (list "arbiter" "reader") | ternary $role "client" }}, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A node may first have to replay its log or wait for a member id. It gets ten minutes.
          startupProbe:
            {{- include "holdfast.probe" "/livez" | nindent 12 }}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            {{- include "holdfast.probe" "/livez" | nindent 12 }}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            {{- include "holdfast.probe" "/readyz" | nindent 12 }}
            periodSeconds: 5
            failureThreshold: 2
          resources: {{ toJson $.Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: config, mountPath: /etc/holdfast/config, readOnly: true}
            {{- if $tls.enabled }}
            - {name: tls, mountPath: /etc/holdfast/tls, readOnly: true}
            {{- end }}
      volumes:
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
            storage: {{ quote $.Values.storage.size }}
{{- end }}
