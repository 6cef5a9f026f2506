{{- include "crier.defaults" . }}
{{- range $value, $kind := include "crier.configurationKinds" . | fromYaml }}
{{- range $name, $given := index $.Values $value }}
{{- if kindIs "map" $given }}
{{- $fields := deepCopy $given }}
{{- include "crier.dropNulls" $fields }}
{{- $spec := omit $fields "labels" "annotations" }}
{{- if and (eq $kind "BGPPeer") (hasKey $spec "gossipFailover") }}
{{- $_ := set $fields "annotations" (merge (dict "crier.dev/gossip-failover" (toString $spec.gossipFailover)) (default dict $fields.annotations)) }}
{{- $_ := unset $spec "gossipFailover" }}
{{- end }}
{{- include "crier.textSelectors" $spec }}
---
apiVersion: metallb.io/{{ ternary "v1beta2" "v1beta1" (eq $kind "BGPPeer") }}
kind: {{ $kind }}
metadata:
  name: {{ quote $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "crier.texts" (merge (include "crier.labels" $ | fromYaml) (default dict $fields.labels)) | nindent 4 }}
  {{- with $fields.annotations }}
  annotations:
    {{- include "crier.texts" . | nindent 4 }}
  {{- end }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- /* null is Helm's way to delete a key, but Helm itself deletes only the keys that the chart's defaults have. */}}
{{- define "crier.dropNulls" }}
{{- range $name, $value := . }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $ $name }}
{{- else if kindIs "map" $value }}{{ include "crier.dropNulls" $value }}
{{- end }}
{{- end }}
{{- end }}

{{- /*
Lists the pools in use that this upgrade would delete, one on each line. A pool whose entries move to other pools, as with a
new name, takes no address away. Tools that render the chart without a cluster get none.
*/}}
{{- define "crier.poolRefusals" }}
{{- if and .Release.IsUpgrade (.Capabilities.APIVersions.Has "metallb.io/v1beta1/IPAddressPool") }}
{{- $entries := list }}
{{- range .Values.ipAddressPools }}{{ if kindIs "map" . }}{{ $entries = concat $entries (default list .addresses) }}{{ end }}{{ end }}
{{- range (lookup "metallb.io/v1beta1" "IPAddressPool" .Release.Namespace "").items }}
{{- $name := .metadata.name }}
{{- $isOfRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
{{- $isOfChart := regexMatch (printf "^%s-[0-9]" $.Chart.Name) (dig "metadata" "labels" "helm.sh/chart" "" .) }}
{{- $stays := or (kindIs "map" (index $.Values.ipAddressPools $name)) (eq (dig "metadata" "annotations" "helm.sh/resource-policy" "" .) "keep") }}
{{- $lost := .spec.addresses }}
{{- range $entries }}{{ $lost = without $lost . }}{{ end }}
{{- if and $isOfRelease $isOfChart $lost (not $stays) (not (has $name $.Values.deletePoolsInUse)) }}
{{- $users := list }}
{{- range (lookup "v1" "Service" "" "").items }}
{{- if eq (dig "metadata" "annotations" "metallb.io/ip-allocated-from-pool" "" .) $name }}
{{- $users = append $users (printf "%s/%s" .metadata.namespace .metadata.name) }}
{{- end }}
{{- end }}
{{- with $users }}
ipAddressPools.{{ $name }}: this upgrade would delete the pool, and take the addresses of {{ slice . 0 (min 20 (len .)) | join ", " }}{{ if gt (len .) 20 }} and {{ sub (len .) 20 }} more{{ end }}; pass your values with -f, or confirm with --set 'deletePoolsInUse={ {{- $name -}} }'
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
