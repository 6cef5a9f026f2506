"""Tests that the controller gives a VIP to no doubtful node while a better one works."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from crier.election.node_order import sort_by_metallb_hash
from crier.election.ranking import Reason
from crier.kube import resources
from crier.kube.model.node_doubts import ReportedDoubt
from crier.kube.model.node_facts import NodeFacts, facts_document
from crier.kube.model.states import NODE_NAME_LABEL, ConfigurationState
from crier.ops.clock import unix_time
from tests.allocator.clusters import SYSTEM, open_cluster, open_controller
from tests.allocator.placement.choice import PREFERENCE, choose_new_node, make_node
from tests.allocator.placement.world import World
from tests.tools.virtual import on_virtual_clock

VIP = "10.20.30.1"
AGAINST_A = [
    {"doubts": {"a": Reason.FAILS_OTHER_VIP}},
    {"doubts": {"a": Reason.FLAPPING}},
    {"avoided": "a"},
    {"cordoned": "a"},
    {"without_speaker": "a"},
]


@pytest.mark.parametrize("against", AGAINST_A, ids=str)
def test_a_doubt_outweighs_all_but_a_users_request(against) -> None:
    facts = {"preferred": "a", "pod_node": "a", "vip_counts": {"b": 2, "c": 1}}
    assert choose_new_node("abc", **facts) == ("a", Reason.PREFERRED)
    assert choose_new_node("abc", **facts, **against) == ("c", Reason.FEWEST_VIPS)
    assert choose_new_node("abc", **facts, **against, requested="a") == ("a", Reason.PLACED)


def test_if_all_nodes_are_doubtful_the_mildest_doubt_wins() -> None:
    choice = choose_new_node("abc", doubts={"a": Reason.UNHEALTHY}, cordoned="b", avoided="c")
    assert choice == ("b", Reason.CORDONED)


def test_equal_nodes_keep_metallbs_order_and_an_unknown_code_is_no_doubt() -> None:
    first = sort_by_metallb_hash(VIP, "abc")[0]
    assert choose_new_node("abc", doubts={first: "of_a_later_release"})[0] == first


def make_world(
    *, speakers: str = "abc", ready: str = "abc", lifetime: float = 60.0, network_id: int | None = None
) -> World:
    """Return a cluster that prefers a, and in which the Lease of b says that a is unhealthy."""
    world = World()
    world.configure(preferredNodeSelectors=PREFERENCE)
    nodes = {name: replace(make_node(name, is_preferred=name == "a"), ready=name in ready) for name in "abc"}
    states = [ConfigurationState(namespace="x", name=name, node=name) for name in speakers]
    doubt = ReportedDoubt("a", Reason.UNHEALTHY, world.now + lifetime, network_id)
    world.placement.set_nodes(nodes, states, [NodeFacts(node="b", doubts=(doubt,))], world.now)
    return world


@pytest.mark.parametrize("why_not", [{"speakers": "ac"}, {"ready": "ac"}, {"lifetime": 0}, {"network_id": 7}])
def test_a_stale_report_or_one_about_another_network_does_not_count(why_not) -> None:
    assert make_world().allocate("web", VIP) != "a"
    assert make_world(network_id=0).allocate("web", VIP) != "a"
    assert make_world(**why_not).allocate("web", VIP) == "a"


@pytest.mark.parametrize("network_id", [None, 0])
@pytest.mark.parametrize("pod_node", "abc")
def test_an_unused_vip_goes_to_its_pod_in_a_lower_tier_but_not_to_a_doubt(pod_node, network_id) -> None:
    world = make_world(network_id=network_id)
    first = world.allocate("web", VIP)
    world.set_pods("web", **{pod_node: "unready"})
    world.run_pass()
    assert world.node_of("web") == (first if pod_node == "a" else pod_node)


@on_virtual_clock
async def test_a_new_controller_reads_the_doubts_until_they_expire() -> None:
    async with open_cluster() as cluster:
        for name in "ab":
            await cluster.api.create(resources.NODES, {"metadata": {"name": name}}, namespace=None)
            state = {"metadata": {"name": f"speaker-{name}", "labels": {NODE_NAME_LABEL: name}}}
            await cluster.api.create(resources.CONFIGURATION_STATES, state, namespace=SYSTEM)
        await cluster.api.create(resources.L2_ADVERTISEMENTS, {"metadata": {"name": "l2"}}, namespace=SYSTEM)
        await cluster.add_pool("one", "192.0.2.0/29")
        doubts = [ReportedDoubt("a", Reason.FLAPPING, unix_time() + 100)]
        lease = facts_document("b", "uid", {}, {}, (), doubts=doubts)
        await cluster.api.apply(resources.LEASES, lease, namespace=SYSTEM, field_manager="test")
        async with open_controller(cluster):
            for name in ("web", "db"):
                await cluster.add_service_and_wait(name)
            await trio.sleep(101)
            await cluster.add_service_and_wait("late")
            assert [cluster.node_of(name) for name in ("web", "db", "late")] == ["b", "b", "a"]
