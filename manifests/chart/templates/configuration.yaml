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
