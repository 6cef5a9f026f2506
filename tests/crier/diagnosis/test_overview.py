"""Tests the summary of a cluster that `crier status` and the status page show.

`cluster()` is healthy, with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1; its first
argument sets other Services.  `answering` sets the nodes that reply to ARP for a VIP, `dead` stops speakers,
and `silent` hides them from `crier` only.  `change_documents` and `change_vips` change each speaker's report.
`with_sessions` replaces layer 2 by each node's BGP session with `tor`.  A session has `wanted` routes, and
has `sent` some; `withheld` lists IP versions that it cannot carry.  A VIP's `owner` should reply, and its
`candidates` may, in order.  `summary.healthy` means that no problem is an error.  `ESTABLISHED` has sent all
its routes, and a VIP's `bgp_nodes` are the nodes that have sent its route.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from bgp_lite.diagnosis import notification_received
from bgp_lite.errors import Explanation
from bgp_lite.wire.messages import Notification
from crier.diagnosis.lines import VersionLine
from crier.diagnosis.overview import Overview, overview
from crier.diagnosis.vips import VipLine
from crier.documents.speaker_documents import ControllerDocument, DataPlaneStatus, SpeakerBgpSession
from crier.inspect.surroundings import ObjectName
from crier.kube.model.states import ServiceBgpStatus, ServiceL2Status
from speaker.controlplane.bgp.backend import with_error
from tests.crier.diagnosis.builders import ESTABLISHED, with_sessions
from tests.crier_cli.builders import NODES, change_documents, change_vips, cluster, event, pod
from tests.speaker.controlplane.builders import ad_object, service

VIP = "10.20.30.1"


def only_vip(summary: Overview) -> VipLine:
    (vip,) = summary.vips
    return vip


def test_a_healthy_cluster_has_no_problems() -> None:
    summary = overview(cluster())
    vip = only_vip(summary)
    assert (vip.health, vip.pool, vip.protocols) == ("ok", "default", ("layer2",))
    assert vip.owner == vip.candidates[0]
    assert vip.answering == (vip.owner,)
    assert summary.problems == ()
    assert summary.healthy
    # Both other speakers were asked about each node, and both reach it.
    assert [(node.name, node.state, node.reachable_for, node.asked) for node in summary.nodes] == [
        (name, "alive", 2, 2) for name in NODES
    ]
    assert sum(node.vips for node in summary.nodes) == 1


@pytest.mark.parametrize(
    ("answering", "health"), [((), "unanswered"), (("iris1", "iris2"), "several"), (NODES, "several")]
)
def test_a_vip_without_exactly_one_answering_node_is_an_error(
    answering: tuple[str, ...], health: str
) -> None:
    summary = overview(cluster(answering={VIP: answering}))
    assert only_vip(summary).health == health
    assert not summary.healthy
    assert any(VIP in problem.about for problem in summary.problems)


def test_a_vip_without_the_interfaces_that_the_advertisement_names_is_unanswered() -> None:
    """The owner's speaker considers itself responsible, but no client gets an answer."""
    state = cluster(l2_advertisements=(ad_object(interfaces=["eht0"]),))
    owner = only_vip(overview(state)).owner
    state = change_vips(
        state, lambda _, vip: {"missing_interfaces": vip.answering, "wanted_interfaces": ("eht0",)}
    )
    vip = only_vip(overview(state))
    assert (vip.health, vip.answering) == ("unanswered", ())
    assert vip.note == f"{owner} has no interface eht0, so no host answers"


def test_a_vip_that_another_node_answers_for_is_moving() -> None:
    owner = only_vip(overview(cluster())).owner
    other = next(name for name in NODES if name != owner)
    summary = overview(cluster(answering={VIP: (other,)}))
    assert only_vip(summary).health == "moving"
    assert summary.healthy


def test_a_vip_whose_owner_has_no_speaker_at_the_moment_is_well_and_the_note_says_who_answers() -> None:
    owner = only_vip(overview(cluster())).owner
    other = next(name for name in NODES if name != owner)
    state = cluster(answering={VIP: (other,)})
    state = change_vips(state, lambda _, vip: {"stand_in_for": owner if vip.answering else ""})
    vip = only_vip(overview(state))
    assert (vip.health, vip.owner) == ("ok", owner)
    assert vip.note == f"it stays on {owner}, whose speaker is away; {other} answers for it"


def test_a_node_has_the_longest_failure_timeout_that_a_speaker_gives_it() -> None:
    def report(node: str) -> DataPlaneStatus:
        seconds = 0.225 if node == "iris2" else 0.06
        return DataPlaneStatus(failure_timeouts={name: seconds for name in NODES if name != node})

    summary = overview(change_documents(cluster(), dataplane=report))
    timeouts = {node.name: node.failure_timeout_ms for node in summary.nodes}
    assert timeouts == {"iris1": 225, "iris2": 60, "iris3": 225}  # iris2 waits longer for the other two


def test_without_gossip_no_speaker_misses_another() -> None:
    assert overview(change_documents(cluster(), members=())).problems == ()  # no gossip, so no member lists


def test_a_speaker_says_why_its_gossip_does_not_run() -> None:
    broken, working = DataPlaneStatus(gossip_problem="the port is in use"), DataPlaneStatus()
    state = change_documents(cluster(), dataplane=lambda node: broken if node == "iris1" else working)
    (problem,) = overview(state).problems
    assert "its gossip does not run; the port is in use" in problem.text


def test_another_host_with_the_address_is_a_conflict() -> None:
    claim = {"claimed_by": "02:00:00:00:00:09"}
    summary = overview(change_vips(cluster(), lambda node, _: claim if node == "iris1" else {}))
    assert only_vip(summary).health == "conflict"
    assert "02:00:00:00:00:09" in summary.problems[0].text


def test_a_dead_node_is_the_only_problem_after_a_take_over() -> None:
    owner = only_vip(overview(cluster())).owner
    assert owner
    summary = overview(cluster(dead=[owner]))
    assert only_vip(summary).owner not in (owner, "")
    assert only_vip(summary).health == "ok"
    assert {problem.about for problem in summary.problems} == {owner}
    assert not summary.healthy


def test_health_is_unknown_if_no_speaker_answers() -> None:
    summary = overview(cluster(silent=NODES))
    assert only_vip(summary).health == "unknown"
    assert [problem.severity for problem in summary.problems] == ["error", "warning"]
    assert "no speaker answers" in summary.problems[0].text


def test_a_user_who_may_not_ask_the_speakers_sees_no_error() -> None:
    state = cluster(silent=NODES)
    speakers = tuple(replace(each, error='pods "speaker" is forbidden') for each in state.speakers)
    assert overview(replace(state, speakers=speakers)).healthy


def test_a_service_without_an_address_has_the_controllers_reason() -> None:
    text = 'Failed to allocate IP for "default/db": no available IPs'
    refusal = event("default/db", "AllocationFailed", text, "2")  # "2" stands for its time
    (problem,) = overview(cluster({"db": ()}, events=(refusal,))).problems
    assert (problem.about, problem.severity) == ("default/db", "error")
    assert "no available IPs" in problem.text


def test_a_pod_failover_that_does_not_work_is_an_error() -> None:
    state = cluster()
    document = ControllerDocument(leading=True, pod_failover="does not work: there is no policy")
    controllers = tuple(replace(controller, document=document) for controller in state.controllers * 2)
    (problem,) = overview(replace(state, controllers=controllers)).problems  # once for both controllers
    assert (problem.severity, problem.about) == ("error", "--pod-failover")


def test_errors_come_before_warnings() -> None:
    """An invalid object is an error, and a resource that `crier` cannot read is a warning."""
    faults = {ObjectName("Service", "default", "x"): "spec: not an object"}
    problems = overview(cluster(read_errors={"nodes": "forbidden"}, invalid_objects=faults)).problems
    assert [(problem.about, problem.severity) for problem in problems] == [
        ("Service default/x", "error"),
        ("nodes", "warning"),
    ]


def test_a_session_that_does_not_carry_all_routes_says_why() -> None:
    complete = SpeakerBgpSession("a", state="Established", last_error="an old error", wanted=2, sent=2)
    partial = SpeakerBgpSession("b", state="Established", last_error="no IPv6 routes", wanted=2, sent=1)
    node = overview(change_documents(cluster(), bgp=(complete, partial))).nodes[0]
    assert [session.note for session in node.bgp] == ["", "no IPv6 routes"]


WITHOUT_IPV6 = SpeakerBgpSession(
    "tor", state="Established", wanted=2, sent=1, withheld=(6,), last_error="IPv6 unicast routes are not sent"
)
PREFIX_LIMIT = SpeakerBgpSession(
    "tor", state="Active", wanted=2, last_error="Maximum Number of Prefixes Reached"
)
NO_BFD = SpeakerBgpSession("tor", state="Established", bfd="Down", bfd_error="no BFD packet has arrived")


def test_a_vip_whose_route_no_router_has_is_an_error() -> None:
    state = cluster({"web": ("10.20.30.1", "fd00::1")})
    well = overview(with_sessions(state, **dict.fromkeys(NODES, ESTABLISHED)))
    assert [(vip.health, vip.bgp_nodes) for vip in well.vips] == [("ok", NODES)] * 2
    assert well.problems == ()

    summary = overview(with_sessions(state, **dict.fromkeys(NODES, WITHOUT_IPV6)))
    assert [(vip.health, vip.bgp_nodes) for vip in summary.vips] == [("ok", NODES), ("unanswered", ())]
    assert "no router has its route (iris1: the session with tor does not carry" in summary.vips[1].note
    assert not summary.healthy

    summary = overview(with_sessions(state, iris1=ESTABLISHED, iris2=PREFIX_LIMIT, iris3=PREFIX_LIMIT))
    assert [(vip.health, vip.bgp_nodes) for vip in summary.vips] == [("ok", ("iris1",))] * 2
    assert [problem.about for problem in summary.problems] == ["iris2, iris3"], "one cause is one problem"
    assert "Maximum Number of Prefixes Reached" in summary.problems[0].text


def test_a_fault_of_all_sessions_is_one_problem_with_the_addresses_of_all_nodes() -> None:
    """The errors differ only in each node's own address."""
    refused = Explanation("it has no neighbor {local}", "configure the neighbor {local} on the router")
    sessions = {}
    for number, name in enumerate(NODES, 1):
        own = f"192.0.2.{number}"
        sessions[name] = SpeakerBgpSession("tor", state="Active", wanted=2, error=replace(refused, local=own))
    summary = overview(with_sessions(cluster(), **sessions))
    session = next(problem for problem in summary.problems if problem.check == "bgp")
    assert session == summary.problems[0]
    assert (session.severity, session.about) == ("error", "iris1, iris2, iris3")
    assert session.remedy == "configure the neighbor 192.0.2.1, 192.0.2.2, 192.0.2.3 on the router"
    assert session.addresses == ("10.20.30.1",)
    assert not any("no router" in problem.text for problem in summary.problems[1:])


def test_the_structured_fields_of_an_error_count_and_not_its_text() -> None:
    """`with_error` stores an error as fields and as `last_error`.  `local` is the session's source."""
    down = SpeakerBgpSession("tor", state="Active", wanted=2)
    sessions = {}
    for number, name in enumerate(NODES, 1):
        why = notification_received(Notification(2, 2), asn=65001, local=f"10.9.9.{number}")  # "Bad Peer AS"
        sessions[name] = msgspec.structs.replace(with_error(down, why), last_error="other words")
    (problem,) = overview(with_sessions(cluster(), **sessions)).problems
    assert "another AS number than 65001 from 10.9.9.1, 10.9.9.2, 10.9.9.3" in problem.text
    assert problem.remedy.startswith("set the remote AS of this neighbor to 65001")
    assert problem.command == "kubectl -n metallb-system edit bgppeers tor"


def test_the_session_with_the_services_own_peer_is_blamed() -> None:
    """The Service is announced only to `tor`, although the name `tor-2` begins alike."""
    state = with_sessions(cluster(), **dict.fromkeys(NODES, PREFIX_LIMIT))
    other = msgspec.structs.replace(PREFIX_LIMIT, peer="tor-2")
    found = overview(change_documents(state, bgp=(other, PREFIX_LIMIT))).problems
    # the fourth word is the peer
    assert {str(each.text).split()[3]: each.addresses for each in found} == {"tor": (VIP,), "tor-2": ()}


def test_a_session_whose_error_has_a_remedy_comes_first_and_is_blamed_for_the_vip() -> None:
    known = msgspec.structs.replace(PREFIX_LIMIT, error=Explanation("it has no neighbor", "configure one"))
    for sessions in ((known, PREFIX_LIMIT, PREFIX_LIMIT), (PREFIX_LIMIT, PREFIX_LIMIT, known)):
        first, _ = overview(with_sessions(cluster(), **dict(zip(NODES, sessions, strict=True)))).problems
        assert (first.remedy, first.addresses) == ("configure one", (VIP,))


def test_bfd_that_does_not_come_up_is_a_problem() -> None:
    summary = overview(with_sessions(cluster(), iris1=NO_BFD, iris2=ESTABLISHED, iris3=ESTABLISHED))
    (problem,) = summary.problems
    assert (problem.severity, problem.about) == ("warning", "iris1")
    assert str(problem.text) == "the session with tor: BFD is Down; no BFD packet has arrived"


class CountingTuple(tuple):  # type: ignore[type-arg]  # noqa: SLOT001
    """Counts how often it is read from the beginning."""

    readings = 0

    def __iter__(self) -> Iterator[Any]:
        type(self).readings += 1
        return super().__iter__()


def test_the_time_for_the_summary_does_not_grow_with_services_times_statuses() -> None:
    """Any pod can open the status page, and the controller makes the summary for it."""
    services = {f"s{number}": (f"10.20.30.{number}",) for number in range(100)}

    def fields(name: str) -> dict[str, Any]:
        return {"namespace": "m", "name": name, "node": NODES[0], "status_service_key": f"default/{name}"}

    state = replace(
        cluster(services),
        l2_statuses=CountingTuple(ServiceL2Status(**fields(name)) for name in services),
        bgp_statuses=CountingTuple(
            ServiceBgpStatus(**fields(name), peers=("tor",)) for name in [*services][:-1]
        ),
        speakers=(),  # so `bgp_nodes` comes from the statuses, which the last Service lacks
    )
    CountingTuple.readings = 0
    vips = overview(state).vips
    assert CountingTuple.readings <= 4  # not once for each of the 100 Services
    assert [vip.bgp_nodes for vip in vips] == [(NODES[0],)] * 99 + [()]


def test_the_versions_show_how_far_an_update_is() -> None:
    state = cluster()
    # The speakers of `cluster()` have the version "1", and its controller reports none.
    assert overview(state).versions == (
        VersionLine("1", speakers=3, controllers=0),
        VersionLine("", speakers=0, controllers=1),
    )
    state = change_documents(state, version=lambda node: "1" if node == "iris1" else "2.0.dev20261224+g1")
    summary = overview(state)
    new_ones, old_ones, unknown = summary.versions
    assert new_ones == VersionLine("2.0.dev20261224+g1", speakers=2, controllers=0)
    assert old_ones == VersionLine("1", speakers=1, controllers=0)
    assert unknown.version == ""


def test_the_service_of_another_load_balancer_is_no_problem() -> None:
    state = cluster()
    other = service("theirs", "192.0.2.9", lb_class="other")
    summary = overview(replace(state, services={**state.services, other.key: other}))
    assert (summary.problems, [vip.address for vip in summary.vips]) == ((), ["10.20.30.1"])


def count_passes_over_speakers(nodes):
    """Return how often `overview` reads all speakers of a cluster in which each node has a VIP."""
    passes = 0

    class Speakers(tuple):
        __slots__ = ()

        def __iter__(self):
            nonlocal passes
            passes += 1
            return super().__iter__()

    state = cluster({f"web-{number}": (f"10.20.30.{number + 1}",) for number in range(nodes)})
    owners = {f"10.20.30.{number + 1}": f"node-{number}" for number in range(nodes)}
    template = state.speakers[0]

    def build_speaker(name):
        vips = tuple(
            msgspec.structs.replace(vip, owner=owners[vip.address], answering=owners[vip.address] == name)
            for vip in template.document.vips
        )
        document = msgspec.structs.replace(template.document, node=name, vips=vips)
        return replace(template, pod=pod(name), document=document)

    summary = overview(replace(state, speakers=Speakers(map(build_speaker, owners.values()))))
    assert {vip.address: vip.owner for vip in summary.vips} == owners
    return passes


def test_more_nodes_and_vips_cause_no_more_passes_over_the_speakers():
    assert count_passes_over_speakers(20) == count_passes_over_speakers(5)
