"""Builds the reports of a data plane, and the state that a control plane keeps of them."""

from __future__ import annotations

from typing import Any

from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, Hello, Members, MemberStatus, VipStatus, VipStatuses

ADDRESS = "192.0.2.1"


def hello_of(node: str, *, generation: int = 0, membership: bool = True) -> Hello:
    """Return the first message of a data plane.  `membership`: whether it has gossip."""
    return Hello(PROTOCOL, node, generation, membership, controlplane_starts=1)


def vip_status(address: str, owner: str | None, **fields: Any) -> VipStatus:
    """Return the status of a VIP.  By default, the speaker does not respond, and has counted no frame."""
    counters = dict.fromkeys(("requests_received", "responses_sent", "gratuitous_sent"), 0)
    defaults = {"answering": False, "interfaces": (), "missing_interfaces": False, **counters}
    return VipStatus(address, owner, **defaults | fields)


def checked_vip(owner: str = "a", *answered_by: str, anomaly: str = "", address: str = ADDRESS) -> VipStatus:
    """Return the status of a VIP for which these hosts have replied to the self-check's ARP request."""
    return vip_status(address, owner, answered_by=answered_by, anomaly=anomaly)


def dataplane_state(me: str, *vips: VipStatus, dead: str = "") -> DataPlaneState:
    """Return the state of node `me` in the cluster a, b, c.  `dead` has a letter for each lost node."""
    members = tuple(MemberStatus(n, "10.0.0.1", 7946, "alive", reachable=n not in dead) for n in "abc")
    return DataPlaneState(hello_of(me, generation=1), Members(members, joined=True), VipStatuses(1, vips))
