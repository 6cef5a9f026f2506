"""Makes the JSON documents `/status`, `/why` and `/routes`, for `crier`, the status page and people."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from bgp_lite.attributes import GRACEFUL_SHUTDOWN, Path
from bgp_lite.prefix import Prefix
from crier.inspect.health import Cause
from crier.inspect.obstacles import find_cause
from crier.inspect.speaker_documents import Connection, KubeProxyStatus
from crier.ops.clock import unix_time
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.routes import Routes
from speaker.controlplane.dataplane_state import DataPlaneState
from speaker.controlplane.l2_plan import L2Plan
from speaker.ipc.messages import DataPlaneHealth, Vip, VipStatus

if TYPE_CHECKING:
    from speaker.controlplane.connections.spreading import Spreading


def status(
    dataplane: DataPlaneState,
    plan: L2Plan,
    *,
    generation: int,
    version: str,
    synced: bool,
    pids: tuple[int, int],
    uptime: float,
    sessions: Iterable[SessionView] = (),
    balancing: Spreading | None = None,
    kube_proxy: KubeProxyStatus | None = None,
) -> dict[str, Any]:
    """Return the `/status` document.

    `pids`: the process IDs of the data plane and the control plane.
    `uptime`: seconds since the control plane started.
    """
    sessions = tuple(sessions)
    states = {state.address: state for state in dataplane.vip_statuses}
    shares = balancing.find_portions_of_vips() if balancing is not None else {}
    health = dataplane.health or DataPlaneHealth(0.0, 0.0, 0.0, 0, 0)
    owners = {state.owner for state in states.values()}
    emptied = {vip.candidates[0] for vip in plan.vips if vip.tiers and vip.address in states} - owners
    return {
        "node": dataplane.hello.node,
        "version": version,
        "joined": dataplane.joined,
        "desired_state": {"generation": generation},
        "members": [
            {**msgspec.to_builtins(each), "yields": each.name in emptied and (each.reachable or each.away)}
            for each in dataplane.member_statuses
        ],
        "vips": [_vip(dataplane, vip, states, shares) for vip in plan.vips],
        "unannounced": _unannounced(plan, has_bgp=bool(sessions)),
        "time": unix_time(),
        "kube_proxy": msgspec.structs.asdict(kube_proxy or KubeProxyStatus()),
        "dataplane": {
            "pid": pids[0],
            "uptime": health.uptime,
            "loop_late_max": health.loop_late_max,
            "loop_late_p99": health.loop_late_p99,
            "health": health.health,
            "controlplane_starts": dataplane.hello.controlplane_starts,
            "failure_timeouts": health.gossip.failure_timeouts if health.gossip is not None else {},
            "gossip_problem": dataplane.members.problem if dataplane.members is not None else "",
        },
        "controlplane": {"pid": pids[1], "uptime": round(uptime, 3), "synced": synced},
        "bgp": [msgspec.structs.asdict(view) for view in sessions],
    }


def _vip(
    dataplane: DataPlaneState,
    vip: Vip,
    states: Mapping[str, VipStatus],
    shares: Mapping[str, Mapping[str, float]],
) -> dict[str, Any]:
    state = states.get(vip.address) or _unknown(vip.address)
    return {
        "services": vip.services,
        "candidates": vip.candidates,
        "tiers": vip.tiers,
        "has_interface": dataplane.availability.has_interface(dataplane.hello.node, vip.restriction),
        "wanted_interfaces": vip.interfaces or (),
        **msgspec.structs.asdict(state),
        "shares": shares.get(vip.address, {}),
    }


def _unannounced(plan: L2Plan, *, has_bgp: bool) -> list[dict[str, Any]]:
    """Return the Services with an address that no node may announce in layer 2, by the reason."""
    announced = {service for vip in plan.vips for service in vip.services}
    causes: dict[Cause, list[str]] = {}
    for key in sorted(plan.services.keys() - announced):
        if (cause := find_cause(plan.decisions[key], has_bgp=has_bgp)) is not None and plan.services[
            key
        ].addresses:
            causes.setdefault(cause, []).append(key)
    return [
        {"why": cause.text, "remedy": cause.remedy, "about": cause.about, "services": keys}
        for cause, keys in causes.items()
    ]


def _unknown(address: str) -> VipStatus:
    """Return the status of a VIP that the data plane has not reported yet."""
    return VipStatus(address, None, False, (), False, 0, 0, 0)


def routes(node: str, sent: Mapping[str, Mapping[Prefix, Path]] | None) -> dict[str, Any]:
    """Return the `/routes` document: the routes that were sent over each established BGP session.

    `sent`: the routes by peer; None if the backend cannot show them.
    """
    found: dict[Prefix, tuple[list[str], list[str]]] = {}
    for peer, table in sorted((sent or {}).items()):
        for prefix, path in table.items():
            peers, graceful_shutdown = found.setdefault(prefix, ([], []))
            peers.append(peer)
            if GRACEFUL_SHUTDOWN in path.communities:
                graceful_shutdown.append(peer)
    return {
        "node": node,
        "visible": sent is not None,
        "routes": [
            {"prefix": str(prefix), "peers": peers, "graceful_shutdown": graceful_shutdown}
            for prefix, (peers, graceful_shutdown) in found.items()
        ],
    }


def why(
    dataplane: DataPlaneState,
    plan: L2Plan,
    configuration: str,
    routes: Routes,
    balancing: Spreading | None = None,
) -> dict[str, Any]:
    """Return the `/why` document: the candidates for each Service, and why other nodes are not candidates.

    `configuration`: the problem with the newest configuration, or "".
    """
    node = dataplane.hello.node
    portions = balancing.find_portions() if balancing is not None else {}
    return {
        "node": node,
        "time": unix_time(),
        "configuration": configuration or "in use",
        "services": {
            key: {
                "addresses": decision.addresses,
                "candidates": decision.candidates,
                "objection": decision.objection.text if decision.objection else None,
                "nodes": {name: reason.text for name, reason in sorted(decision.excluded.items())},
                "here": reason.text if (reason := decision.why_not(node)) else None,
                "bgp": _bgp_peers(routes, key),
                "shares": portions.get(key, {}),
            }
            for key, decision in sorted(plan.decisions.items())
        },
    }


def service(
    dataplane: DataPlaneState,
    plan: L2Plan,
    key: str,
    document: dict[str, Any],
    tried: Iterable[Connection],
    balancing: Spreading | None = None,
) -> dict[str, Any]:
    """Return the `/why` document for one Service, with what was just observed of its addresses.

    `document`: the one for all Services.
    """
    states = {state.address: state for state in dataplane.vip_statuses}
    vips = [vip for vip in plan.vips if key in vip.services]
    shares = balancing.find_portions_of_vips() if balancing is not None else {}
    return {
        **document,
        "services": {name: value for name, value in document["services"].items() if name == key},
        "vips": [_vip(dataplane, vip, states, shares) for vip in vips],
        "connections": [msgspec.structs.asdict(each) for each in tried],
    }


def _bgp_peers(routes: Routes, service: str) -> dict[str, Any]:
    """Return the peers to which this node announces a Service, or why it announces it to none."""
    decision = routes.decisions.get(service)
    if decision is None:
        return {"peers": (), "objection": None}
    return {"peers": decision.peers, "objection": decision.objection.text if decision.objection else None}
