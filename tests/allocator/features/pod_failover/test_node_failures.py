"""Tests for which failed nodes the controller makes the pods unready: each rule, and simulated histories.

Each speaker reports the nodes that it finds to be down, and a majority of all speakers must agree.  Above 60
nodes, each node has only 30 reporters, and 20 suffice; `chosen` lists the speakers that report this way.
`Evidence` also has the number of `speakers` that should run, which `nodes` Kubernetes considers ready, and
those whose pods are already unready (`handled`).  `decide` returns the nodes whose pods to `make_unready` or
`make_ready`, those that it has `refused` with the reason, and when to decide again (`again_at`).
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from typing import Any, Final

import pytest

from allocator.features.pod_failover.node_failures import (
    API_RECOVERY_DELAY,
    MAX_TIME_DIFFERENCE,
    REPORT_LIFETIME,
    Decision,
    Evidence,
    decide,
)
from speaker.features.pod_failover.lost_nodes import choose_nodes_to_report, update_report
from speaker.ipc.messages import MemberStatus

NOW: Final = 1e9
MAX_DOWN: Final = 3
"""The value of `--max-nodes-down`."""
NAMES: Final = ("a", "b", "c", "d", "e", "f")


def evidence(*reporters: str, down: tuple[str, ...] = ("f",), at: float = NOW, **changes: Any) -> Evidence:
    """Return the evidence of the nodes a to f, of which `reporters` report the nodes `down`."""
    reported = Evidence(
        reports={name: dict.fromkeys(down, at) for name in reporters},
        speakers=len(NAMES),
        nodes=dict.fromkeys(NAMES, True),
    )
    return replace(reported, **changes)


def unready_nodes(reported: Evidence, max_nodes_down: int = MAX_DOWN, now: float = NOW) -> tuple[str, ...]:
    return tuple(decide(reported, max_nodes_down, now).make_unready)


def test_a_majority_of_all_speakers_must_report_the_node() -> None:
    assert unready_nodes(evidence("a", "b", "c")) == ()
    assert unready_nodes(evidence("a", "b", "c", "d")) == ("f",)
    assert unready_nodes(evidence("a", "b", "c", "d", speakers=8)) == (), (
        "speakers that do not run count, too"
    )


def cut_off(count: int, side: set[str], *, are_older_speakers: bool = False) -> Evidence:
    """Return the reports of the speakers on one side of a partition about the nodes on the other."""
    names = frozenset(f"n{number}" for number in range(count))
    # In a small cluster each speaker reports all nodes: `choose_nodes_to_report` returns None.
    watched = {
        name: names if are_older_speakers else choose_nodes_to_report(name, names) or names for name in side
    }
    return Evidence(
        reports={name: dict.fromkeys(nodes - side, NOW) for name, nodes in watched.items()},
        chosen=frozenset() if are_older_speakers else side,
        speakers=count,
        nodes=dict.fromkeys(names, True),
    )


def test_in_a_large_cluster_few_speakers_report_a_node_until_it_returns() -> None:
    reported = cut_off(200, {f"n{number}" for number in range(1, 200)})
    assert sum(map(len, reported.reports.values())) == 30
    assert unready_nodes(reported) == ("n0",)
    assert decide(replace(reported, handled={"n0"}), MAX_DOWN, NOW + 100) == Decision()  # no action
    assert decide(replace(reported, handled={"n0"}, reports={}), MAX_DOWN, NOW).make_ready == ("n0",)


@pytest.mark.parametrize("are_older_speakers", [False, True])
def test_the_smaller_side_of_a_partition_decides_nothing_even_with_all_reporters_of_a_node(
    are_older_speakers: bool,
) -> None:
    reporters = cut_off(200, {f"n{number}" for number in range(1, 200)}).reports
    side = {name for name, down in reporters.items() if down}  # the 30 reporters of n0
    # A chosen speaker that reports over a third of its nodes counts as cut off, and is ignored.  Older ones
    # need a majority.  60 is a `--max-nodes-down` that is too high to be the reason.
    assert decide(cut_off(200, side, are_older_speakers=are_older_speakers), 60, NOW) == Decision()


def test_one_speaker_is_never_enough() -> None:
    assert unready_nodes(evidence("a", speakers=1)) == ()
    assert unready_nodes(evidence("a", "b", speakers=2)) == ("f",)


def test_without_the_number_of_speakers_there_is_no_majority() -> None:
    decision = decide(evidence("a", "b", "c", "d", speakers=0), MAX_DOWN, NOW)
    assert decision.make_unready == {}
    assert "--speaker-daemonset" in decision.refused["f"]


def test_a_speaker_has_no_vote_about_its_own_node_or_without_a_node() -> None:
    assert unready_nodes(evidence("a", "b", "c", "f")) == ()
    assert unready_nodes(evidence("a", "b", "c", "deleted")) == ()


def test_old_reports_and_reports_from_the_future_do_not_count() -> None:
    reporters = ("a", "b", "c", "d")
    assert unready_nodes(evidence(*reporters, at=NOW - REPORT_LIFETIME)) == ("f",)
    assert unready_nodes(evidence(*reporters, at=NOW - REPORT_LIFETIME - 1)) == ()
    assert unready_nodes(evidence(*reporters, at=NOW + MAX_TIME_DIFFERENCE)) == ("f",)
    assert unready_nodes(evidence(*reporters, at=NOW + MAX_TIME_DIFFERENCE + 1)) == ()


def test_reports_about_different_failures_are_not_added() -> None:
    reported = evidence("a", "b", "c", "d")
    # Reports that are more than `MAX_TIME_DIFFERENCE` apart are about different failures.
    stale = {"f": NOW - MAX_TIME_DIFFERENCE - 1}
    assert unready_nodes(replace(reported, reports={**reported.reports, "d": stale})) == ()


def test_nodes_that_kubernetes_knows_to_be_down_are_left_to_kubernetes() -> None:
    assert unready_nodes(evidence("a", "b", "c", "d", nodes={**dict.fromkeys(NAMES, True), "f": False})) == ()
    assert unready_nodes(evidence("a", "b", "c", "d", nodes=dict.fromkeys(NAMES[:5], True))) == ()


def test_at_most_a_third_of_the_nodes_may_be_down() -> None:
    reporters = ("a", "b", "c", "d")
    assert unready_nodes(evidence(*reporters, down=("e", "f"))) == ("e", "f")
    # c has no vote about itself, so its three reports are a majority only of five speakers.
    decision = decide(evidence(*reporters, down=("c", "e", "f"), speakers=5), MAX_DOWN, NOW)
    assert decision.make_unready == {}
    assert decision.refused.keys() == {"c", "e", "f"}
    assert "3 of 6 nodes are down, and the limit is 2" in decision.refused["c"]


def test_nodes_that_failed_earlier_count_for_the_limit() -> None:
    reporters = ("a", "b", "c", "d")
    both = evidence(*reporters, down=("e", "f"), handled=frozenset({"e"}))
    assert unready_nodes(both) == ("f",)
    assert decide(both, max_nodes_down=1, now=NOW).refused.keys() == {"f"}
    known = {**both.nodes, "e": False}
    assert unready_nodes(replace(both, nodes=known), max_nodes_down=1) == ("f",), (
        "Kubernetes has noticed the first failure itself"
    )


def test_the_limit_0_refuses_every_node() -> None:
    assert decide(evidence("a", "b", "c", "d"), max_nodes_down=0, now=NOW).refused.keys() == {"f"}


def test_an_api_server_that_was_away_must_answer_for_a_while() -> None:
    reports = evidence("a", "b", "c", "d", api_failed_at=NOW - 1)
    assert decide(reports, MAX_DOWN, NOW) == Decision(again_at=NOW - 1 + API_RECOVERY_DELAY)
    assert unready_nodes(reports, now=NOW - 1 + API_RECOVERY_DELAY) == ("f",)
    assert unready_nodes(replace(reports, api_failed_at=NOW + 3600)) == ("f",), "the clock was set back"


def test_one_action_for_each_outage() -> None:
    """If the kubelet makes the pods ready again, it knows better, and the controller does not repeat it."""
    assert decide(evidence("a", "b", "c", "d", handled=frozenset({"f"})), MAX_DOWN, NOW) == Decision()


def test_pods_return_when_no_majority_reports_the_node_any_more() -> None:
    handled = frozenset({"f"})
    assert decide(evidence("a", "b", "c", handled=handled), MAX_DOWN, NOW).make_ready == ("f",)
    old = evidence("a", "b", "c", "d", at=NOW - 1e6, handled=handled)
    assert decide(old, MAX_DOWN, NOW).make_ready == (), "an old report is not a sign of life"


@dataclass
class Node:
    """A node with its speaker."""

    report: dict[str, float] = field(default_factory=dict)
    powered: bool = True
    gossips: bool = True
    has_api: bool = True
    lease: dict[str, float] = field(default_factory=dict)  # the published report


class Cluster:
    """Simulates speakers, their reports and one controller.

    Gossip is worse than the real one: it loses any member at any time, without a reason.
    """

    def __init__(self, seed: int, size: int, loss: float) -> None:
        self.rng = random.Random(seed)
        self.names = NAMES[:size]
        self.nodes = {name: Node() for name in self.names}
        self.loss = loss  # the chance in each step that a working node without a speaker seems down
        self.cut: frozenset[str] = frozenset()
        """Two nodes that do not reach each other."""
        self.handled: set[str] = set()
        self.failed: list[str] = []
        self.now = NOW

    def step(self) -> None:
        """Let 0.1 s pass, and run all speakers and the controller.  `failed` collects its actions."""
        self.now += 0.1
        for name, node in self.nodes.items():
            if node.powered and node.gossips:
                self.run_speaker(name, node)
        reported = Evidence(
            reports={name: node.lease for name, node in self.nodes.items()},
            speakers=len(self.names),
            nodes=dict.fromkeys(self.names, True),
            handled=frozenset(self.handled),
        )
        decision = decide(reported, MAX_DOWN, self.now)
        self.failed += decision.make_unready
        self.handled = self.handled.union(decision.make_unready) - set(decision.make_ready)

    def run_speaker(self, name: str, node: Node) -> None:
        members = [self.describe(name, other) for other in self.names if other != name]
        node.report = update_report(node.report, members, self.names, self.now)
        if node.has_api:
            node.lease = node.report

    def describe(self, name: str, other: str) -> MemberStatus:
        """Return what the data plane of `name` says about `other`."""
        peer = self.nodes[other]
        linked = peer.powered and {name, other} != self.cut
        reachable = linked and peer.gossips and self.rng.random() > 0.01
        down = not linked or (not reachable and self.rng.random() < self.loss)
        return MemberStatus(other, "192.0.2.1", 7946, "alive", reachable, down=down)

    def accident(self) -> None:
        """Do to one node or link what must not change any pod."""
        name, other = self.rng.sample(self.names, 2)
        node = self.nodes[name]
        match self.rng.randrange(6):
            case 0 | 1:  # the speaker ends or hangs
                node.gossips = False
            case 2:  # a new speaker, which reads its old report
                node.report, node.gossips = node.lease, True
            case 3:  # one link fails
                self.cut = frozenset({name, other})
            case 4:  # the node loses or regains the API
                node.has_api = not node.has_api
            case 5:  # a new controller
                self.handled = set()


@pytest.mark.parametrize("size", [3, 5, 6])
@pytest.mark.parametrize("seed", range(5))
def test_accidents_without_a_dead_node_change_no_pod(seed: int, size: int) -> None:
    cluster = Cluster(seed, size, loss=0.00003)
    for number in range(6000):
        if number % 60 == 59:
            cluster.accident()
        cluster.step()
    assert cluster.failed == []


@pytest.mark.parametrize("size", [3, 5, 6])
@pytest.mark.parametrize("seed", range(5))
def test_a_dead_node_is_found_and_a_returned_one_restored(seed: int, size: int) -> None:
    cluster = Cluster(seed, size, loss=0.00003)
    dead = cluster.rng.choice(cluster.names)
    cluster.nodes[dead].powered = False
    for _ in range(25):  # 2.5 s
        cluster.step()
    assert cluster.failed == [dead]
    for _ in range(100):
        cluster.step()
    assert (cluster.failed, cluster.handled) == ([dead], {dead})
    cluster.nodes[dead].powered = True
    for _ in range(5):
        cluster.step()
    assert (cluster.failed, cluster.handled) == ([dead], set())
