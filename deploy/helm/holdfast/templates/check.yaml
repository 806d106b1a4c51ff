{{- /*
Checks the settings with the new image, as the first founder would read them. If this fails, Helm changes nothing.
The ConfigMap is still the old one, so an annotation carries the file. The certificates may not exist yet, so the Job makes its own.
*/}}
{{- $hooks := .Values.hooks | default dict }}
{{- if dig "check" true $hooks }}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.hook" (list . "check" "pre-install,pre-upgrade") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "holdfast.hookLabels" . | nindent 8 }}
      annotations: {{ merge (dict "holdfast/config" (.Values.config | default "")) ($hooks.podAnnotations | default dict) | toJson }}
    spec:
      restartPolicy: Never
      nodeSelector: {{ .Values.nodeSelector | default dict | toJson }}
      automountServiceAccountToken: false
      {{- include "holdfast.pod" . | nindent 6 }}
      containers:
        - name: check
          {{- include "holdfast.container" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              {{- $zone := include "holdfast.votingZones" . | splitList " " | first }}
              {{- $domain := include "holdfast.domain" . }}
              {{- $host := printf "%s-0.%s" (include "holdfast.statefulSet" (list . $zone)) $domain }}
              {{- if .Values.tls.enabled }}
              cd /etc/holdfast/tls
              holdfastctl cert node pod "$POD_NAME.{{ $domain }}" {{ $host }} {{ include "holdfast.clientHost" . }} --dir "$POD_NAME" >/dev/null
              cd "$POD_NAME"
              mv pod.pem tls.crt
              mv pod-key.pem tls.key
              mv ca.pem ca.crt
              {{- end }}
              exec holdfast start --check --id 1 --initial-cluster "$FOUNDERS" --client-addr 0.0.0.0:2379 --peer-addr 0.0.0.0:2380 \
                --advertise-client-url http://{{ $host }}:2379 --advertise-peer-url http://{{ $host }}:2380 \
                --listen-metrics-urls http://0.0.0.0:2381 >/dev/null
          {{- include "holdfast.nodeEnv" (list . $zone) | nindent 10 }}
          resources: {{ $hooks.resources | default dict | toJson }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/holdfast}
            - {name: config, mountPath: /etc/holdfast/config, readOnly: true}
            - {name: tls, mountPath: /etc/holdfast/tls}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: data, emptyDir: {}}
        - {name: tls, emptyDir: {}}
        - name: config
          downwardAPI:
            items:
              - {path: holdfast.toml, fieldRef: {fieldPath: "metadata.annotations['holdfast/config']"}}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
