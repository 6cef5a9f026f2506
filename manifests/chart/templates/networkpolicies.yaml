{{- include "crier.defaults" . }}
{{- if .Values.networkpolicies.enabled }}
{{- if .Values.networkpolicies.defaultDeny }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "crier.fullname" . }}-default-deny
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "crier.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
---
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "crier.fullname" . }}-controller
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "crier.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: controller
  policyTypes: [Ingress, Egress]
  ingress:
    - ports:
        - protocol: TCP
          port: {{ .Values.prometheus.metricsPort }}
        {{- with .Values.prometheus.plainMetricsPort }}
        - protocol: TCP
          port: {{ . }}
        {{- end }}
        - protocol: TCP
          port: {{ .Values.controller.livenessProbe.port }}
  egress:
    - ports:
        - protocol: TCP
          {{- with .Values.networkpolicies.apiPort }}
          port: {{ . }}
          {{- end }}
{{- end }}
