"""Tests the annotation `crier.dev/node`, with which the controller places Services on nodes.

`placed_on` sets the annotation.  `tiers` has the sizes of the groups of equally preferred candidates; it is
empty with MetalLB's election, in which only a hash decides.  `AnnotatedNodes.update(changed_keys, services)`
returns the Services whose node has changed, and `node_of` a Service's node.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from crier.election.annotated_nodes import AnnotatedNodes
from crier.election.candidates import ServiceDecision, ServiceOptions
from crier.election.node_order import sort_by_metallb_hash
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.service import Service
from speaker.controlplane.l2.plan import plan
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    node,
    nodes,
    service,
    slice_of,
    view,
)

NAMES = ("node-a", "node-b", "node-c", "node-d")
ADDRESS = "10.20.30.1"
HASHED = sort_by_metallb_hash(ip_address(ADDRESS), NAMES)
"""MetalLB's order of the nodes for `ADDRESS`."""


def decide(*services: Service, metallb: bool = False, **spec: Any) -> dict[str, ServiceDecision]:
    """Return node-a's decisions, by the Service's name.  `spec`: fields of the L2Advertisement."""
    found = [*nodes(*NAMES[:2]), *(node(name, zone="x") for name in NAMES[2:])]
    slices = [slice_of(found.name, *(endpoint(name) for name in NAMES)) for found in services]
    world = view(services, slices, found, configuration(ad_object(**spec)))
    # `metallb_election` is on while some speaker, such as MetalLB's own, knows only the hash.
    decisions = plan(replace(world, metallb_election=metallb), NAMES[0], ServiceOptions()).decisions
    return {key.partition("/")[2]: decision for key, decision in decisions.items()}


def test_the_annotated_node_comes_first() -> None:
    for name in NAMES:
        found = decide(service("web", ADDRESS, placed_on=name))["web"]
        assert found.candidates == (name, *(other for other in HASHED if other != name))
        assert found.tiers == (4,)  # the annotation only changes the order within a tier


def test_preferred_nodes_come_before_the_annotated_node() -> None:
    preferred = [{"weight": 5, "preference": {"matchLabels": {"zone": "x"}}}]
    found = decide(service("web", ADDRESS, placed_on="node-a"), preferredNodeSelectors=preferred)["web"]
    assert set(found.candidates[:2]) == {"node-c", "node-d"}
    assert found.candidates[2:] == ("node-a", "node-b")
    assert found.tiers == (2, 2)


def test_a_placement_on_an_excluded_node_does_not_switch_to_metallbs_election() -> None:
    """node-a exists, but is not in zone x.  Only an annotation that names no existing node is ignored."""
    found = decide(
        service("web", ADDRESS, placed_on="node-a"), nodeSelectors=[{"matchLabels": {"zone": "x"}}]
    )
    assert (set(found["web"].candidates), found["web"].tiers) == ({"node-c", "node-d"}, (2,))


def test_metallbs_election_applies_without_a_valid_annotation_or_if_a_speaker_needs_it() -> None:
    for found in (
        decide(service("web", ADDRESS)),
        decide(service("web", ADDRESS, placed_on=HASHED[3]), metallb=True),
        decide(service("web", ADDRESS, placed_on="no-such-node")),
        decide(service("web", ADDRESS, placed_on="not/a name, " * 100)),
    ):
        assert found["web"].candidates == HASHED
        assert found["web"].tiers == ()


def test_services_that_share_an_address_are_on_one_node() -> None:
    both = (ADDRESS, "fc00:f853:ccd:e799::1")
    # b links a and c by its two addresses.  All have the same age, so the first annotation by name decides.
    for first, second in (("node-b", "node-c"), ("node-b", ""), ("", "node-b")):
        found = decide(
            service("a", both[0], placed_on=first),
            service("b", *both, placed_on=second),
            service("c", both[1], placed_on="node-d"),
            service("d", "10.20.30.9", placed_on="node-a"),
        )
        assert {name: decision.candidates[0] for name, decision in found.items()} == {
            "a": "node-b", "b": "node-b", "c": "node-b", "d": "node-a",
        }  # fmt: skip


def test_a_service_that_shares_an_address_later_does_not_move_it() -> None:
    first = replace(service("z", ADDRESS, placed_on="node-b"), created="2026-01-01T00:00:00Z")
    later = replace(service("a", ADDRESS, placed_on="node-c"), created="2026-01-02T00:00:00Z")
    assert {decision.candidates[0] for decision in decide(first, later).values()} == {"node-b"}


def test_thousands_of_services_can_share_an_address() -> None:
    """Comparing each with all others would take minutes."""
    world = {f"s{number}": service(f"s{number}", ADDRESS) for number in range(3000)}
    world["s7"] = service("s7", ADDRESS, placed_on="node-b")
    placements = AnnotatedNodes()
    assert placements.update(world, world) == world.keys()
    assert {placements.node_of(key) for key in world} == {"node-b"}


@given(
    st.lists(
        st.dictionaries(
            st.sampled_from("abcd"),
            st.builds(
                lambda ips, placed_on, created: replace(
                    service("", *ips, placed_on=placed_on), created=created
                ),
                st.lists(st.sampled_from(["1", "2", "3"]), max_size=2, unique=True),
                st.sampled_from(["", "x", "y"]),
                st.sampled_from(["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"]),
            ),
        ),
        max_size=5,
    )
)
def test_changes_give_the_same_placements_as_a_new_start(worlds: list[dict[str, Service]]) -> None:
    placements = AnnotatedNodes()
    before: dict[str, str] = {}
    last: dict[str, Service] = {}
    for world in worlds:
        changed = {*before, *world}
        affected = placements.update(changed, world)
        # A removed annotation still counts as long as the Service and its addresses stay the same.
        last = {key: with_last_annotation(service, last.get(key)) for key, service in world.items()}
        fresh = AnnotatedNodes()
        fresh.update(last, last)
        now = {key: placements.node_of(key) for key in world}
        assert now == {key: fresh.node_of(key) for key in world}
        assert {key for key in world if before.get(key, "") != now[key]} <= affected
        before = now


def with_last_annotation(service: Service, last: Service | None) -> Service:
    is_same = last and (last.created, last.ingress_ips) == (service.created, service.ingress_ips)
    return last if last and is_same and not service.annotations.get(NODE_ANNOTATION) else service


def test_an_annotation_that_a_client_removes_counts_until_there_is_a_new_one() -> None:
    """Otherwise the VIP would move until the controller has written it again."""
    placements = AnnotatedNodes()

    def find(found: Service | None) -> str:
        placements.update(["web"], {"web": found} if found is not None else {})
        return placements.node_of("web")

    assert find(service("web", "10.20.30.1")) == ""
    assert find(service("web", "10.20.30.1", placed_on="a")) == "a"
    assert find(service("web", "10.20.30.1")) == "a"
    assert find(service("web", "10.20.30.1", local=True)) == "a"  # externalTrafficPolicy has changed
    assert find(service("web", "10.20.30.1", placed_on="b")) == "b"
    assert find(service("web", "10.20.30.2")) == "", "the controller chooses a node for the new address"
    assert find(service("web", "10.20.30.1", placed_on="a")) == "a"
    assert find(None) == ""  # the Service is deleted
    assert find(service("web", "10.20.30.1")) == "", "another Service with the same name"
    assert find(service("web", "10.20.30.1", placed_on="a")) == "a"
    recreated = replace(service("web", "10.20.30.1"), created="2026-01-02T00:00:00Z")
    assert find(recreated) == "", "also if the deletion was not seen"
    assert find(service("web", "10.20.30.1", placed_on="a", type="NodePort")) == ""  # no LoadBalancer
