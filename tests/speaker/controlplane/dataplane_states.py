"""Builds what a control plane knows of its data plane."""

from __future__ import annotations

from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import Hello, Members, MemberStatus, VipStatus, VipStatuses

ADDRESS = "192.0.2.1"


def dataplane_state(me: str, *states: VipStatus, dead: str = "") -> DataPlaneState:
    members = tuple(MemberStatus(n, "10.0.0.1", 7946, "alive", reachable=n not in dead) for n in "abc")
    return DataPlaneState(Hello(2, me, 1, True, 1), Members(members, True), VipStatuses(1, states))


def state(owner: str | None = "a", *answered_by: str, anomaly: str = "", address: str = ADDRESS) -> VipStatus:
    return VipStatus(address, owner, False, (), False, 0, 0, 0, "", answered_by, anomaly)
