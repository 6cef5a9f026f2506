"""Checks the kernel settings that all Services need, and those that large clusters need."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from crier.diagnosis.finding import Finding, Symptom, join
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import HostDocument
from crier.ops.remedies import Remedy, shell

OTHER_NEIGHBOURS: Final = 256
"""Entries in the neighbor table besides those of nodes.  All pods of a node use the same table."""
SMALL_CLUSTER: Final = 256
"""The answers of so many nodes fit into a socket's buffer of the default size."""
RECEIVE_BUFFER: Final = 2 * 1024 * 1024
"""Bytes that gossip asks for.  The kernel grants at most `net.core.rmem_max`."""


def _set(settings: dict[str, int]) -> Remedy:
    command = shell("sysctl", *(f"{name}={value}" for name, value in settings.items()))
    return Remedy("add this to sysctl.conf, and run it, on each of these nodes", command)


@check("forwarding", ok="every node forwards packets to its pods", needs=["hosts"])
def forwarding(survey: Survey) -> Iterator[Finding]:
    for name, is_ipv6 in (("net.ipv4.ip_forward", False), ("net.ipv6.conf.all.forwarding", True)):
        if scope := frozenset(vip.address for vip in survey.vips if (":" in vip.address) == is_ipv6):
            text = f"{name} is 0, so the kernel forwards no packets to pods"
            fault = Finding(
                "error", text, _set({name: 1}), grade="seen", explains=Symptom.UNREACHABLE, scope=scope
            )
            off = (node for node, host in survey.hosts.items() if _is_off(host, name, is_ipv6))
            yield from join("Node", ((node, fault) for node in off))


def _is_off(host: HostDocument, name: str, is_ipv6: bool) -> bool:
    if is_ipv6:
        return host.kernel.get(name) == 0
    # For IPv4, the setting of the interface counts on which a packet arrives.
    names = {"all", *(route.interface for route in host.routes if route.gateway)}
    return all(host.sysctls.get(each, {}).get("forwarding") == 0 for each in names)


@check("kernel-limits", ok="neighbor tables and socket buffers are large enough", needs=["hosts"])
def limits(survey: Survey) -> Iterator[Finding]:
    """Compare the limits with the number of nodes.  A message to all needs N MAC addresses at once."""
    nodes = len(survey.cluster.speakers)
    entries = nodes + OTHER_NEIGHBOURS
    room = 1 << (entries - 1).bit_length()
    found = []
    for node, host in survey.hosts.items():
        for family in sorted({"ipv6" if ":" in port.address else "ipv4" for port in host.gossip}):
            least, soft, hard = (f"net.{family}.neigh.default.gc_thresh{number}" for number in (1, 2, 3))
            if host.kernel.get(soft, room) < entries or host.kernel.get(hard, 2 * room) < 2 * entries:
                text = f"the neighbor table is too small for {nodes} nodes, so gossip can lose packets"
                wanted = {least: room, soft: 2 * room, hard: 4 * room}
                found.append(
                    (node, Finding("warning", f"{text} ({soft}, {hard})", _set(wanted), grade="follows"))
                )
        if nodes > SMALL_CLUSTER and host.kernel.get("net.core.rmem_max", RECEIVE_BUFFER) < RECEIVE_BUFFER:
            text = (
                f"net.core.rmem_max is too small for the replies of {nodes} nodes, so gossip can lose packets"
            )
            remedy = _set({"net.core.rmem_max": RECEIVE_BUFFER})
            found.append((node, Finding("warning", text, remedy, grade="follows")))
    return join("Node", found)
