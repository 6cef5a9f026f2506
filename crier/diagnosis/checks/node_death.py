"""Says beforehand for how long a node's death would fail connections on this cluster, why, and what helps.

kube-proxy keeps choosing a dead node's pods until Kubernetes notices the death.  Meanwhile the speakers'
nftables rules, the *detour*, send flows to other pods.  Where the detour does not work, pod failover does.

Only `crier doctor` calls this, like `bgp_failover.py`, which has the time that routers need.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from crier.diagnosis.finding import Finding, make_subjects, merge_findings
from crier.documents.speaker_documents import DetourSettings, HostDocument, NetfilterUse
from crier.election.cluster_state import group_by_service
from crier.election.sessions import Sessions, find_sessions
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import PROXY_ANNOTATION
from crier.kube.model.endpoints import Endpoint
from crier.kube.model.node import list_addresses
from crier.kube.model.proxies import counts_as_proxy
from crier.kube.model.service import Service
from crier.ops.remedies import DOCTOR_COMMAND, Remedy
from crier.ops.text import short_list
from crier.policy.authorities import describe_ends

CHECK: Final = "node-death"
POD_FAILOVER: Final = "pod failover (docs/guides/failover-time.md)"
_CILIUM_INTERFACE: Final = "cilium_host"
_CALICO_EBPF_INTERFACE: Final = "bpfin.cali"
_CONNECTIONS: Final = "new connections"
_IN_CLUSTER: Final = "connections to ClusterIPs, and those of proxies,"


def describe_node_death(cluster: ClusterState) -> Iterator[Finding]:
    """Yield the time for which a death would last, and each exception from it."""
    settings = {node: each.detour for node, each in cluster.speaker_reports.items()}
    # A single node's death ends everything.
    if not settings or len({*cluster.read_part.nodes, *settings}) < 2:
        return
    outlook = _Outlook(cluster, settings)
    gaps = {node: gap for node in sorted(settings) if (gap := outlook.find_gap(node))}
    findings = list(merge_findings("Node", gaps.items()))
    if any(map(outlook.covers_vips, settings)):
        findings += outlook.list_exceptions()
    if len(settings) == len(cluster.speaker_reports) and all(map(outlook.covers_vips, settings)):
        findings.insert(0, outlook.describe_detour(in_cluster=not gaps))
    for finding in findings:
        is_everywhere = len(finding.remedies) == len(cluster.speaker_reports)
        yield replace(finding, check=CHECK, about="" if is_everywhere else finding.about)


def recommend_graceful_shutdown(cluster: ClusterState) -> Iterator[Finding]:
    """Yield a note, because Crier cannot read the kubelets' configuration."""
    nodes = cluster.read_part.nodes.values()
    if len(nodes) > 1 and not all(node.distribution.has_graceful_shutdown for node in nodes):
        text = (
            "a reboot can look like a death unless the kubelet has a shutdownGracePeriod; if it has none,"
            " set one (docs/operate/maintenance.md)"
        )
        yield Finding("note", text, grade="follows", check=CHECK)


class _Outlook:
    """Judges the detour of each node.  A *gap* is traffic through that node which the detour would miss."""

    def __init__(self, cluster: ClusterState, settings: Mapping[str, DetourSettings]) -> None:
        self._cluster, self._settings = cluster, settings
        controllers = [each.document for each in cluster.controllers if each.document]
        self._has_pod_failover = (
            all(each.pod_failover for each in settings.values())
            and any(each.pod.flag_value("pod-failover") == "true" for each in cluster.controllers)
            and not any(each.pod_failover or each.pod_failover_inactive for each in controllers)
        )
        # All nodes run the same plugin, so one node with traffic speaks for the idle ones.
        self._passes_netfilter = any(
            host.netfilter_use == NetfilterUse.SEEN for host in cluster.host_reports.values()
        )

    def covers_vips(self, node: str) -> bool:
        """Return whether the detour is known to work for the VIPs' traffic through this node."""
        return node in self._cluster.host_reports and self._find_gap_for_vips(node) is None

    def find_gap(self, node: str) -> Finding | None:
        return self._find_gap_for_vips(node) or self._find_gap_in_cluster(node)

    def _find_gap_for_vips(self, node: str) -> Finding | None:
        settings, host = self._settings[node], self._cluster.host_reports.get(node)
        if not settings.has_gossip:
            text = f"without gossip, {_CONNECTIONS} would go to a dead node's pods for about a minute"
            return Finding("note", text, grade="follows")
        if not settings.for_vips:
            return self._hint(_CONNECTIONS, "--avoid-dead-nodes is off", "turn it on")
        if host is None:
            return None
        if host.lacks_net_admin:
            return self._hint(_CONNECTIONS, "the speaker lacks the capability NET_ADMIN", "grant it")
        if host.netfilter_use == NetfilterUse.NOT_SEEN and not self._passes_netfilter:
            return self._describe_bypass(host)
        if host.has_proxy_config:
            return None
        if host.kube_proxy:
            return self._hint(_CONNECTIONS, "the speaker does not understand kube-proxy's /configz")
        why = "no kube-proxy responds on port 10249, on loopback or at the node's address"
        return self._hint(_CONNECTIONS, why, "if there is one, give its metricsBindAddress that port")

    def _find_gap_in_cluster(self, node: str) -> Finding | None:
        host = self._cluster.host_reports.get(node)
        if not self._settings[node].in_cluster:
            return self._note(_IN_CLUSTER, "--avoid-dead-nodes-in-cluster is off, by default with --lb-class")
        if host is not None and _has_interface(host, _CILIUM_INTERFACE):
            return self._note(_IN_CLUSTER, "Cilium forwards the pods' traffic itself")
        return None

    def _describe_bypass(self, host: HostDocument) -> Finding:
        if _has_interface(host, _CALICO_EBPF_INTERFACE) or not host.kube_proxy:
            return self._hint(_CONNECTIONS, "an eBPF plugin translates Services before netfilter")
        finding = self._hint(_CONNECTIONS, "an eBPF plugin seems to translate Services instead of kube-proxy")
        evidence = "a tc program gets the packets first, and conntrack shows no flow to a Service"
        words = f"check again after a client has used a VIP; beside such a plugin, {POD_FAILOVER} helps"
        remedy = Remedy(words, DOCTOR_COMMAND) if finding.remedy.words else finding.remedy
        return replace(finding, remedy=remedy, grade="possible", evidence=evidence)

    def _describe_delay(self, traffic: str, why: str) -> str:
        delay = "a few seconds, until pod failover acts" if self._has_pod_failover else "about a minute"
        return f"{traffic} would go to a dead node's pods for {delay}: {why}"

    def _note(self, traffic: str, why: str) -> Finding:
        """Describe a gap that needs no action.  `crier doctor` prints no remedy for a note."""
        advice = "" if self._has_pod_failover else f"; {POD_FAILOVER} shortens that"
        return Finding("note", self._describe_delay(traffic, why) + advice, grade="follows")

    def _hint(self, traffic: str, why: str, cure: str = "") -> Finding:
        """Describe a gap that deserves action, unless pod failover closes it."""
        if self._has_pod_failover:
            return self._note(traffic, why)
        remedy = Remedy(f"{cure}, or use {POD_FAILOVER}" if cure else f"use {POD_FAILOVER}")
        return Finding("hint", self._describe_delay(traffic, why), remedy, grade="follows")

    def describe_detour(self, *, in_cluster: bool) -> Finding:
        """Describe the detour's timeline, by the slowest speaker's settings."""
        documents = self._cluster.speaker_reports.values()
        detection = max(each.dataplane.failover_time_in_use for each in documents)
        wait = max(each.connection_wait for each in self._settings.values())
        hosts = self._cluster.host_reports.values()
        lacks_gateway = len(documents) == 2 and any(
            set(each.has_gateway.values()) == {False} for each in hosts
        )
        early_resets = all(each.early_resets for each in self._settings.values())
        ends = describe_ends(wait, in_cluster=in_cluster, early_resets=early_resets)
        targets = "VIPs and ClusterIPs" if in_cluster else "VIPs"
        text = (
            f"new connections to {targets} would avoid a dead node's pods after about "
            f"{max(0.1, round(detection, 1)):g} s; open ones would end {ends}"
        )
        if lacks_gateway:
            text += "; but two nodes without a working default gateway need at least 40 s more"
        if in_cluster:
            text += f"; {self._name_proxies()}"
        if any(each.bgp for each in documents):
            text += "; routers need the time of bgp-failover"
        return Finding("ok", text)

    def _name_proxies(self) -> str:
        cluster = self._cluster.read_part
        keys = sorted(
            key
            for key, service in cluster.services.items()
            if cluster.serves(service) and counts_as_proxy(service.labels, service.annotations)
        )
        return (
            f"proxies: {short_list(keys)}" if keys else f"no Service counts as a proxy ({PROXY_ANNOTATION})"
        )

    def list_exceptions(self) -> Iterator[Finding]:
        """Yield the nodes and the LoadBalancer Services that the detour cannot help."""
        cluster = self._cluster.read_part
        if nodes := sorted(cluster.nodes.keys() - {each.node for each in cluster.speakers}):
            text = (
                "has no speaker, so connections would go to its pods for about a minute after its death, and"
                " its own to those of any dead node"
            )
            yield from merge_findings("Node", ((name, Finding("note", text, grade="seen")) for name in nodes))
        slices = group_by_service(cluster.slices)
        exceptions: dict[Finding, list[str]] = {}
        for key, service in sorted(cluster.services.items()):
            if cluster.serves(service):
                pods = [pod for each in slices.get(key, ()) for pod in each.endpoints if pod.ready]
                if finding := self._find_exception(service, pods):
                    exceptions.setdefault(finding, []).append(key)
        for finding, keys in exceptions.items():
            yield replace(finding, about=short_list(keys), subjects=make_subjects("Service", *keys))

    def _find_exception(self, service: Service, pods: list[Endpoint]) -> Finding | None:
        nodes = {pod.node_name for pod in pods} - {""}
        if len(nodes) == 1:
            text = (
                "all ready pods are on one node, whose death would last about 6 minutes, until Kubernetes"
                " replaces them; run a pod on a second node"
            )
            return Finding("note", text, grade="seen")
        if nodes and Sessions.AFFINITY in find_sessions(service):
            return self._note(_CONNECTIONS, "the Service has ClientIP affinity")
        if counts_as_proxy(service.labels, service.annotations) and any(map(self._is_in_host_network, pods)):
            return self._note("the proxy's connections", "it runs in the host's network")
        return None

    def _is_in_host_network(self, pod: Endpoint) -> bool:
        node = self._cluster.read_part.nodes.get(pod.node_name)
        return not set(list_addresses(node)).isdisjoint(pod.addresses)


def _has_interface(host: HostDocument, name: str) -> bool:
    return any(each.name == name for each in host.interfaces)
