"""Decides whether the programs of a lab cluster are ready.  `Cluster.ready` waits for that.

- *Ports*: the speakers serve their status and metrics, and the pods listen.
- *Configuration*: controller and speakers have applied each Service, EndpointSlice, Node, pool, advertisement
  and BGP peer as it is now.  A deletion has no resourceVersion to wait for, so wait for its effect.
- *Gossip*: each running speaker reaches all running speakers and no others.
- *Paths*: connection persistence works between the speakers that have it, and their BGP sessions are up.
- *VIPs*: the speakers agree on the owners, each running owner answers, and no VIP is about to return.

The check sends nothing to a VIP, so it changes no ARP cache and no counter.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from crier.election.ranking import Reason
from crier.kube import resources
from lab.node.kubelet import SYSTEM
from lab.rest import Rest

_COLLECTIONS: Final = {
    kind.plural: kind.path(namespace)
    for kind, namespace in (
        (resources.SERVICES, None),
        (resources.ENDPOINT_SLICES, None),
        (resources.NODES, None),
        (resources.IP_ADDRESS_POOLS, SYSTEM),
        (resources.L2_ADVERTISEMENTS, SYSTEM),
        (resources.BGP_ADVERTISEMENTS, SYSTEM),
        (resources.BGP_PEERS, SYSTEM),
        (resources.SERVICE_L2_STATUSES, SYSTEM),
    )
}
_WORKING_PATHS: Final = re.compile(r'^crier_keep_paths{state="answers"} (\d+)', re.MULTILINE)
_SMALL_CLUSTER: Final = 4
"""Up to this number of speakers, each watches all others."""

type Status = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class ClusterState:
    """What the API server and the running programs report.  A status is None if its port is closed."""

    newest_versions: Mapping[str, int]
    speakers: Mapping[str, Status | None]
    controllers: Sequence[Status | None]
    closed_ports: Sequence[str]
    metrics: Mapping[str, str]
    """The page `/metrics` of each speaker."""

    @property
    def answering_nodes(self) -> dict[str, str]:
        """The node that answers ARP or NDP for each VIP."""
        speakers = {node: status for node, status in self.speakers.items() if status}
        return {vip["address"]: n for n, each in speakers.items() for vip in each["vips"] if vip["answering"]}


def fetch_newest_versions(api: Rest) -> dict[str, int]:
    """Return the highest resourceVersion among the objects of each kind, by its plural."""
    lists = {kind: api.request("GET", path)["items"] for kind, path in _COLLECTIONS.items()}
    return {
        kind: max((int(item["metadata"]["resourceVersion"]) for item in items), default=0)
        for kind, items in lists.items()
    }


def find_problems(state: ClusterState, *, has_persistence: bool | None) -> Iterator[str]:
    """Yield why the cluster is not ready."""
    yield from (f"nothing listens on {port}" for port in state.closed_ports)
    for controller in state.controllers:
        yield from _find_unapplied("the controller", controller, state.newest_versions)
    for node, status in state.speakers.items():
        yield from _find_unapplied(node, status and status["controlplane"], state.newest_versions)
    speakers = {node: status for node, status in state.speakers.items() if status}
    for node, status in speakers.items():
        yield from _find_gossip_problems(node, status, set(speakers))
        yield from _find_path_problems(node, speakers, state.metrics[node], has_persistence=has_persistence)
        yield from _find_unsettled_vips(node, status, speakers)


def _find_unapplied(program: str, status: Status | None, newest: Mapping[str, int]) -> Iterator[str]:
    """Yield the kinds in which a program is behind.  Releases without `applied_versions` need only a sync."""
    if status is None or not status["synced"] or status.get("applied_versions") == {}:
        yield f"{program} is still starting"
        return
    for kind, version in status.get("applied_versions", {}).items():
        if version < newest.get(kind, 0):
            yield f"{program} has applied the {kind} up to {version}, and not {newest[kind]}"


def _find_gossip_problems(node: str, status: Status, running: set[str]) -> Iterator[str]:
    reachable = {member["name"] for member in status["members"] if member["reachable"]}
    if not status["joined"] or reachable != running:
        yield f"{node} reaches {sorted(reachable)}, and not {sorted(running)}"
    watched = status["dataplane"].get("failure_timeouts", running)
    if len(running) <= _SMALL_CLUSTER and (unwatched := running - {node, *watched}):
        yield f"{node} does not watch {sorted(unwatched)}"


def _find_path_problems(
    node: str, speakers: Mapping[str, Status], metrics: str, *, has_persistence: bool | None
) -> Iterator[str]:
    status = speakers[node]
    yield from (
        f"{node} has no session with {s['peer']}" for s in status["bgp"] if s["state"] != "Established"
    )
    yield from (f"{node} waits until {s['waits_until']}" for s in status["bgp"] if s.get("waits_until"))
    enabled = {name for name, each in speakers.items() if each.get("keeping", {}).get("enabled")}
    if node not in enabled or has_persistence is None:
        return
    keeping = status["keeping"]
    if not has_persistence:
        if not keeping["silent"]:
            yield f"{node} has not found out that its test frames get lost"
    elif keeping["problem"]:
        yield f"{node} has no connection persistence: {keeping['problem']}"
    elif missing := enabled - {member["name"] for member in status["members"] if member["keeps"]}:
        yield f"{node} does not know that {sorted(missing)} have connection persistence"
    elif not (paths := _WORKING_PATHS.search(metrics)) or int(paths[1]) < len(enabled) - 1:
        yield f"{node} has no working path to some nodes"


def _find_unsettled_vips(node: str, status: Status, speakers: Mapping[str, Status]) -> Iterator[str]:
    for vip in status["vips"]:
        address, owner = vip["address"], vip["owner"]
        owners = {v["owner"] for each in speakers.values() for v in each["vips"] if v["address"] == address}
        if owners != {owner} or (vip.get("candidates") and owner is None):
            yield f"the speakers have not agreed on an owner of {address}: {owners}"
        elif owner in speakers and vip["answering"] != (owner == node):
            yield f"{node} {'still answers' if vip['answering'] else 'does not answer'} for {address}"
        elif vip.get("reason") == Reason.TEMPORARY:
            yield f"{address} may still return to its former node"
