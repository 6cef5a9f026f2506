"""Tests to which node a speaker offers a VIP that should leave it, and how it tests that node first.

A VIP should leave if the node is cordoned, if all its ready pods are on one other node, or if it has the
policy Local and ready pods only elsewhere.  A `Handover` is (Services, VIPs, target).  The best target is
among the `persistent_peers`, which forward open connections back; then it has a ready pod, the fewest VIPs,
and the first name.  Its test sends SYNs to each port of the VIP (`test.targets`).  A `Review` is (`passed`,
`to_test`, `failed`, `successors`); `successors` get the VIPs if the speaker stops now, tested or not.
Strings have a letter for each node or pod.  A *pinned* Service has a node that a user has chosen.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock

import pytest
from msgspec.structs import replace as replace_field

from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration
from speaker.controlplane.l2.plan import plan
from speaker.features.handovers import node_tests
from speaker.features.handovers.node_tests import choose_test
from speaker.features.handovers.safe_handovers import (
    FAILURES_TO_REPORT,
    RETEST_INTERVAL,
    Handover,
    Review,
    SafeHandovers,
)
from speaker.ipc.availability import Availability
from tests.speaker.controlplane.builders import (
    ad_object,
    cordoned,
    endpoint,
    node,
    pool_object,
    service,
    slice_of,
)

VIP, WEB = "10.20.30.1", "default/web"
TO_B = Handover((WEB,), (VIP,), "b")
CONFIGURATION = Configuration.read([pool_object("lan", "10.20.30.0/24")], [ad_object()])[0]


class NodeA:
    """The speaker of node a, on which the controller has placed all Services."""

    def __init__(self) -> None:
        self.handovers, self.now = SafeHandovers("a"), 1000.0
        self.view = ClusterView({}, {}, {name: node(name) for name in "abcd"}, CONFIGURATION)
        self.reachable, self.persistent_peers = "abcd", "bcd"

    def change(self, **fields) -> None:
        self.view = replace(self.view, **fields)
        planned = plan(self.view, "a", ServiceOptions())
        self.handovers.update_plan(planned, self.view.nodes, planned.list_changes(self.handovers.plan))

    def put_service(
        self, name="web", address=VIP, *, ready="", terminating="", local=False, **fields
    ) -> None:
        made = replace(service(name, address, local=local, placed_on="a"), **{"tcp_ports": (80,), **fields})
        pods = [*map(endpoint, ready), *(endpoint(on, ready=False, serving=True) for on in terminating)]
        self.change(
            services={**self.view.services, made.key: made},
            slices={**self.view.slices, made.key: (slice_of(name, *pods),)},
        )

    def cordon(self) -> None:
        self.change(nodes={**self.view.nodes, "a": cordoned("a")})

    def review(self) -> Review:
        availability = Availability(frozenset(self.reachable))
        return self.handovers.review(self.view.services, availability, self.persistent_peers, self.now)

    def run_tests(self, failing: str = "", seconds: float = 1.0) -> Review:
        """Run all tests that are due in this time.  Those of the `failing` nodes fail."""
        end = self.now + seconds
        while True:
            for handover in self.review().to_test:
                self.handovers.note_test(handover, self.now, has_passed=handover.target not in failing)
            if not (review := self.review()).to_test:
                if self.handovers.next_test_at > end:
                    return review
                self.now = self.handovers.next_test_at


@pytest.fixture
def a() -> NodeA:
    return NodeA()


def targets(handovers: list[Handover]) -> str:
    return "".join(each.target for each in handovers)


def test_a_handover_to_the_pods_is_offered_only_after_a_test(a: NodeA) -> None:
    a.put_service(ready="bb")
    assert (a.review().passed, a.review().to_test) == ([], [TO_B])
    assert a.run_tests().passed == [TO_B]


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda a: a.put_service(ready="a"),
        lambda a: a.put_service(ready="bc"),
        lambda a: a.put_service(ready="b", is_pinned_by_user=True),
        lambda a: setattr(a, "reachable", "ac"),
        lambda a: a.change(nodes={**a.view.nodes, "b": node("b", drain="*")}),
        lambda a: a.change(metallb_election=True),  # MetalLB's hash chooses the owner, so nothing can move
        lambda a: a.change(services={}),
    ],
    ids=["pod here", "replicas", "pinned", "dead", "drained", "MetalLB", "deleted"],
)
def test_no_handover_is_offered_that_must_not_or_would_not_happen(a: NodeA, obstacle) -> None:
    a.put_service(ready="b")
    obstacle(a)
    assert a.run_tests()[:3] == ([], [], [])


def test_a_cordon_spreads_the_vips_over_the_other_nodes_and_an_uncordon_ends_that(a: NodeA) -> None:
    for number in range(1, 10):
        a.put_service(f"s{number}", f"10.20.30.{number}", ready="abcd")
    assert not a.handovers.services_to_move
    a.cordon()
    assert Counter(targets(a.run_tests().passed)) == {"b": 3, "c": 3, "d": 3}
    a.change(nodes={**a.view.nodes, "a": node("a")})
    assert not a.handovers.services_to_move


def test_services_that_share_an_address_get_one_target(a: NodeA) -> None:
    a.put_service("mail", ready="a")
    a.put_service(ready="c")
    a.cordon()
    assert a.run_tests().passed == [Handover(("default/mail", WEB), (VIP,), "c")]


def test_a_node_that_keeps_the_connections_is_preferred(a: NodeA) -> None:
    a.put_service(ready="bcd")
    a.persistent_peers = "d"
    a.cordon()
    assert targets(a.run_tests().passed) == "d"


def test_a_local_vip_is_offered_to_a_ready_pod_while_its_own_terminates(a: NodeA) -> None:
    a.put_service(terminating="a", local=True)
    assert not a.handovers.services_to_move
    a.put_service(ready="cd", terminating="ab", local=True)
    assert targets(a.run_tests().passed) == "c"


def test_a_node_that_fails_its_test_is_passed_over_reported_and_tried_again(a: NodeA) -> None:
    a.put_service(ready="b")
    a.cordon()
    review = a.run_tests(failing="b", seconds=0.1)  # two failures, after which the next target is tried
    assert (targets(review.passed), review.failed, review.successors) == ("c", [], {VIP: "c"})
    # `FAILURES_TO_REPORT` is 6 failures in a row.  They take about 3 s, so as many seconds are enough.
    assert a.run_tests(failing="b", seconds=FAILURES_TO_REPORT).failed == [TO_B]
    assert a.run_tests(seconds=RETEST_INTERVAL)[:3] == ([TO_B], [], [])


def test_a_passed_test_does_not_count_for_ever(a: NodeA) -> None:
    a.put_service(ready="b")
    a.run_tests()
    assert a.run_tests(failing="b", seconds=RETEST_INTERVAL).passed == []


def test_a_change_of_the_ready_pods_repeats_only_the_tests_that_have_failed(a: NodeA) -> None:
    a.put_service(ready="abc")
    a.cordon()
    a.run_tests(failing="b")
    a.put_service(ready="bc", terminating="a")
    assert targets(a.review().to_test) == "b"
    a.run_tests()
    a.put_service(ready="b")
    assert (a.review().passed, a.review().to_test) == ([TO_B], [])


def test_even_a_pinned_vip_has_the_node_of_its_pods_as_its_successor(a: NodeA) -> None:
    a.put_service(ready="c", is_pinned_by_user=True)
    a.cordon()
    assert a.review().successors == {VIP: "c"}


def test_the_report_that_a_vip_has_no_connections_is_renewed_ever_more_rarely() -> None:
    """`update_idle_times` returns its timestamp, renewed after a quarter of the idle time, or after 60 s."""
    handovers = SafeHandovers("a")
    times = [handovers.update_idle_times([TO_B], float(now))[TO_B] for now in range(0, 3600, 2)]
    assert len(set(times[:4])) == 4
    assert 60 <= len(set(times)) < 80
    assert handovers.update_idle_times([], 3600.0) == {}


def passes(a: NodeA, **outcome: int) -> bool:
    """Return whether node b passes the test for `web`, if its first SYN has this outcome, and others none."""
    test = choose_test(a.handovers.plan, [a.handovers.plan.services[WEB]], "b")
    results = [replace_field(each, sent=3) for each in test.targets]
    return test.has_passed([*(replace_field(each, **outcome) for each in results[:1]), *results[1:]])


def test_a_target_must_accept_a_connection_unless_no_pod_is_ready(a: NodeA) -> None:
    a.put_service(ready="b", tcp_ports=(80, 443))
    assert [passes(a, accepted=1), passes(a, refused=3), passes(a)] == [True, False, False]
    a.put_service(terminating="a")
    # Without a ready pod, a refusal is enough.  A test that could send nothing shows no fault.
    assert [passes(a, refused=3), passes(a), passes(a, sent=0)] == [True, False, True]


@pytest.mark.parametrize("untestable", [{"tcp_ports": ()}, {"has_source_ranges": True}], ids=str)
def test_another_service_tests_the_target_of_one_to_which_no_node_can_connect(a: NodeA, untestable) -> None:
    a.put_service(ready="b", **untestable)
    assert passes(a)  # there is nothing to test with
    a.put_service("other", "10.20.30.2", ready="c")
    assert [passes(a), passes(a, refused=3)] == [False, True]  # any reply for `other` is enough


@pytest.mark.parametrize(
    ("local", "own_outcome", "may_move"),
    [(False, ConnectionRefusedError(), True), (False, None, False), (True, ConnectionRefusedError(), False)],
    ids=["closed port", "works here", "another pod"],
)
async def test_a_target_is_not_blamed_for_a_port_that_is_closed_through_this_node_too(
    a: NodeA, monkeypatch: pytest.MonkeyPatch, local: bool, own_outcome, may_move: bool
) -> None:
    """Node b refuses the SYNs.  `own_outcome` is the error of a connection through node a, if any."""
    a.put_service(ready="b", local=local)  # with Local, node a's error is not about the pod of node b
    test = choose_test(a.handovers.plan, [a.handovers.plan.services[WEB]], "b")
    refusals = [replace_field(each, sent=3, refused=3) for each in test.targets]
    context = MagicMock(send_test_syns=AsyncMock(return_value=refusals))
    monkeypatch.setattr(node_tests, "find_connect_error", AsyncMock(return_value=own_outcome))
    assert await node_tests.passes_or_refuses_like_this_node(context, test) is may_move
