{{- include "crier.defaults" . }}
{{- $kinds := dict "ipAddressPools" "IPAddressPool" "l2Advertisements" "L2Advertisement" "bgpAdvertisements" "BGPAdvertisement" "bgpPeers" "BGPPeer" "bfdProfiles" "BFDProfile" "communities" "Community" }}
{{- range $value, $kind := $kinds }}
{{- range $name, $fields := index $.Values $value }}
{{- $spec := omit $fields "labels" "annotations" | deepCopy }}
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
