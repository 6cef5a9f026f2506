"""Changes a few Services at a time, and compares each step that reads only the changes with a fresh start.

Speaker a takes these steps from an EndpointSlice to the kernel, and each can work incrementally:

1. `L2Planner` lists the candidates of each VIP, which are the nodes that may own it.
2. The desired state carries them to the data plane; `shorten_to_changes` reduces it to the changes.
3. The data plane decodes it, and reports each VIP's owner.
4. `AnnouncedServices` derives the Services of this node from the report.
5. `WantedContents` and `Balancer` compute the BPF maps that keep and spread connections.

A *view* is a snapshot of the cluster; `with_changes` marks what differs from the previous one.  `ad_object()`
is an L2Advertisement without selectors.  A `GroupedVip` is (address, Services, index of its group of
candidates, address whose hash orders them).
"""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import islice
from unittest.mock import Mock

import msgspec
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from crier.election.candidates import ServiceOptions
from crier.kube.model.service import ServicePort
from speaker.controlplane.l2 import announced_services
from speaker.controlplane.l2.announced_services import AnnouncedServices
from speaker.controlplane.l2.plan import L2Planner, plan
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.desired_state import DecodedState, DesiredStateDecoder
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.settings import DataPlaneSettings
from speaker.features.persistence import contents
from speaker.features.persistence.balancer import Balancer
from speaker.features.persistence.contents import WantedContents
from speaker.features.persistence.paths import Paths
from speaker.ipc import messages
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import (
    DesiredState,
    DesiredStateChanges,
    GroupedVip,
    InterfaceAddress,
    MessageError,
    NodeAddresses,
    VipChanges,
)
from speaker.ipc.sorted_vips import find_changed_addresses, find_entries, replace_entries
from speaker.ipc.state_changes import shorten_to_changes
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    nodes,
    service,
    slice_of,
    view,
    with_changes,
)
from tests.speaker.controlplane.dataplane_states import hello_of

NODES = ("a", "b", "c")
SERVICES = 150
CONFIGURATION = configuration(ad_object())


class RandomCluster:
    """Services that are dual-stack or share an address now and then, with few endpoints each."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.services, self.slices, self.view = {}, {}, None
        self.nodes = nodes(*NODES)
        for number in range(SERVICES):
            self.change_service(number)
            self.slices[number] = slice_of(f"s{number}", endpoint("a"))

    def change_service(self, number):
        rng = self.rng
        ips = [f"10.20.30.{number + (rng.random() < 0.1)}"]  # a tenth take the next Service's address
        ips += [f"fc00:f853:ccd:e799::{number}0"] if rng.random() < 0.2 else []
        made = service(f"s{number}", *ips, local=rng.random() < 0.5, placed_on=rng.choice(NODES))
        self.services[number] = replace(made, ports=(ServicePort(rng.choice(("TCP", "UDP")), number + 1),))

    def change_one(self):
        rng, number = self.rng, self.rng.randrange(12)  # the other Services never change
        match rng.choices(("endpoints", "service", "delete", "nodes"), (20, 4, 2, 1))[0]:
            case "endpoints":
                found = (
                    endpoint(rng.choice(NODES), ready=rng.random() < 0.8) for _ in range(rng.randrange(3))
                )
                self.slices[number] = slice_of(f"s{number}", *found)
            case "service":
                self.change_service(number)
            case "delete":
                self.services.pop(number, None)
            case "nodes":
                self.nodes = nodes(*NODES[: rng.randint(2, 3)])

    def next_view(self):
        self.view = with_changes(
            view(self.services.values(), self.slices.values(), self.nodes, CONFIGURATION), self.view
        )
        return self.view


class Speaker:
    """The parts of both planes that handle a plan, connected by encoded messages."""

    def __init__(self):
        self.planner = L2Planner("a", ServiceOptions())
        self.dataplane = DataPlane(DataPlaneSettings("a"), None, Excluded(()))
        self.dataplane.l2.layer2.list_responding_interfaces = lambda _: ("eth0",)
        self.filtered_blocks = None
        self.dataplane.l2.set_filter = self.note_filter
        self.reported = DataPlaneState(hello_of("a", membership=False))  # without gossip
        self.reported.store_report(NodeAddresses((InterfaceAddress("10.20.30.250", "eth0"),)))
        self.announced = AnnouncedServices("a")
        self.maps = self.new_maps()
        self.balancer = self.new_balancer()
        self.sent = None
        self.message_types = []

    def note_filter(self, _addresses):
        self.filtered_blocks = self.dataplane.core.desired.blocks

    def new_balancer(self):
        return Balancer(
            self.reported, Mock(find_nodes_taking_new_flows=lambda: frozenset(NODES)), lambda: None
        )

    def new_maps(self):
        return WantedContents(Paths("a", 1, random.Random(0)), self.reported, replies_to_pings=True)

    async def handle(self, cluster_view):
        self.plan = self.planner.plan(cluster_view)
        if self.sent is None or self.plan.grouped != self.sent.grouped:
            state = DesiredState(self.sent.generation + 1 if self.sent else 1, (), grouped=self.plan.grouped)
            down, self.sent = shorten_to_changes(self.sent, state), state
            await self.dataplane.handle(transmit(down, messages.decode_from_controlplane))
            up = transmit(await self.dataplane.reports._vips(), messages.decode)
            self.reported.store_report(up)
            self.message_types.append((type(down), type(up)))
        self.announced.update(self.plan, self.sent.generation, self.reported)
        await fill(self.maps, self.plan)
        self.shares = self.balancer.plan(self.plan, serves=True)


def transmit(message, decode):
    return decode(messages.encode(message)[messages.HEADER :])


async def fill(maps, l2_plan):
    """Return the entries of the BPF maps for a plan at time 0, without BGP, egress or `--balance`."""
    await maps.update_services(l2_plan)
    await maps.update_vips(frozenset(), (), None, 0.0)  # BGP VIPs, VIPs on several nodes, traffic scope, time
    await maps.update_ports({}, 0.0)  # no port's connections are spread over nodes
    return maps.maps


def describe(state):
    """Return a state's VIPs and its indexes, such as the address `blocks` for the packet filter."""
    # `network_ids` has an arbitrary example VIP for each LAN and address length.  Keep only the lengths.
    examples = {network: set(by_length) for network, by_length in state.network_ids.items()}
    return state.entries, state.vip_text_by_bytes, state.blocks, state.vip_subnets, examples


async def check_against_a_fresh_start(speaker, cluster_view):
    """Check that the result of each step equals that of a new object, which reads the whole cluster."""
    fresh = plan(cluster_view, "a", ServiceOptions())
    assert speaker.plan.vips == fresh.vips

    decoded = DecodedState()
    list(DesiredStateDecoder("a").decode(transmit(speaker.sent, messages.decode_from_controlplane), decoded))
    assert describe(speaker.dataplane.core.desired) == describe(decoded)
    assert speaker.dataplane.l2.layer2._vips == set(decoded.vip_text_by_bytes)
    assert speaker.filtered_blocks == decoded.blocks

    complete = await speaker.dataplane.reports._vip_report.make(speaker.sent.generation)
    assert speaker.reported.vips == transmit(complete, messages.decode)

    announced = AnnouncedServices("a")
    announced.update(fresh, speaker.sent.generation, speaker.reported)
    assert announced.services
    assert speaker.announced.services == announced.services
    assert speaker.announced.interfaces == announced.interfaces

    assert speaker.maps.maps == await fill(speaker.new_maps(), fresh)
    assert speaker.shares == speaker.new_balancer().plan(fresh, serves=True)


@pytest.mark.parametrize("seed", range(10))
async def test_the_incremental_result_is_that_of_a_fresh_start(seed, autojump_clock, monkeypatch):
    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)
    cluster, speaker = RandomCluster(seed), Speaker()
    for _ in range(20):
        await speaker.handle(cluster.next_view())
        await check_against_a_fresh_start(speaker, cluster.view)
        for _ in range(cluster.rng.randint(1, 4)):
            cluster.change_one()
    assert (DesiredStateChanges, VipChanges) in speaker.message_types


async def test_a_small_cluster_also_sends_only_its_changes(autojump_clock, monkeypatch):
    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)
    cluster, speaker = RandomCluster(0), Speaker()
    for count in (20, 21):
        whole = cluster.next_view()
        await speaker.handle(
            replace(whole, services=dict(islice(whole.services.items(), count)), changes=None)
        )
    assert speaker.message_types[-1] == (DesiredStateChanges, VipChanges)


async def run_here(function, *arguments):
    return function(*arguments)


async def test_an_endpoint_costs_only_the_work_for_its_service(autojump_clock, monkeypatch):
    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)
    cluster, speaker = RandomCluster(0), Speaker()
    await speaker.handle(cluster.next_view())
    # These functions run once for each Service or VIP that a step handles.  There are 150 Services.
    steps = [
        (speaker.planner, "_plan_service"),
        (speaker.dataplane.ownership, "desired_entries"),
        (speaker.dataplane.reports._vip_report, "_status"),
        (announced_services, "_read_state"),
        (speaker.maps._service_reader, "_add_service"),
        (contents, "address_key"),
        (speaker.balancer._planner, "_read"),
    ]
    for owner, name in steps:
        monkeypatch.setattr(owner, name, Mock(wraps=getattr(owner, name)))
    owned = next(
        key for key in speaker.announced.services if speaker.plan.services[key].service.has_local_policy
    )
    number = int(owned.removeprefix("default/s"))
    cluster.slices[number] = slice_of(f"s{number}", endpoint("b"))  # with Local, the VIP follows its only pod
    await speaker.handle(cluster.next_view())
    (address, *_) = speaker.plan.services[owned].addresses
    assert find_entries(speaker.reported.vip_statuses, address)[0].owner == "b"
    for owner, name in steps:
        assert 0 < getattr(owner, name).call_count < 10, name


@pytest.mark.parametrize("wrong", [{"previous_generation": 7}, {"addresses": ()}])
async def test_changes_that_do_not_fit_are_refused(wrong):
    # Valid as it is: generation 1 follows 0, and replaces this address with this entry.  `wrong` names a
    # generation that the data plane does not have, or leaves the entry's address out of the list.
    changes = DesiredStateChanges(1, 0, ("10.20.30.1",), (GroupedVip("10.20.30.1", (), 0, "10.20.30.1"),))
    with pytest.raises(MessageError, match=r"not in use|missing in the list"):
        await Speaker().dataplane.handle(msgspec.structs.replace(changes, **wrong))


ENTRIES = st.lists(st.tuples(st.integers(0, 300).map(str), st.integers(0, 1)), unique=True, max_size=8)


@given(ENTRIES, ENTRIES)
def test_the_changes_between_two_sorted_lists_lead_from_one_to_the_other(first, second):
    common = [(str(number), 2) for number in range(0, 300, 2)]
    before, after = (
        tuple(GroupedVip(address, (), group, "") for address, group in sorted(common + each))
        for each in (first, second)
    )
    changed = sorted(find_changed_addresses(before, after))
    assert changed == sorted({address for address, _ in set(first) ^ set(second)})
    entries = [entry for address in changed for entry in find_entries(after, address)]
    assert replace_entries(before, entries, changed) == after
