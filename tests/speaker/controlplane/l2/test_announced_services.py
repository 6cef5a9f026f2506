"""Tests which Services a node announces by ARP, and the changes that `AnnouncedServices.update` returns.

`Announced` is (addresses, interfaces or () for all).  `Assigned` begins an announcement, and `Withdrawn`
(Service, addresses, MetalLB's reason, text) ends it, with `no_successor` if no other node may announce the
Service either.  The speaker writes each ServiceL2Status (*status*) from `interfaces`, and from
`stand_in_nodes` while it *stands in* with proxy ARP for a node whose speaker is down.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import msgspec

from crier.election.candidates import NodeExclusion, ServiceOptions
from crier.election.reasons import UsedByNode
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.l2 import vip_room
from speaker.controlplane.l2.announced_services import (
    AddressUsedByNode,
    Announced,
    AnnouncedServices,
    Assigned,
    Change,
    LeftOut,
    NoInterface,
    Withdrawn,
)
from speaker.controlplane.l2.plan import L2Plan, L2Planner, plan
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import Members, MemberStatus, VipStatus, VipStatuses
from tests.speaker.controlplane import builders
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    nodes,
    on_node,
    service,
    slice_of,
    view,
    with_labels,
)
from tests.speaker.controlplane.dataplane_states import hello_of, vip_status

ME, OTHER = "iris1", "iris2"


class Node:
    """The services that iris1 announces, and the reports of its data plane."""

    def __init__(self) -> None:
        self.announced = AnnouncedServices(ME)
        self.dataplane = DataPlaneState(hello_of(ME))
        members = [MemberStatus(name, "192.0.2.1", 7946, "alive", reachable=True) for name in (ME, OTHER)]
        self.dataplane.store_report(Members(tuple(members), joined=True))

    def report_vips(self, *states: VipStatus, generation: int) -> None:
        self.dataplane.store_report(VipStatuses(generation, states))

    def update(self, l2_plan: L2Plan, generation: int) -> list[Change]:
        return self.announced.update(l2_plan, generation, self.dataplane)


def owned_here(address: str, *, missing: bool = False) -> VipStatus:
    """Return the status of a VIP that iris1 owns, and announces only for the Service `web`."""
    return vip_status(address, ME, answering=True, missing_interfaces=missing, announces=("default/web",))


def owned_elsewhere(address: str, *, answering: bool = False) -> VipStatus:
    return vip_status(address, OTHER, answering=answering)


def planned(*ips: str, ready: bool = True, node_addresses=None, **advertisement) -> L2Plan:
    """Return iris1's plan for default/web, with one pod.  `advertisement`: the L2Advertisement's fields."""
    world = view(
        [service("web", *ips)],
        [slice_of("web", endpoint(ready=ready))],
        nodes(ME, OTHER),
        configuration(ad_object(**advertisement)),
    )
    return plan(replace(world, node_addresses=node_addresses or {}), ME, ServiceOptions())


def announcing(address: str, generation: int) -> Node:
    node = Node()
    node.report_vips(owned_here(address), generation=generation)
    assert node.update(planned(address), generation) == [Assigned("default/web", (address,))]
    return node


def test_the_owner_announces_once_it_responds() -> None:
    node = Node()
    assert node.update(planned("10.20.30.2"), generation=7) == []
    for states in ((), (owned_elsewhere("10.20.30.2"),)):
        node.report_vips(*states, generation=7)
        assert node.update(planned("10.20.30.2"), generation=7) == []
    node.report_vips(owned_here("10.20.30.2"), generation=7)
    assert node.update(planned("10.20.30.2"), generation=7) == [Assigned("default/web", ("10.20.30.2",))]
    assert node.announced.is_current
    assert node.announced.services == {"default/web": Announced(("10.20.30.2",), ())}
    assert node.update(planned("10.20.30.2"), generation=7) == []


def test_assigned_has_the_reason_of_the_takeover() -> None:
    node = Node()
    node.report_vips(
        msgspec.structs.replace(owned_here("10.20.30.1"), why=f"no answer from {OTHER}"), generation=7
    )
    (assigned,) = node.update(planned("10.20.30.1"), generation=7)
    assert assigned == Assigned("default/web", ("10.20.30.1",), f"no answer from {OTHER}")


def test_assigned_has_the_cause_and_the_last_owner() -> None:
    node = Node()
    node.report_vips(vip_status("10.20.30.1", OTHER), generation=7)
    node.update(planned("10.20.30.1"), generation=7)
    node.report_vips(msgspec.structs.replace(owned_here("10.20.30.1"), cause="unhealthy"), generation=7)
    (assigned,) = node.update(planned("10.20.30.1"), generation=7)
    assert (assigned.cause, assigned.former) == ("unhealthy", OTHER)


def test_a_node_that_still_responds_during_a_handover_no_longer_announces() -> None:
    node = announcing("10.20.30.1", generation=7)
    node.report_vips(owned_elsewhere("10.20.30.1", answering=True), generation=7)
    assert node.update(planned("10.20.30.1"), generation=7) == [
        Withdrawn("default/web", ("10.20.30.1",), "notOwner", "another node owns its addresses")
    ]
    assert node.announced.services == {}


def test_a_report_older_than_the_plan_changes_nothing() -> None:
    node = Node()
    node.report_vips(owned_here("10.20.30.2"), generation=6)
    assert node.update(planned("10.20.30.2"), generation=7) == []
    node.report_vips(owned_here("10.20.30.2"), generation=7)
    assert node.update(planned("10.20.30.2"), generation=7) != []
    assert node.update(planned("10.20.30.2"), generation=8) == []
    assert not node.announced.is_current


def test_of_services_that_share_an_address_only_those_in_the_report_are_announced() -> None:
    services = [service(name, "10.20.30.2") for name in ("web", "mail")]
    slices = [slice_of(name, endpoint()) for name in ("web", "mail")]
    l2_plan = plan(view(services, slices, nodes(ME, OTHER), configuration(ad_object())), ME, ServiceOptions())
    node = Node()
    node.report_vips(owned_here("10.20.30.2"), generation=7)
    assert node.update(l2_plan, generation=7) == [Assigned("default/web", ("10.20.30.2",))]


def test_a_changed_address_is_withdrawn_and_announced_again() -> None:
    node = announcing("10.20.30.2", generation=7)
    node.report_vips(owned_here("10.20.30.5"), generation=8)
    assert node.update(planned("10.20.30.5"), generation=8) == [
        Withdrawn("default/web", ("10.20.30.2",), "loadBalancerIPChanged", "its addresses changed"),
        Assigned("default/web", ("10.20.30.5",)),
    ]


def test_a_withdrawal_has_the_reason_from_the_plan() -> None:
    node = announcing("10.20.30.2", generation=7)
    node.report_vips(generation=8)  # a report without VIPs
    (change,) = node.update(planned("10.20.30.2", ready=False), generation=8)
    assert isinstance(change, Withdrawn)
    assert (change.reason, change.text) == ("notOwner", "no endpoint is ready or serving")
    assert change.no_successor
    node.report_vips(owned_here("10.20.30.2"), generation=9)
    node.update(planned("10.20.30.2"), generation=9)
    node.report_vips(generation=10)
    (change,) = node.update(L2Plan(), generation=10)  # an empty plan
    assert isinstance(change, Withdrawn)
    assert change.reason == "serviceDeleted"
    assert not change.no_successor  # set only for a Service that still exists


def test_a_service_without_its_interfaces_is_not_announced() -> None:
    node = Node()
    l2_plan = planned("10.20.30.2", interfaces=["eth9"])
    without = owned_here("10.20.30.2", missing=True)  # iris1 owns the VIP, but has no eth9
    node.report_vips(without, generation=7)
    assert node.update(l2_plan, generation=7) == [NoInterface("default/web", "10.20.30.2")]
    assert node.update(l2_plan, generation=7) == []
    assert node.announced.interfaces == {}
    node.report_vips(owned_here("10.20.30.2"), generation=7)
    assert node.update(l2_plan, generation=7) == [Assigned("default/web", ("10.20.30.2",))]
    node.report_vips(without, generation=7)
    withdrawn, lacking = node.update(l2_plan, generation=7)
    assert isinstance(withdrawn, Withdrawn)
    assert (withdrawn.reason, lacking) == ("noInterface", NoInterface("default/web", "10.20.30.2"))


def test_a_pattern_stands_for_the_interfaces_that_respond() -> None:
    node = Node()
    l2_plan = planned("10.20.30.2", interfaces=["bond*"])
    node.report_vips(msgspec.structs.replace(owned_here("10.20.30.2"), interfaces=("bond1",)), generation=1)
    node.update(l2_plan, generation=1)
    assert node.announced.interfaces == {"default/web": ("bond1",)}


def test_the_list_of_services_is_not_current_until_the_speaker_has_joined_gossip() -> None:
    node = Node()
    node.dataplane.store_report(Members((), joined=False))
    node.report_vips(generation=7)
    node.update(planned("10.20.30.2"), generation=7)
    assert not node.announced.is_current


def test_new_interfaces_change_the_status_but_announce_nothing_again() -> None:
    node = announcing("10.20.30.2", generation=7)
    assert node.update(planned("10.20.30.2", interfaces=["eth1"]), generation=7) == []
    assert node.announced.interfaces == {"default/web": ("eth1",)}
    assert node.announced.stand_in_nodes == {}


def test_a_speaker_that_stands_in_writes_the_status_for_the_other_node() -> None:
    node = Node()
    node.report_vips(vip_status("10.20.30.2", OTHER, stand_in_for=OTHER), generation=7)
    assert node.update(planned("10.20.30.2"), generation=7) == []
    assert node.announced.stand_in_nodes == {"default/web": OTHER}


def test_a_node_that_is_no_candidate_any_more_says_why() -> None:
    node = announcing("10.20.30.2", generation=7)
    node.report_vips(owned_elsewhere("10.20.30.2"), generation=8)
    (change,) = node.update(planned("10.20.30.2", nodeSelectors=on_node(OTHER)), generation=8)
    assert (change.text, change.no_successor) == (NodeExclusion.NOT_SELECTED.text, False)


def test_a_service_that_no_speaker_announces_is_reported_once(monkeypatch) -> None:
    node, user = Node(), NodeAddress(OTHER, "eth0")  # the VIP is also iris2's own address on eth0
    node.report_vips(generation=7)
    used = planned("10.20.30.2", node_addresses={ip_address("10.20.30.2"): user})
    refusal = UsedByNode(ip_address("10.20.30.2"), user)
    assert node.update(used, generation=7) == [AddressUsedByNode("default/web", refusal)]
    assert node.update(used, generation=7) == []
    assert node.update(planned("10.20.30.2"), generation=7) == []
    monkeypatch.setattr(vip_room, "ROOM", 0)  # no VIP fits into the message to the data plane
    assert node.update(planned("10.20.30.2"), generation=7) == [LeftOut("default/web")]


def test_a_label_that_gives_the_node_another_interface_changes_the_status() -> None:
    ads = configuration(
        ad_object(interfaces=["eth0"]),
        ad_object("b", interfaces=["eth1"], nodeSelectors=with_labels(rack="b")),
    )
    node, planner = Node(), L2Planner(ME, ServiceOptions())
    node.report_vips(owned_here("10.20.30.2"), generation=7)
    for rack, interfaces in (("a", ("eth0",)), ("b", ("eth0", "eth1"))):
        world = view(
            [service("web", "10.20.30.2")], [slice_of("web", endpoint())], [builders.node(ME, rack=rack)], ads
        )
        node.update(planner.plan(world), generation=7)
        assert node.announced.interfaces == {"default/web": interfaces}
