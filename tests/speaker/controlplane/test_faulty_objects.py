"""Tests that objects with mistakes change nothing for the Services that do not depend on them.

The controller and the speakers are restarted in between, so they know only what the API stores.
`SimulatedCluster` holds the Services, lets the allocator decide, and lists its `writes`.  Mistakes have a
later creation time than the `WORKING` objects, because the older object wins a conflict.  A running speaker
keeps the last valid version of an invalid object.  A BGP peer gets only the routes of its own IP family.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, cast

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from allocator.controller import Controller
from allocator.steps import run_at_once
from crier.documents.speaker_documents import Mistake
from crier.election.candidates import ServiceOptions
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.bfdprofile import BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BASIC_AUTH, BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.errors import DecodeError
from crier.kube.model.pool import PoolObject
from crier.kube.model.secret import Secret
from crier.kube.watch_events import Change
from speaker.controlplane.active_config import ActiveConfig
from speaker.controlplane.bgp.config import ActiveBgpConfig, BgpObjects, Fault
from speaker.controlplane.bgp.routes import RoutePlanner
from speaker.controlplane.l2.plan import plan
from tests.allocator import simulated_cluster
from tests.speaker.controlplane.builders import SPACE, endpoint, nodes, slice_of, view

KINDS: Final[Mapping[str, Any]] = {
    "IPAddressPool": PoolObject,
    "L2Advertisement": L2AdvertisementObject,
    "BGPAdvertisement": BgpAdvertisementObject,
    "BGPPeer": BgpPeerObject,
    "BFDProfile": BfdProfileObject,
    "Community": CommunityObject,
}
PEER: Final = {"myASN": 64500, "peerASN": 64501}
WORKING: Final[list[tuple[str, str, dict[str, Any]]]] = [
    ("IPAddressPool", "lan", {"addresses": ["192.0.2.0/28", "2001:db8::/124"]}),
    ("IPAddressPool", "office", {"addresses": ["198.51.100.1-198.51.100.6"], "autoAssign": False}),
    ("L2Advertisement", "lan", {"ipAddressPools": ["lan", "office"]}),
    (
        "BGPAdvertisement",
        "lan",
        {"ipAddressPools": ["lan", "office"], "communities": ["far"], "localPref": 7},
    ),
    ("BGPPeer", "tor", {**PEER, "peerAddress": "203.0.113.1", "bfdProfile": "fast"}),
    ("BGPPeer", "spine", {**PEER, "peerAddress": "203.0.113.2", "passwordSecret": {"name": "spine"}}),
    ("BFDProfile", "fast", {"receiveInterval": 50}),
    ("Community", "names", {"communities": [{"name": "far", "value": "64500:1"}]}),
]
WRONG_SELECTORS: Final = [{"matchLabels": {"-rack": "1"}}]
MISTAKES: Final[list[tuple[str, dict[str, Any]]]] = [
    *(
        ("IPAddressPool", {"addresses": texts})
        for texts in (
            ["192.168.1.240-250"],  # both ends must be whole addresses
            ["192.168.1.250-192.168.1.240"],
            ["192.168.001.240-192.168.001.250"],
            ["192.168.1.240-192.168.1.2500", "192.168.2.0/24"],
            ["10.1.0.0/24", "10.1.0.5/32"],
            ["192.0.2.0/24"],  # overlaps `lan`
            ["2001:db8::/64", "198.51.100.4/30"],  # overlaps both pools
            ["192.0.2.2\u2013192.0.2.9"],  # an en dash
            [],
        )
    ),
    ("IPAddressPool", {"addresses": 7}),
    (
        "IPAddressPool",
        {"addresses": ["10.9.0.0/24"], "serviceAllocation": {"serviceSelectors": WRONG_SELECTORS}},
    ),
    ("L2Advertisement", {"interfaces": ["^eth0$"]}),  # only the wildcards * and ? are allowed
    ("L2Advertisement", {"interfaces": "eth0"}),
    ("L2Advertisement", {"nodeSelectors": WRONG_SELECTORS}),
    ("L2Advertisement", {"ipAddressPools": ["lan", "lan"]}),
    ("L2Advertisement", {"preferredNodeSelectors": [{"weight": 0, "preference": {}}]}),
    ("BGPAdvertisement", {"aggregationLength": 24}),  # shorter than the pools' prefixes
    ("BGPAdvertisement", {"aggregationLength": 99}),
    ("BGPAdvertisement", {"aggregationLengthV6": "64"}),
    ("BGPAdvertisement", {"localPref": 8}),  # contradicts `lan`
    ("BGPAdvertisement", {"communities": ["64500:99999"]}),
    ("BGPAdvertisement", {"communities": ["unknown"]}),
    ("BGPPeer", {**PEER, "peerAddress": "203.0.113.1"}),  # `tor` has this address
    ("BGPPeer", {**PEER, "peerAddress": "203.0.113.1:179"}),
    ("BGPPeer", {**PEER, "peerAddress": "203.0.113.3", "holdTime": "20h"}),  # above 65535 s
    ("BGPPeer", {**PEER, "peerAddress": "203.0.113.3", "passwordSecret": {"name": "opaque"}}),  # wrong type
    ("BGPPeer", {**PEER, "peerAddress": "203.0.113.3", "passwordSecret": {"name": "missing"}}),
    ("BGPPeer", {"myASN": 64500}),
    ("BFDProfile", {"transmitInterval": 1}),  # below 10 ms
    ("BFDProfile", {"echoMode": "yes"}),
    ("Community", {"communities": [{"name": "far", "value": "64500:2"}]}),  # `far` exists
    ("Community", {"communities": [{"name": "near", "value": "64500"}]}),
]
NODES: Final = nodes("a", "b")
SERVICES: Final = {
    "web": ("v4", {}),
    "db": ("v6", {}),
    "print": ("v4", {"metallb.io/address-pool": "office"}),
}
OPTIONS: Final = ServiceOptions()


def encode(kind: str, name: str, spec: Any, since: str) -> bytes:
    metadata = {"name": name, "namespace": SPACE, "uid": f"{kind}-{name}", "creationTimestamp": since}
    return msgspec.json.encode({"metadata": metadata, "spec": spec})


@dataclass
class Store:
    """The objects in the API, and why some of them cannot be decoded."""

    objects: dict[tuple[str, str], Any] = field(default_factory=dict)
    errors: dict[tuple[str, str], str] = field(default_factory=dict)

    def put(self, kind: str, name: str, spec: Any, since: str = "2026-01-01T00:00:00Z") -> None:
        try:
            self.objects[kind, name] = KINDS[kind].decode(encode(kind, name, spec, since))
        except DecodeError as problem:
            self.errors[kind, name] = str(problem)

    def of(self, kind: str) -> tuple[Any, ...]:
        return tuple(thing for (each, _), thing in self.objects.items() if each == kind)


class Speaker:
    """The parts of a speaker's control plane that decide."""

    def __init__(self) -> None:
        self.config = ActiveConfig()
        self.bgp = ActiveBgpConfig()

    def decide(self, store: Store, services: Iterable[Any], announced: Iterable[Any] = ()) -> dict[str, Any]:
        """Return the nodes that may announce each Service in layer 2, each peer's routes, and the peers."""
        errors = [
            Mistake(f"{name}: {text}", kind, name)
            for (kind, name), text in store.errors.items()
            if kind in ("IPAddressPool", "L2Advertisement")
        ]
        self.config.update(store.of("IPAddressPool"), store.of("L2Advertisement"), errors, announced)
        assert self.config.in_use is not None
        secrets = {
            "spine": Secret(namespace=SPACE, name="spine", type=BASIC_AUTH, data={"password": b"x"}),
            "opaque": Secret(namespace=SPACE, name="opaque", data={}),
        }
        objects = BgpObjects(
            store.of("BGPPeer"),
            store.of("BGPAdvertisement"),
            store.of("BFDProfile"),
            store.of("Community"),
            {f"{SPACE}/{name}": secret for name, secret in secrets.items()},
        )
        undecoded = [
            Fault(kind, name, f"{name}: {text}")
            for (kind, name), text in store.errors.items()
            if kind not in ("IPAddressPool", "L2Advertisement")
        ]
        self.bgp.update(objects, self.config.in_use.pools.pools.values(), NODES[0], undecoded)
        slices = [slice_of(name, endpoint("a"), endpoint("b")) for name in SERVICES]
        seen = view(services, slices, NODES, self.config.in_use)
        layer2, routes = plan(seen, "a", OPTIONS), RoutePlanner("a", OPTIONS).plan(seen, self.bgp.active)
        assert self.bgp.active is not None
        peers = {each.name: each for each in self.bgp.active.peers_of(NODES[0])}
        return {
            **{key: decision.candidates for key, decision in layer2.decisions.items()},
            **{
                f"{name}: {prefix}": path
                for name in ("tor", "spine")
                for prefix, path in routes.by_peer[name].items()
            },
            "peers": (peers["tor"], peers["spine"]),
        }

    def problems(self) -> str:
        assert self.config.condition is not None
        return "; ".join([self.config.condition.message, *(fault.text for fault in self.bgp.faults)])


def start_controller() -> Controller:
    nothing = cast("Any", None)
    return Controller(nothing, nothing, namespace=SPACE, options=OPTIONS)


def give_pools(controller: Controller, store: Store, cluster: simulated_cluster.SimulatedCluster) -> None:
    """Let the controller read the pools, and decide about all Services."""
    for (kind, name), text in store.errors.items():
        if kind == "IPAddressPool":
            controller.pools.apply(Change(f"{SPACE}/{name}", None, text))
    for thing in store.of("IPAddressPool"):
        controller.pools.apply(Change(thing.key, thing))
    # A pool that selects by a new label waits until the watches have listed their objects again
    # (`is_complete`).  So the pools are read twice.
    run_at_once(controller.config.read_pools(controller.pools, cluster.now))
    controller.services.is_complete = controller.namespaces.is_complete = True
    run_at_once(controller.config.read_pools(controller.pools, cluster.now))
    cluster.allocator = controller.allocator
    cluster.put(*cluster.services.values())
    cluster.wait(3600)  # past all grace periods, after which a Service without a pool would lose its address


# A mistake, whether its name sorts first or last, and whether the controller and the speaker restart.
mistakes = st.tuples(st.sampled_from(MISTAKES), st.sampled_from("az"), st.booleans(), st.booleans())


@settings(max_examples=60, deadline=None)
@given(added=st.lists(mistakes, min_size=1, max_size=6), broken=st.booleans())
def test_a_mistake_changes_nothing_for_other_services(added, broken):
    """`broken`: at the end, a pool gets an invalid version.  Its Services keep their addresses."""
    store = Store()
    for thing in WORKING:
        store.put(*thing)
    cluster = simulated_cluster.SimulatedCluster()
    for name, (family, notes) in SERVICES.items():
        cluster.put(replace(simulated_cluster.service(f"default/{name}", family), annotations=notes))
    controller, old = start_controller(), Speaker()
    give_pools(controller, store, cluster)
    wanted = old.decide(store, cluster.services.values())
    addresses = {name: cluster.ips(name) for name in SERVICES}
    assert all(addresses.values())
    assert len(wanted) == 3 + 2 * 2 + 1  # three Services, two IPv4 routes for each IPv4 peer, and "peers"
    assert not old.problems()
    written = len(cluster.writes)
    for number, ((kind, spec), prefix, new_controller, new_speaker) in enumerate(added):
        name = f"{prefix}{number}"
        store.put(kind, name, spec, since="2026-02-01T00:00:00Z")
        controller = start_controller() if new_controller else controller
        give_pools(controller, store, cluster)
        assert {name: cluster.ips(name) for name in SERVICES} == addresses
        assert len(cluster.writes) == written
        speaker = Speaker() if new_speaker else old
        assert speaker.decide(store, cluster.services.values()) == wanted
        assert name in speaker.problems()
        assert not speaker.config.why_unusable  # set if no pool or no L2Advertisement is left
    if broken:
        store.put("IPAddressPool", "office", {"addresses": ["198.51.100.1-6"]}, since="2026-03-01T00:00:00Z")
        give_pools(start_controller(), store, cluster)
        assert {name: cluster.ips(name) for name in SERVICES} == addresses
        assert old.decide(store, cluster.services.values()) == wanted
        new = Speaker().decide(store, cluster.services.values())
        # A new speaker has no valid version of `office`, so only the Service from that pool is affected.
        assert {key for key in wanted if new.get(key) != wanted[key]} == {
            "default/print",
            *(f"{peer}: {addresses['print'][0]}/32" for peer in ("tor", "spine")),
        }


@pytest.mark.parametrize(("kind", "name"), [(kind, name) for kind, name, _ in WORKING])
def test_a_running_speaker_goes_on_with_the_previous_version(kind: str, name: str) -> None:
    store, speaker = Store(), Speaker()
    for thing in WORKING:
        store.put(*thing)
    services = [
        simulated_cluster.service("default/web", "v4", "192.0.2.0"),
        simulated_cluster.service("default/db", "v6", "2001:db8::"),
        simulated_cluster.service("default/print", "v4", "198.51.100.1"),
    ]
    wanted, mistakes = speaker.decide(store, services), 0
    for spec in [spec for wrong, spec in MISTAKES if wrong == kind]:
        original = store.objects[kind, name]
        store.put(kind, name, spec, since="2026-02-01T00:00:00Z")
        found = speaker.decide(store, services, announced=services)
        if name in speaker.problems():  # a spec that only conflicts with the original is valid in its place
            assert found == wanted, spec
            mistakes += 1
        store.objects[kind, name] = original
        store.errors.clear()
        assert speaker.decide(store, services) == wanted
    assert mistakes
