{{- include "crier.defaults" . }}
{{- if .Values.speaker.enabled }}
{{- $values := .Values.speaker }}
{{- $scope := dict "root" $ "component" "speaker" }}
{{- $gossip := $values.memberlist.enabled }}
{{- $bpffs := and $values.netAdmin $values.mountBPFFS }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "crier.fullname" . }}-speaker
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "crier.labels" . | nindent 4 }}
    app.kubernetes.io/component: speaker
spec:
  revisionHistoryLimit: {{ $values.revisionHistoryLimit }}
  updateStrategy:
    {{- toYaml $values.updateStrategy | nindent 4 }}
  selector:
    matchLabels:
      {{- include "crier.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: speaker
  template:
    metadata:
      {{- include "crier.podMetadata" $scope | nindent 6 }}
    spec:
      serviceAccountName: {{ include "crier.account" $scope }}
      hostNetwork: true
      # Time to hand over all VIPs. The speaker usually ends much earlier, as soon as it has handed them over.
      terminationGracePeriodSeconds: 5
      {{- include "crier.placement" $scope | nindent 6 }}
      {{- if or $values.tolerateMaster $values.tolerations }}
      tolerations:
        {{- if $values.tolerateMaster }}
        - key: node-role.kubernetes.io/master
          operator: Exists
          effect: NoSchedule
        - key: node-role.kubernetes.io/control-plane
          operator: Exists
          effect: NoSchedule
        {{- end }}
        {{- with $values.tolerations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      securityContext:
        # The speaker needs the capabilities below, and Kubernetes gives capabilities only to root.
        {{- $needed := dict "runAsUser" 0 "runAsGroup" 0 "seccompProfile" (dict "type" "RuntimeDefault") }}
        {{- merge (deepCopy $values.securityContext) $needed | toYaml | nindent 8 }}
      containers:
        - name: speaker
          {{- include "crier.image" $scope | nindent 10 }}
          command: [crier-speaker]
          args:
            {{- include "crier.flags" $scope | nindent 12 }}
            {{- if $values.wanConfig }}
            - --ml-wan-config
            {{- end }}
            - --conflict-policy={{ $values.conflictPolicy }}
            {{- with $values.gratuitousARPInterval }}
            - --gratuitous-interval={{ int64 . }}
            {{- end }}
            {{- if and .Values.frrk8s.external .Values.frrk8s.secretPassthrough }}
            - --frrk8s-secret-passthrough
            {{- end }}
            {{- if eq (toString $values.avoidDeadNodes) "false" }}
            - --avoid-dead-nodes=false
            {{- end }}
            {{- if kindIs "bool" $values.avoidDeadNodesInCluster }}
            - --avoid-dead-nodes-in-cluster={{ $values.avoidDeadNodesInCluster }}
            {{- end }}
            {{- if $values.earlyResetsInCluster }}
            - --early-resets-in-cluster
            {{- end }}
            {{- if $values.metallbElection }}
            - --metallb-election
            {{- end }}
            {{- if $values.servingTests }}
            - --serving-tests
            {{- end }}
            {{- if not $values.optionalMoves }}
            - --optional-moves=false
            {{- end }}
            {{- if not $values.keepConnections }}
            - --keep-connections=false
            {{- end }}
            - --connection-wait={{ int64 $values.connectionWait }}
            {{- if $values.balance }}
            - --balance
            {{- end }}
            {{- if $values.egress.enabled }}
            - --egress
            {{- with $values.egress.pools }}
            - --egress-pools={{ join "," . }}
            {{- end }}
            {{- end }}
            {{- if .Values.podFailover.enabled }}
            - --pod-failover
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
            {{- if $gossip }}
            - name: memberlist-tcp
              containerPort: {{ $values.memberlist.mlBindPort }}
              protocol: TCP
            - name: memberlist-udp
              containerPort: {{ $values.memberlist.mlBindPort }}
              protocol: UDP
            {{- end }}
          {{- if $values.startupProbe.enabled }}
          startupProbe:
            {{- include "crier.probe" (dict "probe" $values.startupProbe "path" "/healthz" "port" $values.livenessProbe.port "host" "127.0.0.1") | nindent 12 }}
          {{- end }}
          {{- if $values.livenessProbe.enabled }}
          livenessProbe:
            {{- include "crier.probe" (dict "probe" $values.livenessProbe "path" "/healthz" "host" "127.0.0.1") | nindent 12 }}
          {{- end }}
          {{- if $values.readinessProbe.enabled }}
          readinessProbe:
            {{- include "crier.probe" (dict "probe" $values.readinessProbe "path" "/readyz" "host" "127.0.0.1") | nindent 12 }}
          {{- end }}
          resources:
            {{- with include "crier.limitWarnings" (dict "root" $ "component" "speaker") }}{{ trim . | nindent 12 }}{{ end }}
            {{- toYaml $values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            {{- if $values.netAdmin }}
            # SELinux denies bpf() to the default type, container_t. Nodes without SELinux ignore this.
            seLinuxOptions:
              {{- merge (dict) (default dict $values.securityContext.seLinuxOptions) (dict "type" "spc_t") | toYaml | nindent 14 }}
            {{- end }}
            capabilities:
              drop: [ALL]
              # NET_RAW: sockets for ARP, NDP and pings. SYS_NICE: real-time priority on a busy node.
              {{- if $values.netAdmin }}
              # NET_ADMIN, BPF: attach and load the program that keeps open connections when an address moves.
              # PERFMON: without it, the verifier of older kernels refuses that program.
              add: [NET_RAW, SYS_NICE, NET_ADMIN, BPF, PERFMON]
              {{- else }}
              add: [NET_RAW, SYS_NICE]
              {{- end }}
          volumeMounts:
            {{- if $gossip }}
            - name: memberlist
              mountPath: {{ $values.memberlist.mlSecretKeyPath }}
              readOnly: true
            {{- end }}
            {{- if $values.excludeInterfaces.enabled }}
            - name: metallb-excludel2
              mountPath: /etc/metallb
              readOnly: true
            {{- end }}
            - name: metallb-memberlist-config
              mountPath: /etc/metallb/memberlist
              readOnly: true
            {{- with .Values.tls.speakerMetricsTLSSecret }}
            - name: metrics-certs
              mountPath: /etc/metrics
              readOnly: true
            {{- end }}
            {{- if $values.netAdmin }}
            - name: crier-state
              mountPath: /run/crier
            {{- end }}
            {{- if $bpffs }}
            # Not below /sys/fs, because the AppArmor profiles of container runtimes forbid writing there.
            - name: crier-bpffs
              mountPath: /run/crier-bpffs
            {{- end }}
        {{- with $values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if $gossip }}
        - name: memberlist
          secret:
            secretName: {{ include "crier.gossipSecret" . }}
            defaultMode: 0400
            # The controller creates the Secret in a new cluster. Until then, the speaker waits.
            optional: true
        {{- end }}
        {{- if $values.excludeInterfaces.enabled }}
        - name: metallb-excludel2
          configMap:
            name: metallb-excludel2
            defaultMode: 0444
        {{- end }}
        - name: metallb-memberlist-config
          configMap:
            name: metallb-memberlist-config
            optional: true
        {{- with .Values.tls.speakerMetricsTLSSecret }}
        - name: metrics-certs
          secret:
            secretName: {{ . }}
            defaultMode: 0400
        {{- end }}
        {{- if $values.netAdmin }}
        # A small file that tells the next speaker of this node which BPF program is Crier's.
        - name: crier-state
          hostPath:
            path: /run/crier
            type: DirectoryOrCreate
        {{- end }}
        {{- if $bpffs }}
        # If the node has a bpffs here, the speaker pins its flow maps in it. Otherwise this is an empty directory of sysfs.
        - name: crier-bpffs
          hostPath:
            path: /sys/fs/bpf
            type: Directory
        {{- end }}
{{- if $values.excludeInterfaces.enabled }}
---
{{ .Files.Get "files/base/excludel2.yaml" | replace "metallb-system" .Release.Namespace }}
{{- end }}
{{- end }}

{{- define "crier.speakerEnv" }}
{{- $values := .Values.speaker }}
- name: METALLB_NODE_NAME
  valueFrom:
    fieldRef:
      fieldPath: spec.nodeName
- name: METALLB_POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: METALLB_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: METALLB_HOST
  valueFrom:
    fieldRef:
      fieldPath: status.hostIP
{{- if $values.memberlist.enabled }}
- name: METALLB_ML_BIND_ADDR
  {{- with $values.memberlist.mlBindAddrOverride }}
  value: {{ . | quote }}
  {{- else }}
  valueFrom:
    fieldRef:
      fieldPath: status.podIP
  {{- end }}
- name: METALLB_ML_BIND_PORT
  value: {{ $values.memberlist.mlBindPort | quote }}
- name: METALLB_ML_LABELS
  value: app.kubernetes.io/name={{ include "crier.name" . }},app.kubernetes.io/component=speaker
- name: METALLB_ML_SECRET_KEY_PATH
  value: {{ $values.memberlist.mlSecretKeyPath }}
{{- end }}
- name: METALLB_BGP_TYPE
  value: {{ ternary "frr-k8s" "native" .Values.frrk8s.external }}
{{- with and .Values.frrk8s.external .Values.frrk8s.namespace }}
- name: FRRK8S_NAMESPACE
  value: {{ . }}
{{- end }}
{{- if ne $values.failoverTime "100ms" }}
- name: CRIER_FAILOVER_TIME
  value: {{ $values.failoverTime | quote }}
{{- end }}
{{- if ne $values.hiccupTime "2s" }}
- name: CRIER_HICCUP_TIME
  value: {{ $values.hiccupTime | quote }}
{{- end }}
{{- if kindIs "bool" $values.answerPings }}
- name: CRIER_ANSWER_PINGS
  value: {{ $values.answerPings | quote }}
{{- end }}
{{- end }}
