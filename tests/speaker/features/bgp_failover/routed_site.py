"""Simulates some nodes behind two routers, with the real `BgpFailover` and `RoutePlanner` in each speaker.

Each event of `Site` changes the truth.  Then the speakers learn of it, and of each other's bids, one fact at
a time in a random order.  The routers keep a dead node's routes for the hold time of its sessions.
"""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

import msgspec

from crier.election.candidates import ServiceOptions
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeerObject
from speaker.controlplane.bgp.alternatives import Alternatives, OtherNodes
from speaker.controlplane.bgp.config import BgpObjects
from speaker.controlplane.bgp.routes import RoutePlanner
from speaker.features.bgp_failover.feature import BgpFailover
from speaker.ipc.messages import FailoverTime, MedBid, MemberStatus
from tests.speaker.controlplane.bgp.builders import WEB4, ad, bgp, cluster_view
from tests.speaker.controlplane.builders import cordoned, endpoint, node, on_node, service, slice_of
from tests.speaker.features.bgp_failover.router_model import Route, select_next_hops

ROUTERS = ("left", "right")
START_TIME = 1_800_000_000.0
GOSSIP_MEMORY = 30.0
"""Seconds after which gossip forgets a dead member."""
HICCUP_TIME = 2.5
MAX_STEPS = 2000


class Layout(NamedTuple):
    """The network.  Each letter is a node."""

    left: str = "abc"
    right: str = "abc"
    has_ibgp: bool = False
    missing_as_worst: bool = False
    annotated: tuple[str, ...] = ROUTERS


class PeerSettings(NamedTuple):
    nodes: str
    is_annotated: bool
    hold_time: int = 90


class SimulatedSpeaker:
    """The parts of a control plane that the feature uses."""

    def __init__(self, site: Site, name: str) -> None:
        self.bid, self.meds = MedBid(), {}
        self.members: dict[str, MemberStatus] = {}
        self.peers = SimpleNamespace(objects={}, synced=True)
        self.feature: BgpFailover | None = None
        self.dataplane = SimpleNamespace(
            hello=SimpleNamespace(membership=True),
            members=(),
            health=None,
            knows_members=False,
            member_statuses=self.members.values(),
            own_med_bid=MedBid(),
        )
        self._context = SimpleNamespace(
            settings=SimpleNamespace(node_name=name),
            cluster=SimpleNamespace(
                bgp_peers=self.peers, nodes=SimpleNamespace(objects=site.nodes), speaker_nodes=site.nodes.keys
            ),
            dataplane=self.dataplane,
            bgp=SimpleNamespace(
                explain_no_med=str, set_meds=partial(setattr, self, "meds"), set_outbidding=lambda **_: None
            ),
            send=lambda message: setattr(self, "bid", message.bid),
            replan=lambda: None,
        )

    def read_peers(self, objects: dict[str, BgpPeerObject]) -> None:
        self.peers.objects = objects
        if self.feature is None and any(each.gossip_failover for each in objects.values()):
            self.feature = BgpFailover(self._context)
        if self.feature is not None:
            self.feature.handle_plan(None, None)

    def learn(self, name: str, status: MemberStatus | None) -> None:
        if status is None:
            del self.members[name]
        else:
            self.members[name] = status
        self.decide()

    def decide(self) -> None:
        if self.feature is not None:
            self.feature.handle_members()


class Site:
    """The nodes, the API's objects, and the routers' tables."""

    def __init__(self, layout: Layout, seed: int) -> None:
        self.layout, self.now, self._rng = layout, START_TIME, random.Random(seed)
        self.names = "".join(sorted({*layout.left, *layout.right}))
        self.nodes = {name: node(name) for name in self.names}
        self.settings = {
            each: PeerSettings(getattr(layout, each), each in layout.annotated) for each in ROUTERS
        }
        self.speakers: dict[str, SimulatedSpeaker] = {}
        self.tables: dict[str, dict[str, Route]] = {router: {} for router in ROUTERS}
        self.updates: Counter[tuple[str, str]] = Counter()
        """How often each (router, node) has seen the MED change."""
        self._silent, self._silent_since = "", -math.inf
        self._died_at: dict[str, float] = {}
        self._expiry: dict[tuple[str, str], float] = {}
        self._peers = self._make_peers()

    # ------------------------------------------------------------------------------------------------- events

    def start(self, names: str) -> None:
        """Boot these nodes at once, or replace their speakers."""
        for name in names:
            self.nodes.setdefault(name, node(name))
            self.speakers[name] = SimulatedSpeaker(self, name)
            self.speakers[name].read_peers(self._peers)
        for name in names:  # a speaker gets the list of members before it announces
            for learn in list(self._list_news(name)):
                learn()
            self.speakers[name].dataplane.knows_members = True
        self._settle()

    def power_off(self, names: str) -> None:
        for name in names:
            del self.speakers[name]
            self._died_at[name] = self.now
            self._expiry |= {(each, name): self.now + self.settings[each].hold_time for each in ROUTERS}
        self._settle()

    def hiccup(self, names: str, seconds: float = 1.5) -> None:
        """Let these nodes lose all frames for a while.  Their BGP sessions survive that."""
        self._silent, self._silent_since = names, self.now
        self._settle()
        self.wait(seconds)
        self._silent = ""
        self._settle()

    def turn_persistence_off(self, without: str) -> None:
        """Let the data planes report that one node keeps no connections."""
        for name, speaker in self.speakers.items():
            awaited = tuple(self.names.replace(name, "") if name == without else without)
            speaker.dataplane.health = SimpleNamespace(failover_time=FailoverTime(awaited_nodes=awaited))

    def toggle_cordon(self, name: str) -> None:
        self.nodes[name] = node(name) if self.nodes[name].cordoned else cordoned(name)
        self._settle()

    def delete_node(self, name: str) -> None:
        del self.nodes[name]
        self._settle()

    def edit(self, *routers: str, **changes: object) -> None:
        """Change the `PeerSettings` of some routers' BGPPeers."""
        self.settings |= {each: self.settings[each]._replace(**changes) for each in routers}
        self._peers = self._make_peers()
        self._settle()

    def wait(self, seconds: float) -> None:
        self.now += seconds
        for (router, name), time in self._expiry.items():
            if time <= self.now and name not in self.speakers:
                self.tables[router].pop(name, None)
        self._settle()

    # ------------------------------------------------------------------------------------------------ results

    def via(self, router: str, *, pods: str = "", with_feature: bool = True) -> str:
        """Return a router's next hops.  `pods`: for a Service that only these nodes announce.

        The feature changes nothing but the MED.  So without it, the same history leaves the same routes,
        except for their MED.
        """
        own, other = (
            {
                name: route if with_feature else route._replace(med=None)
                for name, route in self.tables[each].items()
                if name in (pods or self.names)
            }
            for each in (router, *(set(ROUTERS) - {router}))
        )
        layout = self.layout
        hops = select_next_hops(
            own, other if layout.has_ibgp else {}, missing_as_worst=layout.missing_as_worst
        )
        return "".join(sorted(hops))

    # --------------------------------------------------------------------------------------------- simulation

    def _make_peers(self) -> dict[str, BgpPeerObject]:
        peers = {}
        for number, (name, settings) in enumerate(self.settings.items(), 1):
            annotations = {GOSSIP_FAILOVER_ANNOTATION: str(settings.is_annotated)}
            spec = {
                "myASN": 64500,
                "peerASN": 64501,
                "peerAddress": f"192.0.2.{number}",
                "holdTime": f"{settings.hold_time}s",
                # Without selectors, a speaker keeps its sessions even if its Node is deleted.
                "nodeSelectors": [] if settings.nodes == self.names else on_node(*settings.nodes),
            }
            metadata = {"name": name, "namespace": "lb", "annotations": annotations}
            peers[name] = BgpPeerObject.decode(msgspec.json.encode({"metadata": metadata, "spec": spec}))
        return peers

    def _list_news(self, name: str) -> Iterator[Callable[[], None]]:
        """Yield a function for each fact that a speaker has yet to learn."""
        speaker = self.speakers[name]
        if speaker.peers.objects is not self._peers:
            yield partial(speaker.read_peers, self._peers)
        for other in self.names.replace(name, ""):
            known, status = speaker.members.get(other), None
            died_at = math.inf if other in self.speakers else self._died_at[other]
            if other in self.speakers and name not in self._silent and other not in self._silent:
                status = MemberStatus(
                    other, "192.0.2.9", 7946, "alive", reachable=True, bid=self.speakers[other].bid
                )
            elif known is not None and self.now < died_at + GOSSIP_MEMORY:
                in_hiccup = (
                    self.now < (self._silent_since if other in self.speakers else died_at) + HICCUP_TIME
                )
                # A data plane that has lost the majority waits out the hiccup.
                waits = in_hiccup and known.reachable and name in self._silent and len(self.speakers) > 2
                status = msgspec.structs.replace(known, state="dead", reachable=waits, in_hiccup=in_hiccup)
            if status != known:
                yield partial(speaker.learn, other, status)

    def _settle(self) -> None:
        for name, speaker in self.speakers.items():
            speaker.decide()
            self._plan_routes(name)
        for _ in range(MAX_STEPS):
            self._send_meds()
            if not (news := [each for name in self.speakers for each in self._list_news(name)]):
                return
            self._rng.choice(news)()
        raise AssertionError("the speakers never agree")

    def _plan_routes(self, name: str) -> None:
        peers, options, others = tuple(self._peers.values()), ServiceOptions(), self.speakers.keys() - {name}
        pods = slice_of("web", *map(endpoint, self.names))
        view = cluster_view(service("web", WEB4), slices=[pods], nodes=self.nodes.values())
        find = partial(
            Alternatives.read,
            OtherNodes(others, others, others),
            self.nodes,
            BgpObjects(peers, (ad(),)),
            options,
        )
        planned = RoutePlanner(name, options).plan(view, bgp(*peers, ad()), find_alternatives=find)
        for router, table in self.tables.items():
            before = table.pop(name, Route(None))
            for path in planned.by_peer.get(router, {}).values():
                table[name] = before._replace(prepend=path.prepend)

    def _send_meds(self) -> None:
        for router, table in self.tables.items():
            for name in table.keys() & self.speakers.keys() - set(self._silent):
                med = self.speakers[name].meds.get(router)
                if med != table[name].med:
                    self.updates[router, name] += 1
                    table[name] = table[name]._replace(med=med)


@contextmanager
def open_site(layout: Layout | None = None, seed: int = 0) -> Iterator[Site]:
    """Yield a site whose speakers all run, and read its clock."""
    site = Site(layout or Layout(), seed)
    with patch("trio.current_time", lambda: site.now), patch("time.time", lambda: site.now):
        site.start(site.names)
        site.updates.clear()
        yield site
