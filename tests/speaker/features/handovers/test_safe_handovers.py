"""Tests to which node a speaker offers a VIP that should leave it, and how it tests that node first.

A `Handover` is (Services, VIPs, target).  A `Review` is (`passed`, `to_test`, `failed`, `successors`);
`successors` get the VIPs if the speaker stops now, tested or not.  Strings have a letter for each node or
pod.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock

import pytest
from msgspec.structs import replace as replace_field

from crier.documents.move_tests import Verdict
from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView, Configuration
from crier.election.move_causes import MoveCause
from crier.election.ranking import Doubt, Reason
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION, NODE_ANNOTATION
from crier.kube.model.avoided_nodes import AvoidedNode, format_avoided
from crier.kube.model.service import ServicePort
from crier.ops.clock import unix_time
from speaker.controlplane.l2.plan import plan
from speaker.controlplane.node_tests.ports import choose_ports
from speaker.features.handovers import reporter, target_tests
from speaker.features.handovers.reporter import HandoverReporter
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
        self.flapping = ""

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

    def cordon(self, names: str = "a") -> None:
        self.change(nodes={**self.view.nodes, **{name: cordoned(name) for name in names}})

    def review(self) -> Review:
        flapping = tuple(Doubt(name, Reason.FLAPPING) for name in self.flapping)
        availability = Availability(frozenset(self.reachable), doubts=flapping)
        return self.handovers.review(self.view.services, availability, self.persistent_peers, self.now)

    def run_tests(self, failing: str = "", seconds: float = 1.0, others=Verdict.PASSED) -> Review:
        """Run all tests that are due in this time.  Those of the `failing` nodes fail."""
        end = self.now + seconds
        while True:
            for handover in self.review().to_test:
                self.handovers.note_test(
                    handover, self.now, Verdict.FAILED if handover.target in failing else others
                )
            if not (review := self.review()).to_test:
                if self.handovers.next_test_at > end:
                    return review
                self.now = self.handovers.next_test_at


@pytest.fixture
def a() -> NodeA:
    return NodeA()


def targets(handovers: Iterable[Handover]) -> str:
    return "".join(each.target for each in handovers)


def test_a_handover_is_offered_only_for_a_reason_and_after_a_test(a: NodeA) -> None:
    a.put_service(ready="bb")
    assert not any(a.review()), "a VIP does not follow its pods"
    a.cordon()
    assert (a.review().passed, a.review().to_test) == ({}, [TO_B])
    assert a.run_tests().passed == {TO_B: MoveCause.CORDON}


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda a: a.put_service(ready="ab", local=True),
        lambda a: a.put_service(ready="b", terminating="a", local=True, is_pinned_by_user=True),
        lambda a: setattr(a, "reachable", "ac"),
        lambda a: a.change(nodes={**a.view.nodes, "b": node("b", drain="*")}),
        lambda a: a.change(metallb_election=True),  # MetalLB's hash chooses the owner, so nothing can move
        lambda a: a.change(services={}),
    ],
    ids=["pod here", "pinned", "dead", "drained", "MetalLB", "deleted"],
)
def test_no_handover_is_offered_that_must_not_or_would_not_happen(a: NodeA, obstacle) -> None:
    a.put_service(ready="b", terminating="a", local=True)
    obstacle(a)
    assert a.run_tests()[:3] == ({}, [], [])


def test_a_cordon_spreads_the_vips_over_the_other_nodes_and_an_uncordon_ends_that(a: NodeA) -> None:
    for number in range(1, 10):
        a.put_service(f"s{number}", f"10.20.30.{number}", ready="abcd")
    assert not a.handovers.services_to_move
    a.flapping = "bcd"  # still better than a node that is about to go
    a.cordon()
    assert Counter(targets(a.run_tests().passed)) == {"b": 3, "c": 3, "d": 3}
    a.change(nodes={**a.view.nodes, "a": node("a")})
    assert not a.handovers.services_to_move


def test_services_that_share_an_address_get_one_target(a: NodeA) -> None:
    a.put_service("mail", ready="a")
    a.put_service(ready="c")
    a.cordon()
    assert list(a.run_tests().passed) == [Handover(("default/mail", WEB), (VIP,), "c")]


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
    assert a.run_tests(seconds=RETEST_INTERVAL)[:3] == ({TO_B: MoveCause.CORDON}, [], [])


def test_a_passed_test_does_not_count_for_ever(a: NodeA) -> None:
    a.put_service(ready="b")
    a.run_tests()
    assert a.run_tests(failing="b", seconds=RETEST_INTERVAL).passed == {}


def test_a_change_of_the_ready_pods_repeats_only_the_tests_that_have_failed(a: NodeA) -> None:
    a.put_service(ready="abc")
    a.cordon()
    a.run_tests(failing="b")
    a.put_service(ready="bc", terminating="a")
    assert targets(a.review().to_test) == "b"
    a.run_tests()
    a.put_service(ready="b")
    assert (a.review().passed, a.review().to_test) == ({TO_B: MoveCause.CORDON}, [])


def test_even_a_pinned_vip_has_the_node_of_its_pods_as_its_successor(a: NodeA) -> None:
    a.put_service(ready="c", is_pinned_by_user=True)
    a.cordon()
    assert a.review().successors == {VIP: "c"}


@pytest.mark.parametrize(
    ("cordon", "avoided", "failing", "successor"),
    [
        ("ab", "", "", "c"),
        ("a", "b", "c", "d"),
        ("acd", "b", "", "c"),
        ("ad", "b", "c", "d"),
        ("a", "bcd", "", "b"),
    ],
)
def test_a_vip_that_stays_with_its_pod_has_the_least_bad_successor(
    a: NodeA, cordon, avoided, failing, successor
) -> None:
    entries = ",".join(f"{name}=2099-01-01T00:00:00Z/1" for name in avoided)
    a.put_service(ready="a", annotations={NODE_ANNOTATION: "a", AVOIDED_NODES_ANNOTATION: entries})
    a.cordon(cordon)
    review = a.run_tests(failing)
    assert (review.passed, review.successors) == ({}, {VIP: successor})


def test_without_planned_moves_only_a_node_that_is_not_ready_names_successors(a: NodeA) -> None:
    a.handovers = SafeHandovers("a", planned_moves=False)
    a.put_service(ready="c")
    a.cordon()
    assert not any(a.run_tests())
    a.change(nodes={**a.view.nodes, "a": replace(cordoned("a"), ready=False)})
    assert a.run_tests() == ({}, [], [], {VIP: "c"}, [])


def test_without_evidence_a_move_happens_and_no_node_is_blamed(a: NodeA) -> None:
    a.put_service(ready="b")
    a.cordon()
    assert a.run_tests(seconds=100, others=Verdict.UNTESTED)[:3] == ({TO_B: MoveCause.CORDON}, [], [])


def test_a_pod_that_stops_does_not_clear_a_node_that_kept_failing(a: NodeA) -> None:
    a.put_service(ready="a")
    a.cordon()
    a.run_tests(failing="b", seconds=FAILURES_TO_REPORT)
    a.put_service(terminating="a")
    assert targets(a.run_tests(others=Verdict.UNTESTED).passed) == "c"


def test_the_report_that_a_vip_has_no_connections_is_renewed_ever_more_rarely() -> None:
    """`update_idle_times` returns its timestamp, renewed after a quarter of the idle time, or after 60 s."""
    handovers = SafeHandovers("a")
    times = [handovers.update_idle_times([TO_B], float(now))[TO_B] for now in range(0, 3600, 2)]
    assert len(set(times[:4])) == 4
    assert 60 <= len(set(times)) < 80
    assert handovers.update_idle_times([], 3600.0) == {}


WORKS, PARTLY, REFUSES, SILENT = (1, 0), (2 / 3, 1 / 3), (0, 1), (0, 0)
"""The shares of the SYNs that a port accepts and refuses."""


async def judge(a: NodeA, through_b: dict, through_a: dict) -> Verdict:
    """Return the verdict on node b for the Services with `VIP`.  Ports that are not listed work."""

    def count(outcomes: dict, tested, syns: int) -> list:
        shares = ((each, *outcomes.get(each.port, WORKS)) for each in tested)
        return [
            replace_field(each, sent=syns, accepted=round(accepted * syns), refused=round(refused * syns))
            for each, accepted, refused in shares
        ]

    context = MagicMock(
        send_test_syns=AsyncMock(
            side_effect=lambda syns, _, **__: [count(through_b, [each], syns[each])[0] for each in syns]
        ),
        connect_half_open=AsyncMock(side_effect=lambda _, tested, __, syns: count(through_a, tested, syns)),
    )
    services = [each for each in a.handovers.plan.services.values() if VIP in each.addresses]
    return await target_tests.judge_target(context, choose_ports(services, target_tests.MAX_PORTS), "b")


@pytest.mark.parametrize(
    ("through_b", "through_a", "verdict"),
    [
        pytest.param({}, {}, Verdict.PASSED, id="healthy"),
        pytest.param({80: PARTLY}, {}, Verdict.FAILED, id="b misses a pod"),
        pytest.param({25: SILENT}, {}, Verdict.FAILED, id="b fails the other Service"),
        pytest.param({80: PARTLY}, {80: PARTLY}, Verdict.PASSED, id="a broken pod"),
        pytest.param({80: SILENT}, {80: PARTLY}, Verdict.FAILED, id="a broken pod and a broken node"),
        pytest.param({25: REFUSES}, {25: REFUSES}, Verdict.PASSED, id="a closed port"),
        pytest.param(
            {25: REFUSES, 80: REFUSES}, {25: REFUSES, 80: REFUSES}, Verdict.UNTESTED, id="all closed"
        ),
        pytest.param(
            {25: SILENT, 80: SILENT}, {25: REFUSES, 80: REFUSES}, Verdict.FAILED, id="b is filtered"
        ),
    ],
)
async def test_a_target_must_do_as_well_as_this_node_on_each_port(
    a: NodeA, through_b, through_a, verdict
) -> None:
    a.put_service(ready="acc")
    a.put_service("mail", ready="b", tcp_ports=(25,))
    assert await judge(a, through_b, through_a) is verdict


@pytest.mark.parametrize("untestable", [{"tcp_ports": ()}, {"has_source_ranges": True}], ids=str)
async def test_a_service_that_stays_gets_no_syn(a: NodeA, untestable) -> None:
    a.put_service(ready="b", **untestable)
    a.put_service("other", "10.20.30.2", ready="c")
    assert await judge(a, {80: SILENT}, {}) is Verdict.UNTESTED


@pytest.mark.parametrize(
    ("pods", "local", "through_b", "verdict"),
    [
        ("abc", False, (2 / 3, 0), Verdict.EXCUSED),
        ("abc", False, (1 / 3, 0), Verdict.FAILED),
        ("acd", False, (2 / 3, 0), Verdict.FAILED),
        ("b", False, SILENT, Verdict.FAILED),
        ("bbb", True, (2 / 3, 0), Verdict.FAILED),
    ],
)
async def test_a_network_policy_excuses_only_the_share_of_the_targets_pods(
    a: NodeA, pods, local, through_b, verdict
) -> None:
    a.put_service(ready=pods, local=local)
    assert await judge(a, {80: through_b}, {}) is verdict


def test_an_excused_target_gets_the_vip_only_if_no_other_passes(a: NodeA) -> None:
    a.put_service(ready="abc")
    a.cordon()
    assert not a.run_tests(failing="bd", others=Verdict.EXCUSED, seconds=1).passed
    review = a.run_tests(failing="bd", others=Verdict.EXCUSED, seconds=10)
    assert (targets(review.passed), targets(review.failed)) == ("c", "bd")
    for handover in review.failed[:1]:
        a.handovers.note_test(handover, a.now, Verdict.PASSED)
    assert targets(a.review().passed) == "b"


@pytest.mark.parametrize("local", [False, True])
@pytest.mark.parametrize("terminating", ["a", ""])
def test_affinity_keeps_a_vip_on_a_cordoned_node_until_its_pod_goes(a: NodeA, local, terminating) -> None:
    a.put_service(ready="abc", session_affinity="ClientIP", local=local)
    a.cordon()
    review = a.run_tests()
    assert (review.passed, review.successors) == ({}, {VIP: "b"})
    a.put_service(ready="bc", terminating=terminating, session_affinity="ClientIP", local=local)
    assert targets(a.run_tests().passed) == "b"


def test_affinity_keeps_a_vip_whose_pod_has_left_the_node_before_the_cordon(a: NodeA) -> None:
    for pods in "ab":
        a.put_service(ready=pods, session_affinity="ClientIP")
    a.cordon()
    assert not a.run_tests().passed


SESSIONS = {
    "affinity": {"session_affinity": "ClientIP"},
    "TCP range": {"ports": tuple(ServicePort("TCP", each) for each in (9092, 9093, 9094))},
    "UDP range": {"ports": tuple(ServicePort("UDP", each) for each in (5000, 5001, 5002))},
}


def list_immediate_targets(a: NodeA) -> str:
    review = a.run_tests()
    return targets(each for each in review.passed if each not in review.needs_idle)


@pytest.mark.parametrize("kind", SESSIONS)
@pytest.mark.parametrize(("local", "cordon"), [(True, ""), (True, "a"), (False, "a")])
def test_sessions_hold_a_vip_only_while_their_pods_stay(a: NodeA, kind, local, cordon) -> None:
    a.put_service(ready="abc", local=local, **SESSIONS[kind])
    a.cordon(cordon)
    assert not list_immediate_targets(a)
    a.put_service(ready="bc", terminating="a", local=local, **SESSIONS[kind])
    assert list_immediate_targets(a) == "b"


@pytest.mark.parametrize("kind", SESSIONS)
@pytest.mark.parametrize("local", [False, True])
def test_sessions_yield_to_another_service_only_if_that_needs_a_local_pod(a: NodeA, kind, local) -> None:
    a.put_service(ready="abc", local=local, **SESSIONS[kind])
    a.put_service("mail", ready="abc", local=local)
    a.cordon()
    a.put_service("mail", ready="bc", terminating="a", local=local)
    assert list_immediate_targets(a) == "b" * local


@pytest.mark.parametrize(
    ("tcp", "udp", "needs_idle"),
    [
        ((21, 30000), (), True),
        ((3478,), (5002, 5000, 5001), True),
        ((80, 81), (82,), False),
        ((21,), (), False),
    ],
)
def test_a_port_range_lets_a_shared_vip_move_only_when_it_is_idle(a: NodeA, tcp, udp, needs_idle) -> None:
    ports = (*(ServicePort("TCP", each) for each in tcp), *(ServicePort("UDP", each) for each in udp))
    a.put_service("mail", ready="b")
    a.put_service(ready="b", ports=ports, tcp_ports=tcp)
    a.cordon()
    assert targets(a.run_tests().needs_idle) == "b" * needs_idle
    a.persistent_peers = ""
    assert targets(a.run_tests().needs_idle) == "b"


def test_a_test_that_comes_before_kube_proxy_is_soon_repeated(a: NodeA) -> None:
    a.put_service(ready="b", terminating="a", local=True)
    assert not a.run_tests(failing="b", seconds=0.2).passed
    assert a.run_tests(seconds=0.5).passed


@pytest.mark.parametrize(
    ("fields", "is_broken", "verdict"),
    [
        ({}, False, Verdict.PASSED),
        ({}, True, Verdict.FAILED),
        ({"tcp_ports": ()}, False, Verdict.UNTESTED),
        ({"has_source_ranges": True}, True, Verdict.UNTESTED),
    ],
)
async def test_a_command_gets_a_pass_only_for_what_was_tested(a: NodeA, fields, is_broken, verdict) -> None:
    """A NetworkPolicy could explain what the broken node b loses, but a command takes no excuse."""
    a.put_service(ready="ab", **fields)

    async def send(syns, _, **__):
        return [replace_field(each, sent=24, accepted=12 if is_broken else 24) for each in syns]

    context = MagicMock(send_test_syns=send, connect_half_open=AsyncMock(return_value=[]))
    assert await target_tests.judge_for_user(context, a.handovers.plan, WEB, "b", []) is verdict
    assert (
        await target_tests.judge_for_user(context, a.handovers.plan, "default/gone", "b", [])
        is Verdict.UNTESTED
    )


class Untested:
    """Node a with the UDP Service `web`.  Test SYNs for `broken` VIPs fail through b."""

    def __init__(self, *broken: str) -> None:
        self.a, self.broken = NodeA(), broken
        self.a.put_service(ready="d", tcp_ports=())
        context = MagicMock(send_test_syns=self._send, connect_half_open=AsyncMock(return_value=[]))
        self.context, self.reporter = context, HandoverReporter(context)
        self.reporter.handovers = self.a.handovers

    async def _send(self, syns, _, **__):
        fails = {each: each.node == "b" and each.address in self.broken for each in syns}
        return [replace_field(each, sent=24, accepted=0 if fails[each] else 24) for each in syns]

    def move(self, name: str, to: str) -> None:
        made = self.a.view.services[f"default/{name}"]
        moved = replace(service(name, made.ingress_ips[0], placed_on=to), tcp_ports=made.tcp_ports)
        self.a.change(services={**self.a.view.services, moved.key: moved})

    async def list_offers(self) -> set[str]:
        """Return each target that is offered for `web` within ten seconds."""
        offered = set()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(reporter, "unix_time", lambda: self.a.now)
            for _ in range(100):
                await self.reporter._test(self.a.review().to_test[: reporter.BATCH_SIZE])
                offered |= {each.target for each in self.a.review().passed if each.services == (WEB,)}
                self.a.now += 0.1
        return offered

    async def ask(self, target: str) -> Verdict:
        substitutes = self.a.handovers.list_substitutes(target, is_for_user=True)
        return await target_tests.judge_for_user(
            self.context, self.a.handovers.plan, WEB, target, substitutes
        )


MAIL = "10.20.30.2"


@pytest.mark.parametrize("has_left", [False, True])
@pytest.mark.parametrize(("reachable", "offers"), [("abc", {"c"}), ("ab", set())])
async def test_an_untested_vip_avoids_a_node_that_fails_for_another_service(has_left, reachable, offers):
    node = Untested(MAIL)
    node.a.reachable = reachable
    node.a.put_service("mail", MAIL, ready="d")
    node.a.cordon()
    if has_left:
        node.move("mail", "c")
    assert await node.list_offers() == offers
    node.broken = ()
    node.a.reachable = "ab"
    await node.list_offers()
    assert await node.list_offers() == {"b"}


async def test_a_failure_counts_for_an_untested_vip_also_among_many_services() -> None:
    node = Untested("10.20.30.40")
    node.a.reachable = "ab"
    for number in range(10, 41):
        node.a.put_service(f"x{number}", f"10.20.30.{number}", ready="d")
    node.a.cordon()
    assert await node.list_offers() == set()


async def test_a_local_service_is_no_substitute_on_a_node_without_its_pods() -> None:
    node = Untested(MAIL)
    node.a.reachable = "abc"
    node.a.put_service("mail", MAIL, ready="ac", local=True)
    assert await node.ask("b") is Verdict.UNTESTED


@pytest.mark.parametrize("has_left", [False, True])
async def test_a_command_does_not_move_an_untested_vip_to_such_a_node(has_left) -> None:
    node = Untested(MAIL)
    node.a.put_service("mail", MAIL, ready="d")
    if has_left:
        node.move("mail", "c")
    assert [await node.ask(each) for each in "bc"] == [Verdict.FAILED, Verdict.UNTESTED]


async def test_an_undone_move_of_one_udp_service_keeps_the_next_off_that_node() -> None:
    node = Untested()
    avoided = {AVOIDED_NODES_ANNOTATION: format_avoided([AvoidedNode("b", unix_time() + 600, 1)])}
    node.a.put_service("mail", MAIL, ready="d", tcp_ports=(), annotations=avoided | {NODE_ANNOTATION: "a"})
    assert [await node.ask(each) for each in "bc"] == [Verdict.FAILED, Verdict.UNTESTED]
