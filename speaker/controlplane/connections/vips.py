"""Finds the VIPs whose connections the rules keep, and the nodes that had them.  Pure functions."""

from __future__ import annotations

from collections.abc import Iterable

from crier.election.candidates import L2Objection
from speaker.connections.sets import FAMILIES, Contents, node_id, pack
from speaker.controlplane.connections import probes
from speaker.controlplane.l2.plan import L2Plan
from speaker.ipc.messages import VipStatus


def list_vips(plan: L2Plan) -> Contents:
    """Return the elements of `vips` and `pinged`.

    Open connections need neither a ready endpoint nor an L2Advertisement.  But an address outside the pools
    may belong to another program.
    """
    sets: dict[str, dict[bytes, bytes]] = {
        name + each.name: {} for name in ("vips", "pinged") for each in FAMILIES
    }
    sets["vips4"][probes.TARGET] = b""
    for planned in plan.services.values():
        if planned.objection is None or isinstance(planned.objection, L2Objection):
            is_ready = any(endpoint.ready for each in planned.slices for endpoint in each.endpoints)
            for family, address in map(pack, planned.addresses):
                for name in ("vips", "pinged") if is_ready else ("vips",):
                    sets[name + family.name][address] = b""
    return {**sets}


def list_former(before: Contents, statuses: Iterable[VipStatus], me: str) -> Contents:
    """Return the elements of `former`: the owner of each VIP, or the one before if it is this node.

    So the kernel knows whom to ask before this node takes a VIP over.
    """
    sets: dict[str, dict[bytes, bytes]] = {"former" + family.name: {} for family in FAMILIES}
    for status in statuses:
        family, address = pack(status.address)
        name = "former" + family.name
        node = node_id(status.owner) if status.owner not in (None, me) else before[name].get(address)
        if node is not None:
            sets[name][address] = node
    return {**sets}
