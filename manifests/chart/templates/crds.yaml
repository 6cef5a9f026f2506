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
{{- if $isOurs }}{{ include "crier.refuseOwnedCABundle" $existing }}{{ end }}
{{- $_ := set $crd.metadata "annotations" (dict "helm.sh/resource-policy" "keep" "crier.dev/checksum" (sha256sum $text)) }}
---
{{ toYaml $crd }}
{{- else if ne $checksum (sha256sum $text) }}
{{- $outdated = append $outdated $crd.metadata.name }}
{{- end }}
{{- end }}
{{- with $outdated }}
{{- $repeat := "repeat the command" }}
{{- $change := printf "meta.helm.sh/release-name=%s meta.helm.sh/release-namespace=%s" $.Release.Name $.Release.Namespace }}
{{- /* With server-side apply, annotations that kubectl has set would conflict with those of a later installation. */}}
{{- if hasPrefix "v4" $.Capabilities.HelmVersion.Version }}
{{- $repeat = "repeat the command with --take-ownership" }}
{{- $change = "crier.dev/checksum-" }}
{{- end }}
{{- fail (printf "\n\nThis chart has other CRDs than the cluster. Let this release manage them from now on, and %s:\n\n  kubectl annotate --overwrite crd %s %s\n" $repeat (join " " .) $change) }}
{{- end }}
{{- end }}

{{- /*
Server-side apply cannot remove a conversion webhook while another field manager owns its caBundle, and the upgrade
would fail half way. Deleting the caBundle does not help, because MetalLB's controller writes it again at once.
*/}}
{{- define "crier.refuseOwnedCABundle" }}
{{- $serverSide := false }}
{{- range .metadata.managedFields }}{{ if eq .operation "Apply" }}{{ $serverSide = true }}{{ end }}{{ end }}
{{- range $index, $entry := .metadata.managedFields }}
{{- if and $serverSide (eq .operation "Update") (contains "f:caBundle" (toJson .fieldsV1)) }}
{{- $path := printf "/metadata/managedFields/%d" $index }}
{{- $patch := list (dict "op" "test" "path" (printf "%s/manager" $path) "value" .manager) (dict "op" "remove" "path" $path) }}
{{- fail (printf "\n\nNothing has changed. Server-side apply cannot remove MetalLB's conversion webhook while MetalLB's controller owns its caBundle. Release that field, which does not disturb MetalLB, and repeat the command:\n\n  kubectl patch crd %s --type=json --patch '%s'\n" $.metadata.name (toJson $patch | replace "'" "\\u0027")) }}
{{- end }}
{{- end }}
{{- end }}
