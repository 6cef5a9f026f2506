"""Each kind of edit, and a scrape, as the controller and a speaker pay for them in `owned_cluster.py`.

A new pool gets a tenth more Services.  After each edit, the statuses of all Services must be right.  A row
includes a second of the load at rest, because a speaker leaves some work to its timers.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

from bench.large.objects import SYSTEM, Stage, name_node
from bench.workloads import daemons, owned_cluster
from bench.workloads.daemons import CONTROLLER_METRICS_PORT, SPEAKER_PORT, fetch, list_candidates
from bench.workloads.owned_cluster import OWNER, PEER, POOLS, ROUTED, make_object, name_namespace
from bench.workloads.workload import Cost, Group, require
from crier.kube import resources
from crier.kube.resources import BGP_ADVERTISEMENTS, BGP_PEERS, IP_ADDRESS_POOLS, L2_ADVERTISEMENTS, NODES

NODE_COUNT: Final = 12
NEW: Final = f"pool-{POOLS}"
"""The name of the new pool, and of its advertisements."""
SECOND_PEER: Final = "second"
NEW_NODE: Final = name_node(NODE_COUNT)
IN_ZONE: Final = 2
"""A Service that only the nodes in the zone 0 may announce."""
PROGRAMS: Final = ("controller", "speaker")
START: Final = "controller: start"


class Editor:
    """Each public method makes an edit, and notes what must follow from it."""

    def __init__(self, stage: Stage, services: int) -> None:
        self._stage, self._api = stage, stage.api
        self._create = partial(daemons.create, stage)
        self._new = range(services, services + services // 10)
        routed = {number for number in range(services) if owned_cluster.find_pool(number) in ROUTED}
        self._interfaces: dict[str, list[str]] = {f"s{n}": [] for n in range(services) if n not in routed}
        self._peers = {f"s{number}": [PEER] for number in routed}
        """What the statuses of each Service must list."""
        self._pool_size: int | None = None
        self._has_new_candidate = False

    def is_done(self) -> bool:
        def read(kind: resources.Resource, field: str) -> dict[str, object]:
            statuses = (each.get("status", {}) for each in daemons.list_items(self._stage, kind))
            return {each.get("serviceName"): each.get(field) or [] for each in statuses}

        pool = self._api.get(IP_ADDRESS_POOLS.path(SYSTEM, NEW))
        counts = [(pool or {}).get("status", {}).get(each, 0) for each in ("assignedIPv4", "availableIPv4")]
        interfaces = {key: [{"name": name} for name in names] for key, names in self._interfaces.items()}
        return (
            sum(counts) == (self._pool_size or 0)
            and read(resources.SERVICE_L2_STATUSES, "interfaces") == interfaces
            and read(resources.SERVICE_BGP_STATUSES, "peers") == self._peers
        )

    def has_right_candidates(self) -> bool:
        return (NEW_NODE in list_candidates(IN_ZONE)) == self._has_new_candidate

    def _change(self, kind: resources.Resource, name: str, **spec: object) -> None:
        self._api.merge(kind.path(SYSTEM, name), {"spec": spec})

    def _expect(self, statuses: dict[str, list[str]], listed: Iterable[str] | None) -> None:
        """Note what the statuses of the new Services must list; None if they must have none."""
        for number in self._new:
            statuses.pop(f"s{number}", None)
            if listed is not None:
                statuses[f"s{number}"] = list(listed)

    def _resize_pool(self, bits: int) -> list[str]:
        self._pool_size = 2**bits
        return [f"10.{200 + POOLS}.0.0/{32 - bits}"]

    def add_pool(self) -> None:
        self._create(IP_ADDRESS_POOLS, make_object(NEW, {"addresses": self._resize_pool(12)}))

    def add_bgp_advertisement(self) -> None:
        self._create(BGP_ADVERTISEMENTS, make_object(NEW, {"ipAddressPools": [NEW]}))

    def create_services(self) -> None:
        for number in self._new:
            namespace = name_namespace(number)
            self._create(resources.ENDPOINT_SLICES, owned_cluster.make_slice(number, [OWNER]), namespace)
            self._create(resources.SERVICES, owned_cluster.make_service(number, POOLS), namespace)
        self._expect(self._peers, [PEER])

    def add_l2_advertisement(self) -> None:
        self._create(L2_ADVERTISEMENTS, make_object(NEW, {"ipAddressPools": [NEW]}))
        self._expect(self._interfaces, [])

    def change_l2_advertisement(self) -> None:
        self._change(L2_ADVERTISEMENTS, NEW, interfaces=["eth0"])
        self._expect(self._interfaces, ["eth0"])

    def grow_pool(self) -> None:
        self._change(IP_ADDRESS_POOLS, NEW, addresses=self._resize_pool(14))

    def shrink_pool(self) -> None:
        self._change(IP_ADDRESS_POOLS, NEW, addresses=self._resize_pool(11))

    def add_peer(self) -> None:
        self._create(BGP_PEERS, owned_cluster.make_peer(SECOND_PEER, "10.0.0.2"))
        self._peers = {key: [PEER, SECOND_PEER] for key in self._peers}

    def change_peer(self) -> None:
        self._change(BGP_PEERS, SECOND_PEER, holdTime="30s")

    def change_bgp_advertisement(self) -> None:
        self._change(BGP_ADVERTISEMENTS, NEW, peers=[PEER])
        self._expect(self._peers, [PEER])

    def delete_peer(self) -> None:
        self._api.delete(BGP_PEERS.path(SYSTEM, SECOND_PEER))
        self._peers = {key: [PEER] for key in self._peers}

    def delete_bgp_advertisement(self) -> None:
        self._api.delete(BGP_ADVERTISEMENTS.path(SYSTEM, NEW))
        self._expect(self._peers, None)

    def delete_services(self) -> None:
        for number in self._new:
            self._api.delete(resources.SERVICES.path(name_namespace(number), f"s{number}"))
        self._expect(self._interfaces, None)

    def delete_l2_advertisement(self) -> None:
        self._api.delete(L2_ADVERTISEMENTS.path(SYSTEM, NEW))

    def delete_pool(self) -> None:
        self._api.delete(IP_ADDRESS_POOLS.path(SYSTEM, NEW))
        self._pool_size = None

    def add_node(self) -> None:
        self._create(NODES, owned_cluster.make_node(NODE_COUNT), None)
        self._has_new_candidate = True

    def cordon_node(self) -> None:
        self._api.merge(NODES.path(None, NEW_NODE), {"spec": {"unschedulable": True}})

    def label_node(self) -> None:
        self._api.merge(NODES.path(None, NEW_NODE), {"metadata": {"labels": {"zone": "1"}}})
        self._has_new_candidate = False

    def delete_node(self) -> None:
        self._api.delete(NODES.path(None, NEW_NODE))

    def scrape(self) -> None:
        pages = fetch(SPEAKER_PORT, "/metrics"), fetch(CONTROLLER_METRICS_PORT, "/metrics")
        require(pages[0].count(b"metallb_speaker_announced{") >= len(self._interfaces), "speaker's metrics")
        require(pages[1].count(b"metallb_allocator_addresses_total{") == POOLS, "controller's metrics")


EDITS: Final[dict[str, Callable[[Editor], None]]] = {
    "add a pool": Editor.add_pool,
    "add a BGPAdvertisement": Editor.add_bgp_advertisement,
    "create a tenth more Services": Editor.create_services,
    "add an L2Advertisement": Editor.add_l2_advertisement,
    "change an L2Advertisement": Editor.change_l2_advertisement,
    "grow a pool": Editor.grow_pool,
    "shrink a pool": Editor.shrink_pool,
    "add a BGPPeer": Editor.add_peer,
    "change a BGPPeer": Editor.change_peer,
    "change a BGPAdvertisement": Editor.change_bgp_advertisement,
    "delete a BGPPeer": Editor.delete_peer,
    "delete a BGPAdvertisement": Editor.delete_bgp_advertisement,
    "delete a tenth of the Services": Editor.delete_services,
    "delete an L2Advertisement": Editor.delete_l2_advertisement,
    "delete a pool": Editor.delete_pool,
    "add a node": Editor.add_node,
    "cordon a node": Editor.cordon_node,
    "label a node": Editor.label_node,
    "delete a node": Editor.delete_node,
    "scrape the metrics": Editor.scrape,
}


def _measure(services: int, source: Path, stage: Stage) -> dict[str, Cost]:
    speaker = daemons.start_speaker(stage, source)
    daemons.wait_for_speaker(speaker)
    controller = daemons.start_controller(stage, source)
    daemons.wait_for_controller(controller)
    costs, editor, both = {START: controller.read_totals()}, Editor(stage, services), (controller, speaker)
    for name, edit in EDITS.items():
        totals = [each.reset_peak() for each in both]
        edit(editor)
        time.sleep(daemons.TICK - daemons.POLL_INTERVAL)
        daemons.wait_until(editor.is_done, both, name)
        for label, program, before in zip(PROGRAMS, both, totals, strict=True):
            costs[f"{label}: {name}"] = program.read_cost_since(before)
        require(editor.has_right_candidates(), f"{name}: wrong candidates")
    return costs


def measure(services: int, source: Path) -> dict[str, Cost]:
    return daemons.play(NODE_COUNT, services, partial(_measure, services, source))


_NAMES: Final = (START, *(f"{program}: {name}" for program in PROGRAMS for name in EDITS))
GROUPS: Final = (Group(_NAMES, "Services", 100, measure),)
