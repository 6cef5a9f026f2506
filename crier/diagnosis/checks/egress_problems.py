"""Turns the egress problems that speakers report into findings, each with a severity and a remedy.

With egress, the speaker SNATs a Service's pods to the Service's address, its VIP.  The replies arrive at the
node that announces the VIP, which passes them on to the pod's node.

If a speaker reports `no_rules`, it has observed the cause, so the finding has the grade `seen` and a fix.
`no_replies` is only a symptom, so its grade is `possible`, and its remedy a packet capture.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from crier.diagnosis.checks.survey import Survey
from crier.diagnosis.finding import Finding
from crier.diagnosis.scales import Grade, Severity
from crier.documents.speaker_documents import EgressAddress, EgressProblem, EgressService
from crier.kube.model.annotations import ADDRESS_POOL, EGRESS_ANNOTATION, PREFIX
from crier.ops.remedies import Remedy, edit_service, format_command, kubectl, tcpdump_remedy
from crier.ops.text import escape_and_cut, short_list
from crier.policy.network_policy import is_within

EXCLUDED_POD_PROBLEMS: Final = frozenset({"host_network", "two_services"})
"""The kinds of problems that exclude only some pods from SNAT: they have hostNetwork, or an older Service
with egress selects them, too.
"""
_REPLY_PATH_PROBLEMS: Final = frozenset({"no_path", "not_passed_on"})
"""The kinds of problems of the nodes that receive the replies, and must pass them on: they do not return the
sender's test frames, or lack `--egress` or the BPF program.
"""
_FATAL_PROBLEMS: Final = _REPLY_PATH_PROBLEMS | {
    *("pool", "no_ports", "no_rules", "bypassed", "ports_exhausted"),
    *("replies_dropped", "replies_not_forwarded", "no_replies"),
}
"""The kinds of problems with which flows fail, or leave with the wrong source address.  For example, the
VIP's pool is not allowed (`pool`), the node has got no source ports (`no_ports`), the kernel refuses the
nftables rules (`no_rules`), or the pods' packets bypass netfilter (`bypassed`).
"""
_FIXES: Final = {
    "pool": f"choose an allowed pool with {PREFIX}{ADDRESS_POOL}, or let an administrator add this pool to "
    "--egress-pools (chart: speaker.egress.pools)",
    "host_network": "remove hostNetwork from these pods, or let the Service select only the others",
    "two_services": f"keep {EGRESS_ANNOTATION} on only one of the Services that select these pods",
    "no_rules": "give the speakers NET_ADMIN, and use a kernel with nftables and its NAT (nft_chain_nat)",
    "bypassed": "SNAT needs the CNI plugin to pass pod traffic through netfilter; with Cilium, set "
    "bpf.hostLegacyRouting=true and defaultLBServiceIPAM=none, and restart its agents",
    "replies_dropped": "with Cilium, set defaultLBServiceIPAM=none and restart its agents; otherwise let the "
    "node's firewall accept replies to all ports of the address",
    "replies_not_forwarded": "set rp_filter to 2 on the nodes, and let their firewall forward the replies",
    "ports_exhausted": "let the pods reuse their connections, or spread them over more Services",
    "not_passed_on": "wait until that speaker is ready; then run all speakers with --egress, and with a "
    "working BPF program (docs/concepts/connections.md)",
}
"""The fix for each kind of problem whose cause is known."""
_PROPOSED_ANNOTATION: Final = re.compile(re.escape(EGRESS_ANNOTATION) + r"-(to|except)=[0-9a-f.:/,]+")
"""Matches the annotations that a speaker may propose as a remedy.  No other text gets into a command."""


def find_reported_problems(survey: Survey) -> Iterator[tuple[str, Finding]]:
    """Yield one finding for each Service and kind of problem, however many nodes report it."""
    reports: dict[tuple[str, str], dict[str, EgressProblem]] = defaultdict(dict)
    for node, document in sorted(survey.cluster.speaker_reports.items()):
        for each in document.egress.services:
            for problem in each.problems:
                reports[each.service, problem.kind].setdefault(node, problem)
    # Missing replies are often the result of another problem, so `no_replies` comes last.
    for key, kind in sorted(reports, key=lambda pair: (pair[0], pair[1] == "no_replies", pair[1])):
        yield key, _explain_problem(survey, key, reports[key, kind])


def _explain_problem(survey: Survey, key: str, by_node: Mapping[str, EgressProblem]) -> Finding:
    """Return the finding for a problem, with the first node's text.  Other nodes may name other pods."""
    node, problem = next(iter(by_node.items()))
    same = short_list(name for name, each in by_node.items() if each.text == problem.text)
    similar = short_list(name for name, each in by_node.items() if each.text != problem.text)
    grade, remedy = _find_remedy(survey, key, node, problem)
    return Finding(
        _find_severity(survey, key, problem.kind, by_node),
        f"on {same}: {escape_and_cut(problem.text)}",
        remedy,
        grade=grade,
        evidence=f"a similar problem is on {similar}" if similar else "",
    )


def _find_severity(survey: Survey, key: str, kind: str, nodes: Iterable[str]) -> Severity:
    """Return "error" if a problem of this kind makes flows fail or leave with the wrong source address."""
    if kind in EXCLUDED_POD_PROBLEMS:
        reports = _list_reports(survey, key, survey.cluster.speaker_reports)
        # `pods` are SNATed now, and `waiting` pods will be.
        has_pods_with_snat = any(each.pods or each.waiting for each in reports)
        return "warning" if has_pods_with_snat else "error"
    if kind in _REPLY_PATH_PROBLEMS and all(vip.is_bgp_only for vip in survey.vips if key in vip.services):
        # With BGP, the routers choose the node that receives a reply, and no speaker knows their choice.
        # They may never use the faulty node, so the problem is an error only if replies are really missing.
        return "error" if _loses_replies(survey, key, nodes) else "warning"
    return "error" if kind in _FATAL_PROBLEMS else "warning"


def _loses_replies(survey: Survey, key: str, nodes: Iterable[str]) -> bool:
    """Return whether the Service's pods on these nodes miss replies that a dead server does not explain."""
    reports = [address for each in _list_reports(survey, key, nodes) for address in each.addresses]
    if any(map(list_silent_servers, reports)):
        return True
    # Here each server without a reply is in a network from which other servers reply.  Such a server is down
    # if it replies to none of several nodes.
    unreplied = [set(each.unreplied) for each in reports]
    dead_servers = set.intersection(*unreplied) if len(unreplied) > 1 else set()
    return any(servers - dead_servers for servers in unreplied)


def list_silent_servers(report: EgressAddress) -> list[str]:
    """Return the servers that have not replied to a node, if no other server in their network has either."""
    return [server for server in report.unreplied if not is_within(server, report.replying)]


def _list_reports(survey: Survey, service: str, nodes: Iterable[str]) -> list[EgressService]:
    """Return what the speakers on these nodes report about a Service."""
    documents = survey.cluster.speaker_reports
    return [each for node in nodes for each in documents[node].egress.services if each.service == service]


def _find_remedy(survey: Survey, key: str, node: str, problem: EgressProblem) -> tuple[Grade, Remedy]:
    """Return how sure the cause of a problem is, and its remedy."""
    kind = problem.kind
    if _PROPOSED_ANNOTATION.fullmatch(problem.annotation):
        namespace, _, name = key.partition("/")
        words = "give these hosts a symmetric return path or, if they need not see the address, exempt them"
        return "follows", Remedy(
            words, kubectl(namespace, "annotate", "--overwrite", "service", name, problem.annotation)
        )
    if kind == "no_replies":
        words = "see whether the SYNs leave, and whether a SYN-ACK returns"
        syn_filter = "tcp[13] & 2 != 0 or (ip6[6] = 6 and ip6[53] & 2 != 0)"
        return "possible", tcpdump_remedy(words, node, syn_filter)
    if kind in _FIXES:
        return "seen", Remedy(_FIXES[kind], edit_service(key) if kind in ("pool", "two_services") else "")
    # Nodes pass replies on to each other in frames with a low TTL, and test that path with such frames.  The
    # filter below matches the TTL in IPv4 and the hop limit in IPv6.
    if kind == "no_path":
        words = (
            "see whether frames with a TTL below 16 leave and return; the nodes must be on one LAN whose "
            "switches accept their frames with any source address, and a hypervisor's stateful firewall must "
            "pass invalid packets (Proxmox: nf_conntrack_allow_invalid: 1)"
        )
        return "possible", tcpdump_remedy(words, node, "ip[8] < 16 or ip6[7] < 16")
    # All nodes SNAT to the same address, so a reply's destination port must show which node has the flow.
    # Each speaker therefore reserves source ports in its Kubernetes Lease, and gets none if it cannot write
    # the Lease.
    if kind == "no_ports":
        words = "look for API errors, because a speaker claims its ports in its Lease"
        return "possible", survey.advise_reading_log(survey.speaker_pod(node), words)
    # The kind is unknown.
    return "possible", Remedy("read the Service's Events", format_command("crier", "events", key))
