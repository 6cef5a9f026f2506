# MetalLB's alerts with MetalLB's names, and further alerts for Crier.
#
# Missing data ends no alert. So a rule has a part with `ALERTS`, which keeps the rule's own alert firing while the pods that
# could report the recovery are not scraped. That part never starts an alert.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: crier
  labels:
    app: metallb
spec:
  groups:
    - name: metallb.rules
      rules:
        - alert: MetalLBStaleConfig
          expr: >-
            metallb_k8s_client_config_stale_bool == 1
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBStaleConfig", alertstate="firing"}) and on (instance) up == 0
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: '{{ $labels.pod }} does not use an object of the configuration, because it has an error'
            description: 'kubectl -n metallb-system get configurationstates shows the reason.'
        - alert: MetalLBConfigNotLoaded
          expr: >-
            metallb_k8s_client_config_loaded_bool == 0
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBConfigNotLoaded", alertstate="firing"}) and on (instance) up == 0
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: '{{ $labels.pod }} has no configuration yet'
        - alert: MetalLBAddressPoolExhausted
          expr: >-
            metallb_allocator_addresses_in_use_total >= metallb_allocator_addresses_total
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBAddressPoolExhausted", alertstate="firing"}) and on (instance) up == 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: 'Pool {{ $labels.pool }} has no address left'
        - alert: MetalLBAddressPoolUsage75Percent
          expr: >-
            (metallb_allocator_addresses_in_use_total / metallb_allocator_addresses_total) * 100 > 75
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBAddressPoolUsage75Percent", alertstate="firing"}) and on (instance) up == 0
          labels:
            severity: warning
          annotations:
            summary: 'Pool {{ $labels.pool }} is more than 75 % in use'
        - alert: MetalLBAddressPoolUsage85Percent
          expr: >-
            (metallb_allocator_addresses_in_use_total / metallb_allocator_addresses_total) * 100 > 85
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBAddressPoolUsage85Percent", alertstate="firing"}) and on (instance) up == 0
          labels:
            severity: warning
          annotations:
            summary: 'Pool {{ $labels.pool }} is more than 85 % in use'
        - alert: MetalLBAddressPoolUsage95Percent
          expr: >-
            (metallb_allocator_addresses_in_use_total / metallb_allocator_addresses_total) * 100 > 95
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBAddressPoolUsage95Percent", alertstate="firing"}) and on (instance) up == 0
          labels:
            severity: critical
          annotations:
            summary: 'Pool {{ $labels.pool }} is more than 95 % in use'
        - alert: MetalLBBGPSessionDown
          expr: >-
            metallb_bgp_session_up == 0
            or on (instance) max without (alertstate) (ALERTS{alertname="MetalLBBGPSessionDown", alertstate="firing"}) and on (instance) up == 0
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: '{{ $labels.pod }} has no BGP session with {{ $labels.peer }}'
    - name: crier.rules
      rules:
        - alert: CrierServiceNotAnnounced
          # The controller lists the addresses, and only running speakers can vouch for them: status objects outlive a speaker.
          expr: |-
            bottomk(100, max by (namespace, service, ip) (
                crier_controller_vip_expected
                # The Service has lost its ready pods.
                or crier_controller_vip_without_pods and on (namespace, service, ip) last_over_time(crier_controller_vip_expected[1h])
                # The controller may have failed with the speakers.
                or last_over_time(crier_controller_vip_expected[3m]) unless on (namespace) crier_controller_leading == 1
                # Only a controller that has had time to list the addresses can say that this one is gone.
                or ALERTS{alertname="CrierServiceNotAnnounced", alertstate="firing"} and on (namespace, service, ip) crier_controller_vip_without_pods
                or ALERTS{alertname="CrierServiceNotAnnounced", alertstate="firing"}
                  unless on (namespace) (crier_controller_leading == 1 and crier_controller_leading offset 1m == 1)
              )
              unless on (ip) metallb_speaker_announced{protocol="layer2"}
              unless on (ip) crier_vip_standing_in
              unless on (ip) (metallb_speaker_announced{protocol="bgp"} and on (instance) metallb_bgp_session_up == 1)
              # Gossip may reach a speaker that Prometheus does not. It has the address if other nodes get its ARP or NDP replies.
              # If no node tests the address, the last report of that speaker counts for a while, but ends no alert.
              unless on (ip) (
                (
                  crier_vip_answered_by{node!=""}
                  or last_over_time(metallb_speaker_announced[30m])
                    unless on (instance) crier_speaker_members_reachable
                    unless on (ip) last_over_time(crier_vip_answered_by[30m])
                    unless on (ip) ALERTS{alertname="CrierServiceNotAnnounced", alertstate="firing"}
                )
                and on (namespace) max by (namespace) (crier_speaker_members_reachable) > count by (namespace) (crier_speaker_members_reachable)
              )
            )
          for: 1m
          labels:
            severity: critical
          annotations:
            summary: 'No node announces {{ $labels.ip }}, the address of the Service {{ $labels.service }}'
            description: 'crier why {{ $labels.service }} names the cause.'
        - alert: CrierAddressConflict
          # The counter of events starts at 0, so it tells whether a conflict is recent. The other counter names the host, but
          # starts at 1, which `increase` misses.
          expr: >-
            sum by (ip, mac) (
            (increase(crier_vip_conflicts_total[10m]) > 0
            or crier_vip_conflicts_total unless last_over_time(crier_vip_conflicts_total[1h] offset 10m))
            and on (instance) increase(crier_speaker_events_total{what="conflict"}[10m]) > 0
            )
            or max by (ip, mac) (ALERTS{alertname="CrierAddressConflict", alertstate="firing"})
            and on (ip, mac) (last_over_time(crier_vip_conflicts_total[1d]) > 0 and on (instance) up == 0)
            unless on (ip, mac) crier_vip_conflicts_total
          labels:
            severity: critical
          annotations:
            summary: 'Another host, {{ $labels.mac }}, uses the VIP {{ $labels.ip }}'
        - alert: CrierVipAnomaly
          expr: >-
            max by (ip, what) (crier_vip_anomaly) == 1
            or max by (ip, what) (ALERTS{alertname="CrierVipAnomaly", alertstate="firing"})
            and on (ip, what) (last_over_time(crier_vip_anomaly[1d]) > 0 and on (instance) up == 0)
            unless on (ip) (crier_vip_answered_by unless on (instance, ip) crier_vip_anomaly)
          # A new VIP can count as unanswered until its next self-check, which may come two minutes later.
          for: 3m
          labels:
            severity: critical
          annotations:
            summary: 'ARP or ND queries for the VIP {{ $labels.ip }} show an error: {{ $labels.what }}'
        - alert: CrierNodeFailsTests
          expr: >-
            sum by (failing_node) (crier_speaker_failing_vips) > 0
            or max by (failing_node) (ALERTS{alertname="CrierNodeFailsTests", alertstate="firing"})
            and on (failing_node) (last_over_time(crier_speaker_failing_vips[1d]) > 0 and on (instance) up == 0)
          for: 1m
          labels:
            severity: warning
          annotations:
            summary: 'VIPs fail through the node {{ $labels.failing_node }}, but work through another one'
            description: >-
              Check its firewall (FORWARD), ip_forward, kube-proxy's rules, its routes to pods, and its own pods.
              crier status lists the VIPs that had to stay.
        - alert: CrierNoDefaultGateway
          # Only for a node that owns a VIP of that family, while another node has a gateway.
          expr: >-
            max by (node, instance, family) (
            label_replace(metallb_speaker_announced{protocol="layer2",ip!~".*:.*"}, "family", "IPv4", "", "")
            or label_replace(metallb_speaker_announced{protocol="layer2",ip=~".*:.*"}, "family", "IPv6", "", ""))
            and on (instance, family) crier_speaker_default_gateway_up == 0
            and on (family) crier_speaker_default_gateway_up == 1
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierNoDefaultGateway", alertstate="firing"}) and on (instance) up == 0
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: '{{ $labels.node }} has no working {{ $labels.family }} default gateway, so routed clients of its VIPs fail'
        - alert: CrierSpeakerDown
          # The second metric only finds Crier's namespace.
          expr: up{container="speaker"} == 0 and on (namespace) last_over_time(crier_controller_leading[1d])
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: 'The speaker {{ $labels.pod }} does not answer'
            description: 'crier status says whether its node still works.'
        - alert: CrierConnectionsNotKept
          expr: >-
            crier_keep_working < crier_keep_enabled
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierConnectionsNotKept", alertstate="firing"}) and on (instance) up == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: 'The node of {{ $labels.pod }} does not keep connections when an address moves'
            description: 'crier doctor says why.'
        - alert: CrierConnectionLimit
          expr: >-
            sum by (pod) (increase(crier_keep_set_full_total[10m])) > 0
            or sum by (pod) (increase(crier_keep_searches_refused_total[10m])) > 0
            or on (pod) max without (alertstate) (ALERTS{alertname="CrierConnectionLimit", alertstate="firing"}) and on (pod) up == 0
          labels:
            severity: warning
          annotations:
            summary: 'The rules of {{ $labels.pod }} have reached a limit, so a move can reset connections'
        - alert: CrierConnectionsReset
          # This reports a past event, so it ends by itself. A prompt makes an idle client's connection end with a reset.
          expr: sum by (namespace) (increase(crier_speaker_dead_node_connections_total{action=~"reset|prompted"}[15m])) > 0
          labels:
            severity: warning
          annotations:
            summary: 'Crier has reset connections in the last 15 minutes, because a node was silent'
            description: 'crier history names the node, and counts the connections of each Service.'
        - alert: CrierEgressProblem
          expr: >-
            sum by (kind) (crier_egress_problems) > 0
            or max by (kind) (ALERTS{alertname="CrierEgressProblem", alertstate="firing"})
            and on (kind) (last_over_time(crier_egress_problems[1d]) > 0 and on (instance) up == 0)
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: 'Pods cannot send from the address of their Service: {{ $labels.kind }}'
            description: 'crier status names the Service, the nodes and the fix.'
        - alert: CrierEgressPortsLow
          # A speaker claims more ports when half of them are in use, unless it has reached its share.
          expr: >-
            crier_egress_ports_used > 0.8 * (crier_egress_ports > 0)
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierEgressPortsLow", alertstate="firing"}) and on (instance) up == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: 'The node of {{ $labels.pod }} uses more than 80 % of its source ports of {{ $labels.address }}'
        - alert: CrierMembersMissing
          # A speaker without gossip reports 0. During a rolling update, Prometheus still counts pods that have ended.
          expr: >-
            (crier_speaker_members_reachable > 0) < on (namespace) group_left () count by (namespace) (crier_speaker_members_reachable)
            unless on (namespace) time() - crier_speaker_dataplane_start_time_seconds < 90
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierMembersMissing", alertstate="firing"}) and on (instance) up == 0
          for: 2m
          labels:
            severity: warning
          annotations:
            summary: '{{ $labels.pod }} does not reach all speakers by gossip'
            description: 'crier doctor tests TCP and UDP port 7946 between all nodes.'
        - alert: CrierGossipUnhealthy
          expr: >-
            crier_speaker_gossip_health_score > 2
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierGossipUnhealthy", alertstate="firing"}) and on (instance) up == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: '{{ $labels.pod }} reports that its own node or network is slow'
        - alert: CrierLoopLate
          # The range is shorter than `for`, so that one or two late moments do not fire the alert.
          expr: >-
            max_over_time(crier_speaker_dataplane_loop_late_p99_seconds[2m]) > 0.1
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierLoopLate", alertstate="firing"}) and on (instance) up == 0
          for: 5m
          labels:
            severity: warning
          annotations:
            summary: 'The node of {{ $labels.pod }} is overloaded, so the speaker may detect failures late'
        - alert: CrierControlPlaneRestarts
          expr: >-
            increase(crier_speaker_controlplane_starts_total[15m]) > 3
            or on (instance) max without (alertstate) (ALERTS{alertname="CrierControlPlaneRestarts", alertstate="firing"}) and on (instance) up == 0
          labels:
            severity: warning
          annotations:
            summary: 'The control plane of {{ $labels.pod }} restarts again and again; VIPs keep their owners'
        - alert: CrierInternalError
          expr: >-
            max by (part) (crier_failed_parts) > 0
            or max by (part) (ALERTS{alertname="CrierInternalError", alertstate="firing"})
            and on (part) (last_over_time(crier_failed_parts[1d]) > 0 and on (instance) up == 0)
          labels:
            severity: warning
          annotations:
            summary: 'A bug in Crier has stopped {{ $labels.part }}; `crier status` says what that means'
        - alert: CrierNodeDown
          expr: >-
            max by (namespace, peer) (crier_speaker_silence_seconds) > 30
            or max by (namespace, peer) (ALERTS{alertname="CrierNodeDown", alertstate="firing"}) unless on (namespace) crier_speaker_members_reachable
          labels:
            severity: info
          annotations:
            summary: 'The node {{ $labels.peer }} has died or is cut off'
            description: 'crier history {{ $labels.peer }} shows which VIPs have moved, and which Services were hit.'
        - alert: CrierFlapping
          expr: >-
            max by (namespace, peer) (crier_speaker_recent_silences) >= 3
            or max by (namespace, peer) (ALERTS{alertname="CrierFlapping", alertstate="firing"}) unless on (namespace) crier_speaker_members_reachable
          labels:
            severity: warning
          annotations:
            summary: 'The node {{ $labels.peer }} has gone silent three times or more in 15 minutes'
            description: 'crier status names the likely causes.'
        - alert: CrierNoController
          expr: absent(crier_controller_leading) or sum(crier_controller_leading) == 0
          for: 2m
          labels:
            severity: critical
          annotations:
            summary: 'No controller allocates addresses; Services keep the addresses that they have'
        - alert: CrierServicesPending
          expr: >-
            sum(crier_controller_services_pending) > 0
            or max(ALERTS{alertname="CrierServicesPending", alertstate="firing"}) unless on () crier_controller_services_pending
          for: 10m
          labels:
            severity: warning
          annotations:
            summary: 'Services have had no address for ten minutes'
            description: 'crier status names them, and the reason.'
    - name: crier.clients
      interval: 15s
      rules:
        # Each rule judges the nodes one by one, and gives one alert for a port. Its value is the number of these nodes.
        # A range of 130 s has two samples at each scrape interval up to a minute.
        # A speaker that restarts forgets the clients, so an alert goes on until a reply, while attempts fail or nobody can tell.
        - alert: CrierClientsFail
          expr: |-
            count by (ip, protocol, port) (crier_speaker_client_outage_seconds >= 90)
            or max by (ip, protocol, port) (ALERTS{alertname="CrierClientsFail", evidence="known-clients", alertstate="firing"})
            and on (ip, protocol, port) (
              increase(crier_speaker_client_failures_total[190s]) > 0
              or last_over_time(crier_speaker_client_outage_seconds[1d]) > 0 and on (instance) min_over_time(up{container="speaker"}[190s]) == 0
            )
            unless on (ip, protocol, port) increase(crier_speaker_client_replies_total[130s]) > 0
          labels:
            severity: critical
            evidence: known-clients
          annotations:
            summary: '{{ $labels.protocol }} port {{ $labels.port }} of the VIP {{ $labels.ip }} fails clients that it has served before'
            description: 'On at least one node, nobody has got a reply for 90 s. crier why {{ $labels.ip }} names the node and the likely cause.'
        - alert: CrierClientsFail
          # Most attempts fail, this is no short hiccup, and some node has seen the port reply.
          expr: |-
            count by (ip, protocol, port) (
              increase(crier_speaker_client_failures_total{ip!="other"}[130s]) > increase(crier_speaker_client_replies_total[130s])
              and increase(crier_speaker_client_failures_total[130s] offset 150s) > 0
            )
            and on (ip, protocol, port) max_over_time(crier_speaker_client_replies_total[1h]) > 0
            or max by (ip, protocol, port) (ALERTS{alertname="CrierClientsFail", evidence="failures", alertstate="firing"})
            and on (ip, protocol, port) (
              increase(crier_speaker_client_failures_total[190s]) > 0
              or last_over_time(crier_speaker_client_failures_total[2h]) > 0 and on (instance) min_over_time(up{container="speaker"}[190s]) == 0
            )
            unless on (ip, protocol, port) increase(crier_speaker_client_replies_total[130s]) > 0
          labels:
            severity: warning
            evidence: failures
          annotations:
            summary: 'Most attempts on {{ $labels.protocol }} port {{ $labels.port }} of the VIP {{ $labels.ip }} fail on at least one node'
            description: 'These may be denied hosts or a scan. crier why {{ $labels.ip }} names the node and the likely cause.'
        - alert: CrierClientsFail
          # After a move or a restart, the speaker counts no failures, because it does not know that the port used to reply.
          expr: |-
            count by (ip, protocol, port) (
              increase(crier_speaker_client_attempts_total{protocol="UDP"}[130s]) > 2 * increase(crier_speaker_client_replies_total[130s])
              and increase(crier_speaker_client_attempts_total[130s] offset 150s) > 0
              unless crier_speaker_client_reliable_udp_port
            )
            and on (ip, protocol, port) max_over_time(crier_speaker_client_reliable_udp_port[1h])
            or max by (ip, protocol, port) (ALERTS{alertname="CrierClientsFail", evidence="silence", alertstate="firing"})
            and on (ip, protocol, port) (
              increase(crier_speaker_client_attempts_total[190s]) > 0
              or last_over_time(crier_speaker_client_attempts_total{protocol="UDP"}[2h]) > 0 and on (instance) min_over_time(up{container="speaker"}[190s]) == 0
            )
            unless on (ip, protocol, port) increase(crier_speaker_client_replies_total[130s]) > 0
          labels:
            severity: warning
            evidence: silence
          annotations:
            summary: 'UDP port {{ $labels.port }} of the VIP {{ $labels.ip }} used to reply, and is now mostly silent on at least one node'
            description: 'These may be denied hosts or a scan. crier why {{ $labels.ip }} names the node and the likely cause.'
