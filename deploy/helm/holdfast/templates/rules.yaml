{{- /* The rules that values.schema.json cannot express or explain. This file makes no object. */}}
{{- $name := include "holdfast.name" . }}

{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) }}
  {{- fail "the release name becomes the name of a Service: start it with a letter, and use no dot" }}
{{- end }}
{{- if not .Values.image.repository }}
  {{- fail "image.repository is missing: push the image of docs/install.md to your registry, and give its name" }}
{{- end }}
{{- range $zone, $role := .Values.roles }}
  {{- if not (hasKey $.Values.zones $zone) }}
    {{- fail (printf "roles names the zone %s, which is not in zones" $zone) }}
  {{- end }}
{{- end }}
{{- if lt (include "holdfast.votingZones" . | splitList " " | compact | len) (empty .Values.trial | ternary 3 1) }}
  {{- fail "zones needs at least three zones that vote, each with its number of pods: --set zones.a=1,zones.b=1,zones.c=1. For a trial: --set trial=true,zones.a=1" }}
{{- end }}
{{- if and (.Values.auth).rootPasswordSecret (not (dig "rollout" true (.Values.hooks | default dict))) }}
  {{- fail "auth.rootPasswordSecret needs hooks.rollout, because that Job switches authentication on" }}
{{- end }}
{{- /* A NetworkPolicy of the chart would be no proof: a cluster may ignore it, and it would widen the operator's own. */}}
{{- if and (.Values.auth).rootPasswordSecret (not .Values.tls.enabled) (not .Values.auth.networkProtectsPeerPort) }}
  {{- fail "auth.rootPasswordSecret needs tls.enabled=true, or every pod that reaches port 2380 can read and write all data. If a NetworkPolicy or a service mesh lets only the pods of this release reach that port, set auth.networkProtectsPeerPort=true" }}
{{- end }}
{{- if and .Values.tls.issuer.name (not .Values.tls.enabled) }}
  {{- fail "tls.issuer.name has no effect without tls.enabled=true" }}
{{- end }}

{{- $pods := 0 }}
{{- $zoneOf := dict }}
{{- range $zone, $replicas := .Values.zones }}
  {{- $pods = add $pods $replicas }}
  {{- $set := include "holdfast.statefulSet" (list $ $zone) }}
  {{- /* Kubernetes adds 11 characters to this name, and uses the result as a label of at most 63. */}}
  {{- if gt (len $set) 52 }}
    {{- fail (printf "the name %s has more than 52 characters: use a shorter release name" $set) }}
  {{- end }}
  {{- if hasKey $zoneOf $set }}
    {{- fail (printf "the zones %s and %s differ only in spelling" (get $zoneOf $set) $zone) }}
  {{- end }}
  {{- $_ := set $zoneOf $set $zone }}
{{- end }}
{{- if gt $pods 32 }}
  {{- fail (printf "zones asks for %d pods, but a cluster has at most 32 members" $pods) }}
{{- end }}

{{- /* A node with another list of founders belongs to another cluster. */}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "founders" "" }}
{{- if and $installed (ne $installed (include "holdfast.founders" .)) }}
  {{- fail (printf "the names of the zones that vote and clusterDomain cannot change. The founders are %s" $installed) }}
{{- end }}
