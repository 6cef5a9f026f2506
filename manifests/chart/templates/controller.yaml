{{- include "crier.defaults" . }}
{{- if .Values.controller.enabled }}
{{- $values := .Values.controller }}
{{- $replicas := include "crier.controllerReplicas" . | int }}
{{- $scope := dict "root" $ "component" "controller" }}
apiVersion: apps/v1
kind: Deployment
{{- /* Helm prints no notes for a subchart, nor with `helm template`. */}}
{{- include "crier.ignoredValues" $ }}
metadata:
  name: {{ include "crier.fullname" . }}-controller
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" . | nindent 4 }}
    app.kubernetes.io/component: controller
spec:
  replicas: {{ $replicas }}
  revisionHistoryLimit: {{ $values.revisionHistoryLimit }}
  strategy:
    {{- include "crier.controllerStrategy" . | nindent 4 }}
  selector:
    matchLabels:
      {{- include "crier.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: controller
  template:
    metadata:
      {{- include "crier.podMetadata" $scope | nindent 6 }}
    spec:
      serviceAccountName: {{ include "crier.account" $scope }}
      terminationGracePeriodSeconds: 5
      {{- include "crier.placement" $scope | nindent 6 }}
      tolerations:
        {{- with $values.tolerations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        # By default, a pod stays for five more minutes on a node that Kubernetes has found dead. The first match counts.
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      {{- if gt $replicas 1 }}
      # Otherwise all controllers could run on one node after the failure of another, and fail with it.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              {{- include "crier.selectorLabels" . | nindent 14 }}
              app.kubernetes.io/component: controller
      {{- end }}
      securityContext:
        {{- merge (deepCopy $values.securityContext) (dict "seccompProfile" (dict "type" "RuntimeDefault")) | toYaml | nindent 8 }}
      containers:
        - name: controller
          {{- include "crier.image" $scope | nindent 10 }}
          command: [crier-controller]
          args:
            {{- include "crier.flags" $scope | nindent 12 }}
            - --leader-elect
            - --webhook-mode=disabled
            {{- if .Values.podFailover.enabled }}
            - --pod-failover
            - --max-nodes-down={{ .Values.podFailover.maxNodesDown }}
            - --speaker-daemonset={{ include "crier.fullname" . }}-speaker
            {{- end }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "crier.env" $scope | nindent 12 }}
          ports:
            - name: metricshttps
              containerPort: {{ .Values.prometheus.metricsPort }}
            {{- with .Values.prometheus.plainMetricsPort }}
            - name: metrics
              containerPort: {{ . }}
            {{- end }}
          {{- if $values.startupProbe.enabled }}
          startupProbe:
            {{- include "crier.probe" (dict "probe" $values.startupProbe "path" "/healthz" "port" $values.livenessProbe.port) | nindent 12 }}
          {{- end }}
          {{- if $values.livenessProbe.enabled }}
          livenessProbe:
            {{- include "crier.probe" (dict "probe" $values.livenessProbe "path" "/healthz") | nindent 12 }}
          {{- end }}
          {{- if $values.readinessProbe.enabled }}
          readinessProbe:
            {{- include "crier.probe" (dict "probe" $values.readinessProbe "path" "/readyz") | nindent 12 }}
          {{- end }}
          resources:
            {{- with include "crier.limitWarnings" (dict "root" $ "component" "controller") }}{{ trim . | nindent 12 }}{{ end }}
            {{- toYaml $values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with .Values.tls.controllerMetricsTLSSecret }}
          volumeMounts:
            - name: metrics-certs
              mountPath: /etc/metrics
              readOnly: true
          {{- end }}
        {{- with $values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.tls.controllerMetricsTLSSecret }}
      volumes:
        - name: metrics-certs
          secret:
            secretName: {{ . }}
            defaultMode: 0440
      {{- end }}
{{- if gt $replicas 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "crier.fullname" . }}-controller
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" . | nindent 4 }}
spec:
  minAvailable: 1
  selector:
    matchLabels:
      {{- include "crier.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: controller
{{- end }}
{{- end }}

{{- define "crier.controllerEnv" }}
- name: METALLB_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: METALLB_POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
{{- if .Values.speaker.memberlist.enabled }}
- name: METALLB_ML_SECRET_NAME
  value: {{ include "crier.gossipSecret" . }}
{{- end }}
- name: METALLB_DEPLOYMENT
  value: {{ include "crier.fullname" . }}-controller
- name: METALLB_BGP_TYPE
  value: native
{{- end }}

{{- /*
The API server refuses Recreate beside `rollingUpdate`, and server-side apply removes that field only if it has set it.
So the chart spells out Kubernetes' defaults, and puts Recreate off until the next upgrade if the release has not done so.
*/}}
{{- define "crier.controllerStrategy" -}}
{{- $strategy := .Values.controller.strategy }}
{{- $recreate := and (eq (toString $strategy.type) "Recreate") (not .Values.podFailover.enabled) }}
{{- $live := lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-controller" (include "crier.fullname" .)) }}
{{- if dig "spec" "strategy" "rollingUpdate" "" $live }}
{{- range $live.metadata.managedFields }}
{{- $fields := dig "fieldsV1" "f:spec" "f:strategy" (dict) . }}
{{- if and (eq .operation "Apply") $fields (not (hasKey $fields "f:rollingUpdate")) }}{{ $recreate = false }}{{ end }}
{{- end }}
{{- end }}
{{- if $recreate -}}
type: Recreate
{{- else -}}
type: RollingUpdate
rollingUpdate:
  {{- range list "maxSurge" "maxUnavailable" }}
  {{ . }}: {{ dig . "25%" (default dict $strategy.rollingUpdate) | toJson }}
  {{- end }}
{{- end }}
{{- end }}
