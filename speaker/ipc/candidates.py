"""Builds the list of candidates for each VIP of a cluster.

If one node changes, the lists of 10,000 VIPs can change.  So the control plane sends no lists, but the
eligible nodes of whole groups of VIPs (`GroupedVips`).  The data plane builds the lists, a batch at a time.

A VIP's *candidates* are the nodes that may own it, best first.  A *tier* is a group of equally preferred
candidates.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from crier.election.node_order import sort_by_metallb_hash, sort_candidates
from speaker.ipc.messages import GroupedVip, GroupedVips, LazyGroupedVips, NodeGroup, Vip


def add_candidates(
    vip: GroupedVip, cluster: GroupedVips | LazyGroupedVips, order: Sequence[str]
) -> Vip | None:
    """Return the VIP with its candidates, or None if it has none.  Raises IndexError if its group is missing.

    `order`: at least all nodes, by MetalLB's hash of their name and `vip.hashed`, the Services' first VIP.
    """
    group = cluster.groups[vip.group]
    # The node that the controller has chosen comes first in its tier.  "" if it chose none, or a deleted one.
    placed_on = vip.placed_on if vip.placed_on in cluster.nodes else ""
    inside = _make_entry(vip, group, placed_on, order)
    if group.fallback is None:
        return inside
    outside = _make_entry(replace(vip, in_subnet=False), group.fallback, placed_on, order)
    return replace(inside, fallback=outside) if inside else outside


def _make_entry(vip: GroupedVip, group: NodeGroup, placed_on: str, order: Sequence[str]) -> Vip | None:
    # Sort the group's nodes by tier, and within a tier by `order`.  `only_on` and `not_on` narrow the group
    # for this VIP.  The resulting `tiers` are the sizes of the tiers.
    candidates, tiers = sort_candidates(order, group.tiers, placed_on, only_on=vip.only_on, not_on=vip.not_on)
    if not candidates:
        return None
    # A placement lapses while its node is barred, as by a taint.  Afterwards it is new, so the VIP returns.
    is_in_force = any(placed_on in tier for tier in group.tiers) and placed_on not in vip.not_on
    return Vip(
        address=vip.address,
        services=vip.services,
        candidates=candidates,
        interfaces=group.interfaces,
        network_id=group.network_id,
        tiers=tiers,
        in_subnet=vip.in_subnet,
        subnets=group.subnets,
        untried=vip.untried,
        only_pod_node=vip.only_pod_node,
        doubts=vip.doubts,
        has_client_sessions=vip.has_client_sessions,
        placed_on=placed_on if is_in_force and placed_on != candidates[0] else "",
    )


def list_vips(cluster: GroupedVips) -> tuple[Vip, ...]:
    """Return all VIPs that have a candidate."""
    vips = (
        add_candidates(vip, cluster, sort_by_metallb_hash(vip.hashed, cluster.nodes)) for vip in cluster.vips
    )
    return tuple(vip for vip in vips if vip is not None)
