"""Describes why this node cannot serve some addresses, for the speaker's JSON document `/status`.

A fault concerns the whole node, such as a broken kube-proxy, or one *network*: the VIPs with the same
interfaces and subnets, identified by a hash, the `network_id`.  A *group* has the nodes that may own some
VIPs, in *tiers* of equal preference.  `Availability.judge` returns a `Serving`, whose name and value are the
fault's code and text.
"""

from __future__ import annotations

from typing import Final

from crier.inspect.speaker_documents import CannotServe
from speaker.ipc.availability import Serving
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import GroupedVips, NodeGroup

MAX_FAULTS: Final = 16
_ON_LAN: Final = (Serving.INTERFACE_DOWN, Serving.INTERFACE_MISSING, Serving.CUT_OFF, Serving.UNHEARD)
"""The faults that concern only one network."""


def list_own_faults(dataplane: DataPlaneState, grouped: GroupedVips) -> tuple[CannotServe, ...]:
    """Return the fault of the whole node, and those of the networks in which it may own VIPs."""
    node, nodes = dataplane.hello.node, dataplane.availability
    if node not in nodes.list_impaired():
        return ()
    # By network ID; None is the whole node.
    faults: dict[int | None, CannotServe] = {}
    # None would mean that it is not known yet.
    if dataplane.can_serve() is False:
        serving = nodes.judge(node)
        faults[None] = CannotServe(serving.name.lower(), serving.value)
    # The first VIP of each group serves as the example in the message.
    examples = {vip.group: vip.address for vip in reversed(grouped.vips)}
    for index, address in examples.items():
        group = grouped.groups[index]
        serving = nodes.judge(node, group.network_id)
        if serving in _ON_LAN and any(node in tier for tier in group.tiers):
            interfaces = _list_interfaces(dataplane, group)
            faults[group.network_id] = CannotServe(serving.name.lower(), serving.value, address, interfaces)
    return tuple(faults.values())[:MAX_FAULTS]


def _list_interfaces(dataplane: DataPlaneState, group: NodeGroup) -> tuple[str, ...]:
    """Return the interfaces to name: those of the L2Advertisements, or else those in the subnets."""
    if group.interfaces is not None:
        return group.interfaces
    subnets = dataplane.addresses.subnets if dataplane.addresses is not None else ()
    # The interface "" only marks a subnet in which none works.
    return tuple(sorted({each.interface for each in subnets if each.subnet in group.subnets} - {""}))
