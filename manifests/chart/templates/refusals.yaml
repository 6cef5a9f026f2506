{{- include "crier.defaults" . }}
{{- /* Refuses harmful migrations, and wrong values that pass the schema or for which it gives no reason. Lists all errors. */}}
{{- $wrong := list }}
{{- range $component := list "controller" "speaker" }}
{{- with index $.Values $component }}
{{- if and .enabled (not .image.repository) }}
{{- $wrong = append $wrong (printf "%s.image.repository: the chart of a checkout names no image; run `make image` and install dist/manifests/chart, or set the image that you built" $component) }}
{{- end }}
{{- if regexMatch "(^|/)metallb/(controller|speaker)$" (toString .image.repository) }}
{{- $wrong = append $wrong (printf "%s.image.repository: %s is MetalLB's image; set the image of Crier that you built" $component .image.repository) }}
{{- end }}
{{- if regexMatch "^v0\\.1[0-9]\\.[0-9]+$" (toString .image.tag) }}
{{- $wrong = append $wrong (printf "%s.image.tag: %s is a version of MetalLB; remove the value, or set the tag of your image of Crier" $component .image.tag) }}
{{- end }}
{{- if .command }}
{{- $wrong = append $wrong (printf "%s.command: remove the value, because Crier's image has other programs than MetalLB's" $component) }}
{{- end }}
{{- if ne .livenessProbe.port .readinessProbe.port }}
{{- $wrong = append $wrong (printf "%s.readinessProbe.port: must be the same as %s.livenessProbe.port, because the program answers all probes on one port" $component $component) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $path, $limits := .Files.Get "files/durations.json" | fromJson }}
{{- $value := $.Values }}
{{- range splitList "." $path }}{{ $value = index $value . }}{{ end }}
{{- with $value }}
{{- $seconds := divf (trimAll "ms" . | float64) (hasSuffix "ms" . | ternary 1000 1) }}
{{- if or (lt $seconds $limits.minSeconds) (gt $seconds $limits.maxSeconds) }}
{{- $wrong = append $wrong (printf "%s: %s is not in %s" $path . $limits.range) }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.configInline }}
{{- $wrong = append $wrong "configInline: create IPAddressPools and other resources instead; MetalLB reads this value no longer, either" }}
{{- end }}
{{- range $component := list "controller" "speaker" }}
{{- if index $.Values.prometheus (printf "%sMetricsTLSSecret" $component) }}
{{- $wrong = append $wrong (printf "prometheus.%sMetricsTLSSecret: set tls.%sMetricsTLSSecret instead, as in MetalLB since 0.16" $component $component) }}
{{- end }}
{{- end }}
{{- with .Values.controller }}
{{- if ne .webhookMode "disabled" }}
{{- $wrong = append $wrong "controller.webhookMode: this chart has no webhooks, so set `disabled`; rules in the CRDs refuse most errors. For MetalLB's webhooks, use manifests/components/webhooks instead of this chart" }}
{{- end }}
{{- if and (gt (int .replicas) 1) (eq (toString .strategy.type) "Recreate") }}
{{- $wrong = append $wrong "controller.replicas: several controllers need controller.strategy.type=RollingUpdate, because Recreate ends them all at the same time" }}
{{- end }}
{{- end }}
{{- if and .Values.controller.enabled (gt (include "crier.controllerReplicas" . | int) 1) }}
{{- with lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-controller" (include "crier.fullname" .)) }}
{{- if not (contains "--leader-elect" (toJson .spec.template.spec.containers)) }}
{{- $wrong = append $wrong "podFailover.enabled, controller.replicas: migrate with one controller, and add more with a second upgrade; Kubernetes would first start a second one of MetalLB's, and both would allocate" }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.speaker }}
{{- if .frr.enabled }}
{{- range include "crier.usersOfFrr" $ | splitList "\n" | compact }}
{{- $wrong = append $wrong (printf "speaker.frr.enabled: %s needs FRR, which this chart does not install; use manifests/components/frr instead of this chart, or set `false` to do without" .) }}
{{- end }}
{{- end }}
{{- if and .balance (not .keepConnections) }}
{{- $wrong = append $wrong "speaker.balance: needs speaker.keepConnections, because a connection must stay with the node that got it" }}
{{- end }}
{{- if and .balance (not .netAdmin) }}
{{- $wrong = append $wrong "speaker.balance: needs speaker.netAdmin, because a BPF program spreads the connections" }}
{{- end }}
{{- if and .egress.enabled (not .keepConnections) }}
{{- $wrong = append $wrong "speaker.egress.enabled: needs speaker.keepConnections, because its BPF program passes each answer to the node of the pod" }}
{{- end }}
{{- if and .egress.enabled (not .netAdmin) }}
{{- $wrong = append $wrong "speaker.egress.enabled: needs speaker.netAdmin, because the speaker writes an nftables table and attaches a BPF program" }}
{{- end }}
{{- if and (not .memberlist.enabled) .nodeSelector }}
{{- $wrong = append $wrong "speaker.nodeSelector: needs speaker.memberlist.enabled; without gossip, speakers must run on all nodes, because they do not know where the others run" }}
{{- end }}
{{- end }}
{{- if and .Values.podFailover.enabled (not .Values.speaker.memberlist.enabled) }}
{{- $wrong = append $wrong "podFailover.enabled: needs speaker.memberlist.enabled, because speakers find failed nodes by gossip" }}
{{- end }}
{{- if and .Values.podFailover.enabled (not .Values.rbac.create) }}
{{- $wrong = append $wrong "podFailover.enabled: needs rbac.create, because its permissions need the chart's admission policies" }}
{{- end }}
{{- range $name, $peer := .Values.bgpPeers }}
{{- if and (kindIs "map" $peer) $peer.gossipFailover }}
{{- if or $.Values.frrk8s.external (not $.Values.speaker.memberlist.enabled) }}
{{- $wrong = append $wrong (printf "bgpPeers.%s.gossipFailover: needs speaker.memberlist.enabled, and does not work with frrk8s.external" $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.frrk8s }}
{{- if .enabled }}
{{- $wrong = append $wrong "frrk8s.enabled: set `false`, because this chart does not install FRR-K8s; to go on using it, see docs/install/migrating.md#frr-k8s" }}
{{- end }}
{{- end }}
{{- with .Values.prometheus }}
{{- if and .podMonitor.enabled .serviceMonitor.enabled }}
{{- $wrong = append $wrong "prometheus.serviceMonitor.enabled: set only this or prometheus.podMonitor.enabled; with both, Prometheus reads all metrics twice" }}
{{- end }}
{{- if and .rbacPrometheus (or .podMonitor.enabled .serviceMonitor.enabled) (not .serviceAccount) }}
{{- $wrong = append $wrong "prometheus.serviceAccount: set the service account of Prometheus, which needs a permission to read the metrics; or set prometheus.rbacPrometheus=false if it already has the permission" }}
{{- end }}
{{- if and .rbacPrometheus (or .podMonitor.enabled .serviceMonitor.enabled) .serviceAccount (not .namespace) }}
{{- $wrong = append $wrong "prometheus.namespace: set the namespace of the service account in prometheus.serviceAccount" }}
{{- end }}
{{- end }}
{{- $wrong = concat $wrong (include "crier.poolRefusals" . | splitList "\n" | compact) }}
{{- $wrong = concat $wrong (include "crier.migrationRefusals" . | splitList "\n" | compact) }}
{{- with $wrong }}
{{- fail (printf "\n\n  * %s\n" (join "\n  * " .)) }}
{{- end }}
