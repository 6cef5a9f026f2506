"""Reports nodes that cannot serve some Service addresses, and pools that contain the address of another host.

Each speaker tests whether its node sends and receives ARP or NDP on each network.  A node that fails the test
gets addresses there only as a last resort.  Each function with `@check` is one check of `crier doctor`, and
yields a finding for each fault.  It is skipped without the input that it `needs`.

In a speaker's report, `cannot_serve` lists the failed tests.  A finding's `grade` says how sure its cause is:
`seen` (it was observed), `follows` (the configuration proves it) or `possible` (only a symptom was observed).
`explains` names the symptoms, found by other checks, that the fault causes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from crier.diagnosis.checks.links import find_lossy_peers
from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects, merge_findings
from crier.documents.speaker_documents import CannotServe
from crier.ops.remedies import Remedy, kubectl_edit_command, tcpdump_remedy
from crier.ops.text import short_list
from crier.policy.node_addresses import find_node_addresses
from crier.policy.other_hosts import find_other_hosts


@check("serving", needs=["speakers"])
def cannot_serve(survey: Survey) -> Iterator[Finding]:
    """Report the nodes that have failed their speaker's own test."""
    if not any(document.cannot_serve for document in survey.cluster.speaker_reports.values()):
        return iter(())
    lossy_peers = find_lossy_peers(survey)
    findings = (
        (node, replace(finding, suspects=make_subjects("Node", *sorted(lossy_peers.get(node, ())))))
        for node, document in sorted(survey.cluster.speaker_reports.items())
        for fault in document.cannot_serve
        if (finding := _explain(fault, survey.cluster.namespace)) is not None
    )
    return merge_findings("Node", findings)


def _explain(fault: CannotServe, namespace: str) -> Finding | None:
    """Return the finding for a failed test; None for a failed kube-proxy or interface, which other checks
    report.

    The reason is `unheard` if the node's ARP or NDP replies do not reach its peers, and `cut_off` if their
    replies do not reach the node either.  With `interface_missing`, the node has never had the interfaces
    that the L2Advertisements name.
    """
    interfaces = short_list(fault.interfaces) or f"the LAN of {fault.address}"
    last_resort = "so it gets addresses there only if no other node can serve them"
    match fault.reason:
        case "cut_off":
            return Finding(
                "error",
                f"no ARP or NDP packet passes in either direction on {interfaces}, {last_resort}",
                Remedy("check the VLAN of its port on the switch"),
                grade="seen",
                evidence="other nodes hear each other there",
                symptom=Symptom.CUT_OFF,
                explains=Symptom.NO_ARP_REPLY,
            )
        case "unheard":
            return Finding(
                "warning",
                f"other nodes got no ARP or NDP replies from it on {interfaces}, {last_resort}",
                tcpdump_remedy("see whether their ARP or NDP requests arrive", "that node", "arp or icmp6"),
                grade="possible",
                evidence="it repeats the test, at growing intervals",
                causes=(
                    "the switch drops its replies",
                    "a Wi-Fi chip drops ARP requests for other addresses",
                ),
                symptom=Symptom.CUT_OFF,
                explains=Symptom.NO_ARP_REPLY,
            )
        case "interface_missing":
            return Finding(
                "note",
                f"has no interface {interfaces}, {last_resort}",
                Remedy(
                    "if it should serve them, name its interface, too",
                    kubectl_edit_command("l2advertisements", namespace),
                ),
                grade="seen",
            )
    return None


@check("test-syns", needs=["speakers"])
def failed_tests(survey: Survey) -> Iterator[Finding]:
    """Report the nodes through which VIPs fail.  That is an error if one of these VIPs had to stay."""
    for node in sorted(survey.existing_nodes.intersection(survey.cluster.failing_vips)):
        failing = sorted(survey.cluster.failing_vips[node])
        owned = {vip.address for vip in survey.vips if vip.owner == node}
        stuck, rest = sorted(owned.intersection(failing)), sorted(owned.difference(failing))
        kept = {"it keeps these, although they fail": stuck, "it keeps these, which have not failed": rest}
        yield Finding(
            "error" if stuck else "warning",
            f"test connections to {short_list(failing) or 'VIPs'} fail through it, but work through others",
            tcpdump_remedy("see where they end", node, *(("host", failing[0]) if failing else ("tcp",))),
            (*make_subjects("Node", node), *make_subjects("Address", *stuck)),
            grade="possible",
            about=node,
            evidence="; ".join(f"{words}: {short_list(vips)}" for words, vips in kept.items() if vips),
            causes=tuple(_list_causes(survey, node, failing)),
            symptom=Symptom.NODE_SILENT | Symptom.NO_FORWARDING,
            explains=Symptom.PODS_FAIL | Symptom.POD_SILENT,
        )


def _list_causes(survey: Survey, node: str, failing: Sequence[str]) -> Iterator[str]:
    """Yield why connections may fail through a node.  The check `forwarding` finds ip_forward=0."""
    cluster = survey.cluster
    yield "its firewall drops forwarded packets (the chain FORWARD)"
    if node not in cluster.host_reports:
        yield "it has ip_forward=0"
    yield "it has no routes to the pods"
    yield "its kube-proxy has lost its rules, or cannot reach the API server"
    keys = (key for address in failing for key in cluster.services_by_vip.get(address, ()))
    if cluster.other_vips.keys().isdisjoint(failing) and all(
        cluster.services[key].has_local_policy for key in keys
    ):
        yield "its own pods of these Services fail"


@check("other-hosts", needs=["ipaddresspools"])
def other_hosts(survey: Survey) -> Iterator[Finding]:
    """Report pools that contain the address of a known host, such as a gateway or BGP peer.

    If a Service has that address already, the check `duplicates` reports an error instead.
    """
    cluster = survey.cluster
    # The nodes' own addresses are left to the check `duplicates`.  `node_leases` are the Leases in which the
    # speakers publish their nodes' addresses and gateways.
    node_addresses = find_node_addresses(cluster.read_part.nodes.values(), cluster.leases)
    for address, host in find_other_hosts(cluster.leases, cluster.peers).items():
        pool = survey.pool_index.pool_containing(address)
        if pool is None or address in node_addresses or str(address) in cluster.services_by_vip:
            continue
        text = f"pool {pool.name} contains {address}, the address of {host}.  No Service gets it"
        words = "give the pool only free addresses, because Crier does not know the other hosts of the LAN"
        yield Finding(
            "hint",
            text,
            Remedy(words, kubectl_edit_command("ipaddresspool", cluster.namespace, pool.name)),
            grade="seen",
        )
