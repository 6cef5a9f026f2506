"""Tests, by counting, that the command's work for one VIP does not grow with the cluster.

`cluster` has the nodes iris1 to iris3.  `placed` sets the annotation with each Service's node.
"""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from crier.diagnosis import even_counts, spread
from crier.diagnosis.address_groups import AddressGroup
from crier.diagnosis.checks.vip import all_vips
from crier.diagnosis.even_counts import Mobility, spread_evenly
from crier.diagnosis.lines import node_lines
from crier.election import node_order
from crier_cli.simulate import simulate
from crier_cli.why.speaker_probes import find_vips
from tests.crier_cli.builders import NODES, change_vips, cluster

SERVICES = {f"s{number}": (f"10.20.30.{number}",) for number in range(1, 21)}


def spy_on(monkeypatch: pytest.MonkeyPatch, module: object, name: str) -> Mock:
    spy = Mock(wraps=getattr(module, name))
    monkeypatch.setattr(module, name, spy)
    return spy


@pytest.mark.parametrize("action", ["cordon", "drain", "fail"])
def test_a_simulation_orders_the_nodes_only_for_services_that_move(action, monkeypatch) -> None:
    state = cluster(SERVICES, placed=dict.fromkeys(SERVICES, "iris1") | {"s1": "iris2"})
    hashes = spy_on(monkeypatch, node_order, "sha256")
    assert simulate(state, action, "iris2").moves == 1
    assert all(call.args[0].endswith(b"#10.20.30.1") for call in hashes.call_args_list)


def test_why_judges_only_the_vips_of_its_service_between_its_tests(monkeypatch) -> None:
    state, judged = cluster(SERVICES), spy_on(monkeypatch, all_vips, "judge_health")
    assert [vip.address for vip in find_vips(state, state.services["default/s3"])] == ["10.20.30.3"]
    assert judged.call_count == 1


def test_the_health_of_a_balanced_vip_needs_no_walk_through_its_nodes() -> None:
    class Shares(dict[str, float]):
        def items(self) -> Iterator[tuple[str, float]]:  # type: ignore[override]
            raise AssertionError("the shares of all nodes are read")

    state = change_vips(cluster(), lambda *_: {"shares": Shares(dict.fromkeys(NODES, 1 / 3))})
    (vip,) = all_vips.vip_lines(state)
    assert (vip.health, len(vip.shares)) == ("ok", 3)


def test_the_vips_of_all_owners_share_one_set_of_targets(monkeypatch) -> None:
    state = cluster(SERVICES, placed={name: NODES[number % 3] for number, name in enumerate(SERVICES)})
    spreading, vips = spy_on(monkeypatch, spread, "spread_evenly"), all_vips.vip_lines(state)
    spread.plan_rebalancing(state, vips, node_lines(state, vips))
    assert len({id(mobility.nodes) for _, mobility in spreading.call_args.args[0].values()}) == 1


def test_full_nodes_that_can_relieve_nobody_are_searched_once(monkeypatch) -> None:
    nodes = frozenset(f"node-{number}" for number in range(30))
    groups = {AddressGroup((node,), (node,)): (node, Mobility(1, nodes)) for node in nodes}
    hops = spy_on(monkeypatch, even_counts, "_Hop")
    owners = spread_evenly(groups, dict.fromkeys(nodes, 5) | {"empty": 0})
    assert owners == {group: node for group, (node, _) in groups.items()}
    assert hops.call_count < len(nodes)
