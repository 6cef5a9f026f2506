{{- include "crier.defaults" . }}
{{- /* The rules come from the files that the kustomize manifests use, too: service account -> kind of role -> rules. */}}
{{- $rules := dict }}
{{- range $account, $file := dict "controller" "base/controller" "speaker" "base/speaker" "egress" "egress/speaker" "frr-k8s" "frr-k8s/speaker" }}
{{- $kinds := dict }}
{{- range splitList "\n---\n" ($.Files.Get (printf "files/%s.yaml" $file)) }}
{{- with fromYaml . }}
{{- if .rules }}{{ $_ := set $kinds .kind .rules }}{{ end }}
{{- end }}
{{- end }}
{{- $_ := set $rules $account $kinds }}
{{- end }}
{{- range $component := list "controller" "speaker" }}
{{- $scope := dict "root" $ "component" $component }}
{{- if (index $.Values $component).enabled }}
{{- with (index $.Values $component).serviceAccount }}
{{- if .create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "crier.account" $scope }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
  {{- with .annotations }}
  annotations:
    {{- include "crier.texts" . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
{{- if $.Values.rbac.create }}
{{- range $kind := list "ClusterRole" "Role" }}
{{- $name := printf "%s%s%s" (include "crier.fullname" $) (ternary ":" "-" (eq $kind "ClusterRole")) $component }}
{{- /* Not the name of MetalLB's ClusterRole: its speakers need their own rules until the last one is replaced. */}}
{{- $name = replace ":speaker" ":crier-speaker" $name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $name }}
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
rules:
  {{- index $rules $component $kind | toYaml | replace "- controller\n" (printf "- %s-controller\n" (include "crier.fullname" $)) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $name }}
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "crier.account" $scope }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /*
Speakers of the earlier version run until an upgrade replaces them. Until then they need the permissions that they have.
Helm deletes their roles at once, so the chart makes a copy, which the next upgrade with the same chart removes.
Tools that render the chart without a cluster get no copy; they leave the roles until they prune.
*/}}
{{- $name := include "crier.fullname" . }}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-speaker" $name) }}
{{- $chart := printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- if and .Values.rbac.create $running (ne $chart (dig "metadata" "labels" "helm.sh/chart" "" $running)) }}
{{- range $role := list (printf "%s:speaker" $name) (printf "%s:crier-speaker" $name) (printf "%s-speaker" $name) (printf "%s-pod-lister" $name) }}
{{- $kind := ternary "ClusterRole" "Role" (contains ":" $role) }}
{{- with lookup "rbac.authorization.k8s.io/v1" $kind (ternary "" $.Release.Namespace (eq $kind "ClusterRole")) $role }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $role }}-before-upgrade
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
rules:
  {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $role }}-before-upgrade
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $role }}-before-upgrade
subjects:
  - kind: ServiceAccount
    name: {{ include "crier.account" (dict "root" $ "component" "speaker") }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
{{- end }}
{{- /* A speaker that stops using FRR-K8s must still delete its FRRConfiguration, or FRR-K8s keeps the node's sessions. */}}
{{- $usesFrrK8s := and $running (contains "\"crier-speaker\"" (toJson $running.spec)) (contains "\"value\":\"frr-k8s\"" (toJson $running.spec)) }}
{{- range $feature, $enabled := dict "egress" .Values.speaker.egress.enabled "frr-k8s" (or .Values.frrk8s.external $usesFrrK8s) }}
{{- if and $.Values.rbac.create $.Values.speaker.enabled $enabled }}
{{- $name := printf "%s:speaker-%s" (include "crier.fullname" $) $feature }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
rules:
  {{- index $rules $feature "ClusterRole" | toYaml | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "crier.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "crier.account" (dict "root" $ "component" "speaker") }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
{{- if and .Values.rbac.create .Values.speaker.enabled }}
---
{{ .Files.Get "files/base/bgp-passwords.yaml" | replace "namespace: metallb-system" (printf "namespace: %s" .Release.Namespace) | replace "name: speaker\n" (printf "name: %s\n" (include "crier.account" (dict "root" . "component" "speaker"))) }}
{{- end }}
{{- if .Values.rbac.create }}
---
{{ .Files.Get "files/base/access.yaml" | replace "namespace: metallb-system" (printf "namespace: %s" .Release.Namespace) }}
{{- end }}
{{- if and .Values.rbac.create .Values.speaker.enabled (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
---
{{ .Files.Get "files/base/speaker-policy.yaml" | replace "serviceaccount:metallb-system:speaker" (printf "serviceaccount:metallb-system:%s" (include "crier.account" (dict "root" . "component" "speaker"))) | replace "metallb-system" .Release.Namespace }}
{{- end }}
