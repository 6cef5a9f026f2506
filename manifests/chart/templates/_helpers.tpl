{{/*
Gives each value that is null its default. Helm removes the default if a file has `speaker:` without content.
Every template includes this first.
*/}}
{{- define "crier.defaults" -}}
{{- range $path, $defaults := .Files.Get "files/defaults.json" | fromJson }}
{{- $section := $.Values }}
{{- range without (splitList "." $path) "" }}
{{- if kindIs "invalid" (index $section .) }}{{ $_ := set $section . (dict) }}{{ end }}
{{- $section = index $section . }}
{{- end }}
{{- range $name, $default := $defaults }}
{{- if kindIs "invalid" (index $section $name) }}{{ $_ := set $section $name $default }}{{ end }}
{{- end }}
{{- end }}
{{- range list .Values.controller .Values.speaker }}
{{- include "crier.textSelectors" .affinity }}
{{- include "crier.textSelectors" .tolerations }}
{{- /* Helm 4 keeps a null that has no default, and the API server would read `cpu: null` as a limit of 0. */}}
{{- $limits := dig "limits" (dict) (default dict .resources) }}
{{- range $name, $amount := $limits }}{{ if kindIs "invalid" $amount }}{{ $_ := unset $limits $name }}{{ end }}{{ end }}
{{- end }}
{{- end }}

{{/* Writes a map whose values must be text, such as labels. YAML reads `true` and `1` without quotes as other types. */}}
{{- define "crier.texts" -}}
{{- $texts := dict }}
{{- range $name, $value := . }}
{{- $_ := set $texts $name (include "crier.text" $value) }}
{{- end }}
{{- toYaml $texts }}
{{- end }}

{{- define "crier.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if not (kindIs "invalid" .) }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Changes the values in the selectors and tolerations of a map or list to text. */}}
{{- define "crier.textSelectors" -}}
{{- if kindIs "slice" . }}
{{- range . }}{{ include "crier.textSelectors" . }}{{ end }}
{{- else if kindIs "map" . }}
{{- range $name, $value := . }}
{{- if eq $name "matchLabels" }}
{{- $_ := set $ $name (include "crier.texts" $value | fromYaml) }}
{{- else if and (eq $name "values") (kindIs "slice" $value) }}
{{- $texts := list }}
{{- range $value }}{{ $texts = append $texts (include "crier.text" .) }}{{ end }}
{{- $_ := set $ $name $texts }}
{{- else if eq $name "value" }}
{{- $_ := set $ $name (include "crier.text" $value) }}
{{- else }}
{{- include "crier.textSelectors" $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The values that hold objects by their names, each with its kind. */}}
{{- define "crier.configurationKinds" -}}
ipAddressPools: IPAddressPool
l2Advertisements: L2Advertisement
bgpAdvertisements: BGPAdvertisement
bgpPeers: BGPPeer
bfdProfiles: BFDProfile
communities: Community
{{- end }}

{{- define "crier.name" -}}
{{- default "metallb" .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "crier.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 63 | trimSuffix "-" }}
{{- else if contains (include "crier.name" .) .Release.Name }}
{{- .Release.Name | trunc 63 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name (include "crier.name" .) | trunc 63 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "crier.gossipSecret" -}}
{{- default (printf "%s-memberlist" (include "crier.fullname" .)) .Values.speaker.secretName }}
{{- end }}

{{- define "crier.selectorLabels" -}}
app.kubernetes.io/name: {{ include "crier.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "crier.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "crier.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* (dict "root" $ "component" "speaker") */}}
{{- define "crier.account" -}}
{{- $values := (index .root.Values .component).serviceAccount }}
{{- if $values.create }}
{{- default (printf "%s-%s" (include "crier.fullname" .root) .component) $values.name }}
{{- else }}
{{- default "default" $values.name }}
{{- end }}
{{- end }}

{{/* With podFailover there are at least two, because one may run on the failed node. */}}
{{- define "crier.controllerReplicas" -}}
{{- if .Values.podFailover.enabled }}{{ max 2 (int .Values.controller.replicas) }}{{ else }}{{ .Values.controller.replicas }}{{ end }}
{{- end }}

{{- define "crier.image" -}}
{{- $values := (index .root.Values .component).image }}
image: {{ printf "%s:%s" $values.repository (default .root.Chart.AppVersion $values.tag) | quote }}
{{- with $values.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{- define "crier.flags" -}}
- --port={{ .root.Values.prometheus.metricsPort }}
{{- with .root.Values.prometheus.plainMetricsPort }}
- --plain-metrics-port={{ . }}
{{- end }}
- --log-level={{ (index .root.Values .component).logLevel }}
- --health-probe-port={{ (index .root.Values .component).livenessProbe.port }}
{{- with .root.Values.loadBalancerClass }}
- --lb-class={{ . }}
{{- end }}
{{- if .root.Values.speaker.ignoreExcludeLB }}
- --ignore-exclude-lb
{{- end }}
{{- with .root.Values.tls.minVersion }}
- --tls-min-version={{ . }}
{{- end }}
{{- with .root.Values.tls.cipherSuites }}
- --tls-cipher-suites={{ . }}
{{- end }}
{{- with .root.Values.tls.curvePreferences }}
- --tls-curve-preferences={{ . }}
{{- end }}
{{- if index .root.Values.tls (printf "%sMetricsTLSSecret" .component) }}
- --metrics-cert-dir=/etc/metrics
{{- end }}
{{- end }}

{{/* The chart's variables, then extraEnv. The last one of a name wins, because server-side apply refuses duplicates. */}}
{{- define "crier.env" -}}
{{- $own := include (printf "crier.%sEnv" .component) .root | fromYamlArray }}
{{- $names := list }}
{{- $byName := dict }}
{{- range concat $own (index .root.Values .component).extraEnv }}
{{- if hasKey . "value" }}{{ $_ := set . "value" (include "crier.text" .value) }}{{ end }}
{{- $names = append $names .name }}
{{- $_ := set $byName .name . }}
{{- end }}
{{- $variables := list }}
{{- range uniq $names }}{{ $variables = append $variables (get $byName .) }}{{ end }}
{{- toYaml $variables }}
{{- end }}

{{/* (dict "probe" .Values.speaker.livenessProbe "path" "/healthz" "host" "127.0.0.1") */}}
{{- define "crier.probe" -}}
httpGet:
  {{- with .host }}
  host: {{ . }}
  {{- end }}
  path: {{ .path }}
  port: {{ .port | default .probe.port }}
initialDelaySeconds: {{ .probe.initialDelaySeconds }}
periodSeconds: {{ .probe.periodSeconds }}
timeoutSeconds: {{ .probe.timeoutSeconds }}
{{- with .probe.successThreshold }}
successThreshold: {{ . }}
{{- end }}
failureThreshold: {{ .probe.failureThreshold }}
{{- end }}

{{/* Scheduling settings of a pod from the values. */}}
{{- define "crier.placement" -}}
{{- $values := index .root.Values .component }}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
nodeSelector:
  kubernetes.io/os: linux
  {{- with $values.nodeSelector }}
  {{- include "crier.texts" . | nindent 2 }}
  {{- end }}
{{- with $values.affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with $values.runtimeClassName }}
runtimeClassName: {{ . }}
{{- end }}
{{- end }}

{{- define "crier.podMetadata" -}}
{{- $values := index .root.Values .component }}
labels:
  {{- include "crier.selectorLabels" .root | nindent 2 }}
  app.kubernetes.io/component: {{ .component }}
  {{- with $values.labels }}
  {{- include "crier.texts" . | nindent 2 }}
  {{- end }}
{{- if or $values.podAnnotations .root.Values.prometheus.scrapeAnnotations }}
annotations:
  {{- with .root.Values.prometheus }}
  {{- if .scrapeAnnotations }}
  prometheus.io/scrape: "true"
  prometheus.io/scheme: {{ ternary "http" "https" (gt (int .plainMetricsPort) 0) }}
  prometheus.io/port: {{ default .metricsPort .plainMetricsPort | quote }}
  {{- end }}
  {{- end }}
  {{- with $values.podAnnotations }}
  {{- include "crier.texts" . | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}

{{/* (dict "root" $ "monitor" .Values.prometheus.podMonitor) */}}
{{- define "crier.monitorMetadata" -}}
labels:
  {{- include "crier.labels" .root | nindent 2 }}
  {{- with .monitor.additionalLabels }}
  {{- include "crier.texts" . | nindent 2 }}
  {{- end }}
{{- with .monitor.annotations }}
annotations:
  {{- include "crier.texts" . | nindent 2 }}
{{- end }}
{{- end }}

{{/* (dict "monitor" .Values.prometheus.podMonitor "tlsConfig" (dict ...)) */}}
{{- define "crier.scrape" -}}
port: metricshttps
path: /metrics
scheme: https
{{- with .tlsConfig }}
tlsConfig:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .monitor.interval }}
interval: {{ . }}{{ if not (kindIs "string" .) }}s{{ end }}
{{- end }}
{{- with .monitor.metricRelabelings }}
metricRelabelings:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .monitor.relabelings }}
relabelings:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- /* Warns of limits that suit MetalLB's programs, as comments.  A ResourceQuota may require limits, so they are not refused. */}}
{{- define "crier.limitWarnings" -}}
{{- $limits := (default dict (index .root.Values .component).resources).limits | default dict }}
{{- if and $limits.cpu (eq .component "speaker") }}
# WARNING: speaker.resources.limits.cpu: a throttled speaker answers late and loses its addresses; remove the limit
{{- else if regexMatch "^(1?[0-9]{1,2}m|0?\\.[01][0-9]*)$" (toString $limits.cpu) }}
# WARNING: controller.resources.limits.cpu: the controller starts slowly with {{ $limits.cpu }}; remove the limit
{{- end }}
{{- if regexMatch "^1?[0-9]{1,2}Mi?$" (toString $limits.memory) }}
# WARNING: {{ .component }}.resources.limits.memory: Crier needs more than MetalLB, and {{ $limits.memory }} may get it killed; the default is 512Mi
{{- end }}
{{- end }}
