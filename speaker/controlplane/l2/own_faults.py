"""Describes for `/status` why this node cannot serve some addresses."""

from __future__ import annotations

from typing import Final

from crier.inspect.speaker_documents import CannotServe
from speaker.ipc.availability import Serving
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import GroupedVips, NodeGroup

MAX_FAULTS: Final = 16
_ON_LAN: Final = (Serving.INTERFACE_DOWN, Serving.INTERFACE_MISSING, Serving.CUT_OFF, Serving.UNHEARD)


def list_own_faults(dataplane: DataPlaneState, grouped: GroupedVips) -> tuple[CannotServe, ...]:
    """Return the fault of the whole node, and those of the networks in which it is a candidate."""
    node, nodes = dataplane.hello.node, dataplane.availability
    if node not in nodes.list_impaired():
        return ()
    faults: dict[int | None, CannotServe] = {}
    if dataplane.can_serve() is False:
        serving = nodes.judge(node)
        faults[None] = CannotServe(serving.name.lower(), serving.value)
    examples = {vip.group: vip.address for vip in reversed(grouped.vips)}
    for index, address in examples.items():
        group = grouped.groups[index]
        serving = nodes.judge(node, group.network_id)
        if serving in _ON_LAN and any(node in tier for tier in group.tiers):
            interfaces = _list_interfaces(dataplane, group)
            faults[group.network_id] = CannotServe(serving.name.lower(), serving.value, address, interfaces)
    return tuple(faults.values())[:MAX_FAULTS]


def _list_interfaces(dataplane: DataPlaneState, group: NodeGroup) -> tuple[str, ...]:
    if group.interfaces is not None:
        return group.interfaces
    subnets = dataplane.addresses.subnets if dataplane.addresses is not None else ()
    return tuple(sorted({each.interface for each in subnets if each.subnet in group.subnets} - {""}))
