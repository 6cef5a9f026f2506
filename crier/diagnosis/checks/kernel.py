"""Checks the nodes' kernels: real-time priority, IP forwarding, and the limits that a large cluster needs.

Each speaker reports the values, which `cluster.host_reports` has by node.  The speakers detect each other's
failures by gossip over UDP, and sometimes send a message to all nodes at once.  Each function with `@check`
is one check of `crier doctor`, and yields a finding for each fault.  `ok` is its text for success, and
`needs=["hosts"]` skips it if no speaker has reported.  `merge_findings` joins the equal findings of several
nodes.

A finding's `grade` says how sure its cause is: `seen` (it was observed), `follows` (the configuration proves
it) or `possible` (only a symptom was observed).  `explains` names the symptoms that the fault causes, and
`scope` the only VIPs that it affects.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, merge_findings
from crier.documents.speaker_documents import HostDocument
from crier.ops.remedies import Remedy, node_remedy

SPARE_NEIGHBOR_ENTRIES: Final = 256
"""Entries that the neighbor table needs besides those of the nodes.  All pods of a node share its limits."""
MAX_NODES_FOR_DEFAULT_BUFFER: Final = 256
"""Number of nodes whose simultaneous replies fit into a socket's receive buffer of the default size."""
RECEIVE_BUFFER: Final = 2 * 1024 * 1024
"""Bytes of receive buffer that the gossip socket requests.  The kernel grants at most `net.core.rmem_max`."""


def _advise_sysctl(settings: dict[str, int]) -> Remedy:
    assignments = (f"{name}={value}" for name, value in settings.items())
    return node_remedy("set this, also for the next boot", "each of these nodes", "sysctl", *assignments)


@check("realtime", ok="no speaker was refused real-time priority", needs=["hosts"])
def realtime(survey: Survey) -> Iterator[Finding]:
    """Report speakers without real-time priority.  Busy pods can delay them until they seem dead."""
    remedy = Remedy(
        "give the speaker CAP_SYS_NICE; if it has it, the kernel gives pods none (CONFIG_RT_GROUP_SCHED), "
        "and a larger CPU request helps on a busy node"
    )
    hint = Finding("hint", "the speaker has no real-time priority", remedy, grade="seen")
    return merge_findings(
        "Node", ((node, hint) for node, host in survey.cluster.host_reports.items() if host.realtime_refused)
    )


@check("forwarding", ok="every node forwards packets to its pods", needs=["hosts"])
def forwarding(survey: Survey) -> Iterator[Finding]:
    """Report nodes on which IP forwarding is off, for an address family of VIPs or of the controller."""
    for name, is_ipv6 in (("net.ipv4.ip_forward", False), ("net.ipv6.conf.all.forwarding", True)):
        scope = frozenset(vip.address for vip in survey.vips if (":" in vip.address) == is_ipv6)
        has_controller = any((":" in each.pod.ip) == is_ipv6 for each in survey.cluster.controllers)
        if scope or has_controller:
            text = f"{name} is 0, so the kernel forwards no packets to pods"
            fault = Finding(
                "error",
                text,
                _advise_sysctl({name: 1}),
                grade="seen",
                explains=Symptom.VIP_UNREACHABLE | Symptom.NO_FORWARDING | Symptom.POD_SILENT,
                scope=scope,
            )
            off = (
                node
                for node, host in survey.cluster.host_reports.items()
                if _is_forwarding_off(host, name, is_ipv6=is_ipv6)
            )
            yield from merge_findings("Node", ((node, fault) for node in off))


def _is_forwarding_off(host: HostDocument, name: str, *, is_ipv6: bool) -> bool:
    if is_ipv6:
        return host.kernel.get(name) == 0
    # For IPv4, the kernel uses the setting of the interface on which a packet arrives.
    # The interfaces with a route through a gateway are taken to be those on which clients arrive.
    names = {"all", *(route.interface for route in host.routes if route.gateway)}
    return all(host.sysctls.get(each, {}).get("forwarding") == 0 for each in names)


@check("kernel-limits", ok="neighbor tables and socket buffers are large enough", needs=["hosts"])
def limits(survey: Survey) -> Iterator[Finding]:
    """Report neighbor tables and socket buffers that are too small for one message to and from every node."""
    node_count = len(survey.cluster.speakers)
    # Only the speakers that were asked have tested gossip ports, and so show the IP family of gossip.
    ports = (port for host in survey.cluster.host_reports.values() for port in host.gossip)
    families = sorted({"ipv6" if ":" in port.address else "ipv4" for port in ports})
    faults = (
        (node, fault)
        for node, host in survey.cluster.host_reports.items()
        for fault in (
            *_check_neighbor_tables(host, node_count, families),
            *_check_receive_buffer(host, node_count),
        )
    )
    return merge_findings("Node", faults)


def _check_neighbor_tables(host: HostDocument, node_count: int, families: list[str]) -> Iterator[Finding]:
    """Check the table of each IP family in which speakers gossip.  An unreported sysctl is large enough."""
    entries = node_count + SPARE_NEIGHBOR_ENTRIES
    size = 2 ** math.ceil(math.log2(entries))
    for family in families:
        # The kernel removes entries early above gc_thresh2, and refuses new ones above gc_thresh3.
        thresh1, thresh2, thresh3 = (f"net.{family}.neigh.default.gc_thresh{number}" for number in (1, 2, 3))
        if host.kernel.get(thresh2, math.inf) < entries or host.kernel.get(thresh3, math.inf) < 2 * entries:
            text = f"the neighbor table is too small for {node_count} nodes, so gossip can lose packets"
            remedy = _advise_sysctl({thresh1: size, thresh2: 2 * size, thresh3: 4 * size})
            yield Finding("warning", f"{text} ({thresh2}, {thresh3})", remedy, grade="follows")


def _check_receive_buffer(host: HostDocument, node_count: int) -> Iterator[Finding]:
    limit = host.kernel.get("net.core.rmem_max", math.inf)
    if node_count > MAX_NODES_FOR_DEFAULT_BUFFER and limit < RECEIVE_BUFFER:
        text = f"net.core.rmem_max is too small for the replies of {node_count} nodes"
        text += ", so gossip can lose packets"
        yield Finding("warning", text, _advise_sysctl({"net.core.rmem_max": RECEIVE_BUFFER}), grade="follows")
