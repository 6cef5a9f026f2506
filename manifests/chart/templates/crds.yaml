{{- include "crier.defaults" . }}
{{- /*
Helm refuses a release with a pool unless the CRD exists, or is in a directory `crds`. But it upgrades only templates. So
the CRDs of the configuration are in both places: charts/crds creates them, and this template takes them over.

Helm takes over only an object that names the release, and charts/crds can name only one: metallb in metallb-system.
Another release leaves the CRDs out while they are up to date, and otherwise asks for the annotations.
*/}}
{{- if .Values.crds.enabled }}
{{- $outdated := list }}
{{- range $path, $_ := .Files.Glob "files/crds/metallb.io_*.yaml" }}
{{- $text := $.Files.Get $path }}
{{- $crd := fromYaml $text }}
{{- $existing := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" $crd.metadata.name }}
{{- $notes := dig "metadata" "annotations" (dict) $existing }}
{{- $isOurs := and (eq (get $notes "meta.helm.sh/release-name") $.Release.Name) (eq (get $notes "meta.helm.sh/release-namespace") $.Release.Namespace) }}
{{- $checksum := get $notes "crier.dev/checksum" }}
{{- /* Without a checksum, another tool has created the CRD. Helm refuses it then, unless the user allows the take-over. */}}
{{- if or $isOurs (not $checksum) }}
{{- $_ := set $crd.metadata "annotations" (dict "helm.sh/resource-policy" "keep" "crier.dev/checksum" (sha256sum $text)) }}
---
{{ toYaml $crd }}
{{- else if ne $checksum (sha256sum $text) }}
{{- $outdated = append $outdated $crd.metadata.name }}
{{- end }}
{{- end }}
{{- with $outdated }}
{{- fail (printf "\n\nThis chart has other CRDs than the cluster. Let this release manage them from now on, and repeat the command:\n\n  kubectl annotate --overwrite crd %s meta.helm.sh/release-name=%s meta.helm.sh/release-namespace=%s\n" (join " " .) $.Release.Name $.Release.Namespace) }}
{{- end }}
{{- end }}
