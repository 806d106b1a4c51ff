{{/*
The action of a probe. Takes (list $ PATH).
The kubelet cannot show a client certificate. If the port needs one, curl asks with the certificate of the pod.
*/}}
{{- define "holdfast.probe" -}}
{{- $tls := (first .).Values.tls -}}
{{- if and $tls.enabled $tls.clientCertAuth -}}
exec:
  command:
    - sh
    - -c
    - >-
      exec curl --silent --show-error --fail-with-body --max-time 4 --noproxy '*' --connect-to ::127.0.0.1:
      --cacert "$HOLDFAST_CACERT" --cert "$HOLDFAST_CERT" --key "$HOLDFAST_KEY" "$HOLDFAST_ENDPOINTS{{ last . }}"
{{- else -}}
httpGet:
  path: {{ last . }}
  port: client
  scheme: {{ ternary "HTTPS" "HTTP" $tls.enabled }}
{{- end }}
timeoutSeconds: 5
{{- end }}
