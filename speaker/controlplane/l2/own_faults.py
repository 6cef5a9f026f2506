"""Describes why this node cannot serve some addresses, for the speaker's JSON document `/status`.

A fault concerns the whole node, such as a broken kube-proxy, or one *network*: the VIPs with the same
interfaces and subnets, identified by a hash, the `network_id`.  A *group* is a set of nodes that may own the
same VIPs.

The speakers find these faults elsewhere, and `Availability` has the results.  Its method `check_serving`
returns a node's fault as a member of the enum `Serving`, whose name is the fault's code and whose value is
its text.
"""

from __future__ import annotations

from typing import Final

from crier.documents.speaker_documents import CannotServe
from speaker.ipc.availability import Serving
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import GroupedVips, NodeGroup

MAX_FAULTS: Final = 16
_NETWORK_FAULTS: Final = (
    Serving.INTERFACE_DOWN,  # none of the node's interfaces for the network works
    Serving.INTERFACE_MISSING,  # the node has none of the interfaces that the L2Advertisement names
    Serving.UNHEARD,  # the node's ARP replies do not reach its peers
    Serving.CUT_OFF,  # ARP fails in both directions, as when the switch port is in the wrong VLAN
)
"""The faults that concern only one network."""


def list_own_faults(dataplane: DataPlaneState, grouped: GroupedVips) -> tuple[CannotServe, ...]:
    """Return the fault of the whole node, and those of the networks in which it may own VIPs."""
    node, availability = dataplane.hello.node, dataplane.availability
    # The usual case: this node has reported no fault of any kind.
    if node not in availability.list_impaired():
        return ()
    # By network ID; None is the whole node.
    faults: dict[int | None, CannotServe] = {}
    # `can_serve` is `check_serving` without a network, except that it returns None while the result is
    # uncertain: when the speaker starts or stops, or kube-proxy restarts.  Report only a certain fault.
    if dataplane.can_serve() is False:
        serving = availability.check_serving(node)
        faults[None] = CannotServe(serving.name.lower(), serving.value)
    # The first VIP of each group serves as the example in the message.
    first_vip_by_group = {vip.group: vip.address for vip in reversed(grouped.vips)}
    for index, address in first_vip_by_group.items():
        group = grouped.groups[index]
        serving = availability.check_serving(node, group.network_id)
        # `tiers` has the nodes that may own the group's VIPs, in sets of equal preference.
        if serving in _NETWORK_FAULTS and any(node in tier for tier in group.tiers):
            interfaces = _list_interfaces(dataplane, group)
            faults[group.network_id] = CannotServe(serving.name.lower(), serving.value, address, interfaces)
    return tuple(faults.values())[:MAX_FAULTS]


def _list_interfaces(dataplane: DataPlaneState, group: NodeGroup) -> tuple[str, ...]:
    """Return the interfaces to name: those of the L2Advertisements, or else those in the subnets."""
    if group.interfaces is not None:
        return group.interfaces
    subnets = dataplane.addresses.subnets if dataplane.addresses is not None else ()
    # If no interface works in a subnet, the data plane reports that by an extra entry with the name "".  That
    # entry is no interface, so leave it out.
    return tuple(sorted({each.interface for each in subnets if each.subnet in group.subnets} - {""}))
