"""Tests `crier simulate`, which predicts where the VIPs go if a node fails, is drained or is cordoned.

`cluster()` has the healthy nodes iris1 to iris3, an L2Advertisement, and by default the Service default/web
with 10.20.30.1.  Each Service has a pod on every node; `local` gives it the policy Local and only one pod.
`placed` sets the annotation with a Service's node, and `owners` the node that really has a VIP.  `dead`
speakers are stopped, and `silent` ones only do not answer `crier`.  `drains` moves all ("*") or some VIPs off
a node, but no pods.  `bgp_statuses` lets nodes announce `web` by BGP.  `explain` runs `crier why`.

A `Shift` has a Service's node `before` and `after`, and the node to which the controller moves it `later`,
towards its pods or off a cordoned node.  Its `outcome` is "lost" if no node can serve the VIP afterwards;
`moves` and `lost` count outcomes.  A VIP's `candidates` are the nodes that may have it, best first.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest
from msgspec import structs
from msgspec.structs import replace as replace_field

from crier.inspect.cluster import ClusterState
from crier_cli.common.cluster import require_node
from crier_cli.common.command import CliError
from crier_cli.common.election import elect
from crier_cli.common.exit_status import Exit
from crier_cli.simulate import Shift, simulate
from crier_cli.why.command import explain
from tests.crier_cli.builders import NODES, bgp_statuses, change_documents, cluster, cordon, with_avoided_node
from tests.speaker.controlplane.builders import ad_object, endpoint, slice_of

SERVICES = {f"s{number}": (f"10.20.30.{number}",) for number in range(20)}


def shifts(state: ClusterState, action: str, node: str) -> dict[str, Shift]:
    return {shift.service: shift for shift in simulate(state, action, node).shifts}


@pytest.mark.parametrize("action", ["drain", "fail"])
def test_only_the_vips_of_the_node_move_and_to_the_next_candidate(action: str) -> None:
    state = cluster(SERVICES)
    document = state.speakers[0].document
    assert document
    candidates = {vip.services[0]: vip.candidates for vip in document.vips}
    simulation = simulate(state, action, "iris1")
    assert simulation.moves > 0
    assert simulation.lost == 0
    for shift in simulation.shifts:
        order = candidates[shift.service]
        assert shift.before == order[0]
        assert shift.after == next(name for name in order if name != "iris1")
        assert shift.outcome == ("moves" if order[0] == "iris1" else "stays")


@pytest.mark.parametrize("action", ["drain", "fail"])
def test_the_speakers_elect_the_owners_that_the_simulation_names(action: str) -> None:
    simulated = {key: shift.after for key, shift in shifts(cluster(SERVICES), action, "iris2").items()}
    after = (
        cluster(SERVICES, dead=["iris2"]) if action == "fail" else cluster(SERVICES, drains={"iris2": "*"})
    )
    document = after.speakers[0].document
    assert document
    assert {vip.services[0]: vip.owner for vip in document.vips} == simulated


def test_a_dead_node_takes_over_nothing() -> None:
    moved = shifts(cluster(SERVICES, dead=["iris3"]), "fail", "iris1")
    assert {shift.after for shift in moved.values()} == {"iris2"}


def test_a_node_without_a_working_interface_gets_nothing() -> None:
    """The second candidate runs, but is `unable`: none of its interfaces on the VIP's network works."""
    state = cluster({"web": ("10.20.30.2",)}, l2_advertisements=(ad_object(interfaces=["eth1"]),))
    (decision,) = elect(state).plan.decisions.values()  # the speakers' election for `web`
    first, second, third = decision.candidates
    state = with_faults(state, **{second: {"unable": (decision.network_id,)}})
    (shift,) = simulate(state, "fail", first).shifts
    assert (shift.before, shift.after) == (first, third)
    role = next(node for node in explain(state, state.services["default/web"]).nodes if node.node == second)
    assert role.obstacle == "none of its interfaces for the address works"


def test_all_vips_are_lost_with_the_last_node() -> None:
    simulation = simulate(cluster(SERVICES, dead=["iris2", "iris3"]), "fail", "iris1")
    assert simulation.lost == len(SERVICES)
    assert all("its speaker is not reachable" in shift.why for shift in simulation.shifts)


def test_a_service_with_local_policy_is_lost_with_its_only_endpoint() -> None:
    state = cluster({"web": ("10.20.30.1",)}, local={"web": "iris1"})
    drained, failed = (shifts(state, action, "iris1")["default/web"] for action in ("drain", "fail"))
    assert (drained.outcome, failed.outcome) == ("lost", "lost")
    assert "externalTrafficPolicy is Local" in drained.why
    assert failed.why == "no endpoint is ready or serving"  # a failure takes the pod along; a drain does not


def test_the_assumption_is_named_if_no_speaker_answers() -> None:
    simulation = simulate(cluster(silent=NODES), "fail", "iris1")
    assert any("no speaker answered" in text for text in simulation.assumptions)


def test_the_other_nodes_keep_announcing_bgp_routes() -> None:
    statuses = bgp_statuses(*NODES)
    (shift,) = shifts(cluster(bgp_statuses=statuses), "fail", "iris1").values()
    assert shift.bgp_before == NODES
    assert shift.bgp_after == ("iris2", "iris3")


def test_an_unknown_node_is_refused_with_the_existing_names() -> None:
    with pytest.raises(CliError, match="iris9; existing nodes: iris1, iris2, iris3") as caught:
        require_node(cluster(), "iris9")
    assert caught.value.status is Exit.NOT_FOUND


def test_a_vip_that_has_moved_is_where_the_speakers_have_it() -> None:
    """Its annotation still names iris1, which is healthy."""
    services = {"moved": ("10.20.30.1",), "other": ("10.20.30.2",)}
    state = cluster(services, placed=dict.fromkeys(services, "iris1"), owners={"10.20.30.1": "iris2"})
    moved = shifts(state, "fail", "iris2")["default/moved"]
    assert (moved.before, moved.after, moved.outcome) == ("iris2", "iris1", "moves")
    assert shifts(state, "fail", "iris3")["default/moved"].after == "iris2"


def with_faults(state: ClusterState, **faults: dict[str, object]) -> ClusterState:
    """Let all speakers report faults of some nodes, as fields of each node's entry in the member list."""
    assert state.speakers[0].document
    members = state.speakers[0].document.members
    return change_documents(
        state, members=tuple(structs.replace(each, **faults.get(each.name, {})) for each in members)
    )


NO_KUBE_PROXY: dict[str, object] = {"lacks_kube_proxy": True, "kube_proxy_failed": True}


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        (NO_KUBE_PROXY, "its kube-proxy does not work"),
        ({"lacks_kube_proxy": True}, "its kube-proxy is not known to work"),
        ({"missing": (0,)}, "it has none of the interfaces"),  # 0 is the ID of the VIP's network
        ({"unheard": (0,), "cut_off": (0,)}, "it is cut off"),  # ARP fails in both directions
        ({"unheard": (0,)}, "other nodes do not hear"),  # its ARP replies do not arrive
    ],
)
def test_an_address_is_lost_on_a_node_that_cannot_serve_it(fault: dict[str, object], why: str) -> None:
    state = with_faults(cluster(placed={"web": "iris1"}, drains={"iris2": "*"}), iris3=fault)
    shift = shifts(state, "drain", "iris1")["default/web"]  # only iris3 is left
    assert shift.outcome == "lost"
    assert shift.why.startswith(f"iris3: {why}")
    state = with_faults(cluster(placed={"web": "iris1"}), iris3=fault)
    assert shifts(state, "drain", "iris1")["default/web"].after == "iris2"


def test_a_drain_cannot_break_what_is_broken() -> None:
    """The address does not work on iris1 either, so its move to iris3 is no loss."""
    state = with_faults(
        cluster(placed={"web": "iris1"}, drains={"iris2": "*"}), iris1=NO_KUBE_PROXY, iris3=NO_KUBE_PROXY
    )
    assert shifts(state, "drain", "iris1")["default/web"].outcome == "moves"


def test_routes_of_nodes_that_cannot_serve_do_not_save_an_address() -> None:
    statuses = bgp_statuses("iris1", "iris3")
    state = with_faults(cluster(bgp_statuses=statuses, l2_advertisements=()), iris3=NO_KUBE_PROXY)
    assert shifts(state, "drain", "iris1")["default/web"].outcome == "lost"


@pytest.mark.parametrize("drains", [{}, {"iris1": "10.20.30.99"}])  # or another VIP is drained already
def test_the_node_to_drain_is_not_said_to_have_a_label(drains: dict[str, str]) -> None:
    """The simulation marks the node as excluded from load balancers.  The reason must name the drain."""
    shift = shifts(cluster(local={"web": "iris1"}, drains=drains), "drain", "iris1")["default/web"]
    assert shift.why.startswith("iris1: it is the node to drain; iris2: externalTrafficPolicy is Local")


def test_an_address_does_not_follow_the_pods_that_remain() -> None:
    state = cluster(placed={"web": "iris1"})
    (shift,) = simulate(state, "fail", "iris1").shifts
    survivor = next(name for name in NODES if name not in ("iris1", shift.after))
    state = replace(state, slices=(slice_of("web", endpoint("iris1"), endpoint(survivor)),))
    assert simulate(state, "fail", "iris1").shifts == (replace(shift, later=""),)


def test_an_address_does_not_end_on_a_cordoned_or_avoided_node() -> None:
    """A Service avoids a node to which a move has failed, even if its only pod is there."""
    state = cluster(placed={"web": "iris1"})
    (shift,) = simulate(state, "drain", "iris1").shifts
    third = next(name for name in NODES if name not in ("iris1", shift.after))
    assert simulate(cordon(state, shift.after), "drain", "iris1").shifts == (replace(shift, after=third),)
    state = replace(state, slices=(slice_of("web", endpoint(third)),))
    shift = replace(shift, reason="fewest_vips")
    assert simulate(with_avoided_node(state, third), "drain", "iris1").shifts == (shift,)
    both = cordon(with_avoided_node(state, third), shift.after)
    assert simulate(both, "drain", "iris1").shifts == (replace(shift, reason="cordoned"),)
    only_avoided = with_avoided_node(cluster(placed={"web": "iris1"}, drains={"iris2": "*"}), "iris3")
    assert simulate(only_avoided, "drain", "iris1").lost == 1


def test_without_planned_moves_a_cordon_moves_nothing() -> None:
    state = cluster(placed={"web": "iris1"})
    speakers = (
        replace(each, document=replace_field(each.document, planned_moves=False)) for each in state.speakers
    )
    (shift,) = simulate(replace(state, speakers=tuple(speakers)), "cordon", "iris1").shifts
    assert (shift.after, shift.why) == ("iris1", "planned moves are turned off")


def test_a_cordon_spreads_the_addresses_that_do_not_need_the_node() -> None:
    state = cluster(SERVICES, placed=dict.fromkeys(SERVICES, "iris1"), local={"s0": "iris1"})
    # s0 stays with its only pod, and each of the other 19 goes to the node with the fewest VIPs.
    found = shifts(state, "cordon", "iris1")
    assert Counter(shift.after for shift in found.values()) == {"iris1": 1, "iris2": 10, "iris3": 9}
    assert (found["default/s0"].outcome, found["default/s0"].why) == ("stays", "its pods need this node")
    assert simulate(cordon(state, *NODES), "cordon", "iris1").moves == 0  # no uncordoned node is left


def test_routers_avoid_a_cordoned_node_unless_it_is_the_last() -> None:
    statuses = bgp_statuses("iris1", "iris3")
    state = cluster(bgp_statuses=statuses, l2_advertisements=())
    assert shifts(state, "cordon", "iris1")["default/web"].bgp_after == ("iris3",)  # the preferred next hops
    assert shifts(cordon(state, "iris3"), "cordon", "iris1")["default/web"].outcome == "stays"
