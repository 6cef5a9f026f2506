{{- include "crier.defaults" . }}
{{- $values := .Values.prometheus }}
{{- if and $values.rbacPrometheus $values.serviceAccount $values.namespace }}
{{- $grants := list (dict "kind" "ClusterRole" "name" (printf "%s:metrics" (include "crier.fullname" .)) "rules" (list (dict "nonResourceURLs" (list "/metrics") "verbs" (list "get")))) }}
{{- if or $values.podMonitor.enabled $values.serviceMonitor.enabled }}
{{- $discovery := .Files.Get "files/prometheus/discovery.yaml" | fromYaml }}
{{- $grants = append $grants (dict "kind" "Role" "name" (printf "%s-prometheus" (include "crier.fullname" .)) "rules" $discovery.rules) }}
{{- end }}
{{- range $grants }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}
metadata:
  name: {{ .name }}
  {{- if eq .kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
rules:
  {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}Binding
metadata:
  name: {{ .name }}
  {{- if eq .kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ .kind }}
  name: {{ .name }}
subjects:
  - kind: ServiceAccount
    name: {{ $values.serviceAccount }}
    namespace: {{ $values.namespace }}
{{- end }}
{{- end }}
{{- if and $values.podMonitor.enabled .Values.rbac.create }}
{{- $scraper := .Files.Get "files/prometheus/scraper.yaml" | replace "\n  name: crier-scraper" "\n  name: crier-scraper\n  namespace: metallb-system" }}
---
{{ $scraper | replace " metallb-system\n" (printf " %q\n" .Release.Namespace) | replace "name: crier-" (printf "name: %s-" (include "crier.fullname" .)) }}
{{- end }}
{{- range $component := list "controller" "speaker" }}
{{- if (index $.Values $component).enabled }}
{{- if $values.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "crier.fullname" $ }}-{{ $component }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "crier.monitorMetadata" (dict "root" $ "monitor" $values.podMonitor) | nindent 2 }}
spec:
  jobLabel: {{ $values.podMonitor.jobLabel | quote }}
  selector:
    matchLabels:
      {{- include "crier.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  podMetricsEndpoints:
    - {{ include "crier.scrape" (dict "monitor" $values.podMonitor "tlsConfig" $values.podMonitor.tlsConfig) | nindent 6 | trim }}
      authorization: {credentials: {name: {{ include "crier.fullname" $ }}-scraper, key: token}}
{{- end }}
{{- if $values.serviceMonitor.enabled }}
{{- $mine := index $values.serviceMonitor $component }}
{{- $name := printf "%s-%s-monitor-service" (include "crier.fullname" $) $component }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "crier.fullname" $ }}-{{ $component }}-monitor
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "crier.monitorMetadata" (dict "root" $ "monitor" $mine) | nindent 2 }}
spec:
  jobLabel: {{ $values.serviceMonitor.jobLabel | quote }}
  namespaceSelector:
    matchNames: [{{ $.Release.Namespace | quote }}]
  selector:
    matchLabels:
      name: {{ $name }}
  endpoints:
    - honorLabels: true
      bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
      {{- include "crier.scrape" (dict "monitor" $values.serviceMonitor "tlsConfig" $mine.tlsConfig) | nindent 6 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
    name: {{ $name }}
  {{- with $mine.annotations }}
  annotations:
    {{- include "crier.texts" . | nindent 4 }}
  {{- end }}
spec:
  clusterIP: None
  selector:
    {{- include "crier.selectorLabels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  ports:
    - name: metricshttps
      port: {{ $values.metricsPort }}
      targetPort: metricshttps
{{- end }}
{{- end }}
{{- end }}
{{- if $values.prometheusRule.enabled }}
{{- $alerts := .Files.Get "files/prometheus/alerts.yaml" | fromYaml }}
{{- /* Two alerts fire if the metrics of a component are missing, so they go with that component. */}}
{{- $disabled := default list $values.prometheusRule.disabledAlerts }}
{{- if not .Values.speaker.enabled }}
{{- $disabled = append $disabled "CrierServiceNotAnnounced" }}
{{- end }}
{{- if not (and .Values.controller.enabled (include "crier.controllerReplicas" . | int)) }}
{{- $disabled = append $disabled "CrierNoController" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "crier.fullname" . }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "crier.monitorMetadata" (dict "root" $ "monitor" $values.prometheusRule) | nindent 2 }}
spec:
  groups:
    {{- range $group := $alerts.spec.groups }}
        {{- $enabled := list }}
        {{- range $rule := $group.rules }}
        {{- $name := $rule.alert }}
        {{- $switch := $name | trimPrefix "MetalLB" | regexFind "^(StaleConfig|ConfigNotLoaded|AddressPoolExhausted|AddressPoolUsage|BGPSessionDown)" }}
        {{- $switch = replace "BGPS" "bgpS" $switch | untitle }}
        {{- $how := default (dict "enabled" true) (index $values.prometheusRule $switch) }}
        {{- $rules := list $rule }}
        {{- if eq $switch "addressPoolUsage" }}
        {{- /* the file has alerts for three thresholds; the first is the template for the thresholds in the values */}}
        {{- $rules = list }}
        {{- if contains "75" $name }}
        {{- range $how.thresholds }}
        {{- $one := $rule | toYaml | replace "75" (toString .percent) | fromYaml }}
        {{- with .labels }}
        {{- $_ := set $one "labels" (include "crier.texts" . | fromYaml) }}
        {{- end }}
        {{- $rules = append $rules $one }}
        {{- end }}
        {{- end }}
        {{- end }}
        {{- range $rule := $rules }}
        {{- with $how.excludePools }}
        {{- $used := "metallb_allocator_addresses_in_use_total" }}
        {{- $_ := set $rule "expr" (replace $used (printf "%s{pool!~%q}" $used .) $rule.expr) }}
        {{- end }}
        {{- with $how.labels }}
        {{- $_ := set $rule "labels" (include "crier.texts" . | fromYaml) }}
        {{- end }}
        {{- if and $how.enabled (not (has $rule.alert $disabled)) }}
        {{- $enabled = append $enabled $rule }}
        {{- end }}
        {{- end }}
        {{- end }}
    - name: {{ $group.name }}
      {{- with $group.interval }}
      interval: {{ . }}
      {{- end }}
      rules: {{- toYaml $enabled | nindent 8 }}
    {{- end }}
    {{- with $values.prometheusRule.extraAlerts }}
    - name: extra.rules
      rules:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- if $values.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "crier.fullname" . }}-dashboard
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  dashboard.json: |-
    {{- .Files.Get "files/prometheus/dashboard.json" | nindent 4 }}
{{- end }}
