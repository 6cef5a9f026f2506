"""Tests what `crier doctor` and `crier why` say about how long a router keeps the routes of a dead node.

The nodes iris1 to iris3 each have a session with the peer `tor`.  A session with a `med` has failover by
gossip: when a node dies, the others lower their MED, so that the router need not wait for the hold time.
`annotation` is the BGPPeer's switch for that, and `bfd_time` is BFD's detection time in seconds.
`with_sessions` gives each node its session, and `diagnose` runs the checks of `crier status`.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from crier.diagnosis.checks.bgp_failover import describe_bgp_failover
from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.diagnosis.diagnose import diagnose
from crier.diagnosis.finding import Finding
from crier.documents.speaker_documents import DataPlaneStatus, KeepingStatus, SpeakerBgpSession
from crier.inspect.cluster import ClusterState
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeerObject
from tests.crier.diagnosis.builders import with_sessions
from tests.crier_cli.builders import change_documents, cluster

WORKING = KeepingStatus(enabled=True)


def peer(name: str = "tor", annotation: str = "true", **spec: Any) -> BgpPeerObject:
    meta = {"name": name, "namespace": "x", "annotations": {GOSSIP_FAILOVER_ANNOTATION: annotation}}
    spec = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", **spec}
    return BgpPeerObject.decode(json.dumps({"metadata": meta, "spec": spec}).encode())


def with_persistence(state: ClusterState, keeping: KeepingStatus = WORKING) -> ClusterState:
    speakers = (
        replace(each, document=structs.replace(each.document, keeping=keeping)) for each in state.speakers
    )
    return replace(state, speakers=tuple(speakers))


def describe_peers(*peers: BgpPeerObject) -> list[Finding]:
    """Return the findings if each of the three nodes has a session with one of the BGPPeers."""
    sessions = {
        f"iris{number}": SpeakerBgpSession(
            each.name, state="Established", med=5 if each.gossip_failover else 0
        )
        for number, each in enumerate(peers, 1)
    }
    return list(
        describe_bgp_failover(replace(with_persistence(with_sessions(cluster(), **sessions)), peers=peers))
    )


def routed(annotation: str = "false", hold_time: str | None = None, **second: Any) -> ClusterState:
    """Return a cluster whose first session has failover by gossip.  `second` describes the others."""
    first, other = (SpeakerBgpSession("tor", state="Established", **each) for each in ({"med": 5}, second))
    state = with_persistence(with_sessions(cluster(), iris1=first, iris2=other, iris3=other))
    return replace(state, peers=(peer(annotation=annotation, holdTime=hold_time),))


@pytest.mark.parametrize(
    ("state", "severity", "words"),
    [
        (routed(), "hint", "for up to 90 s, the hold time"),
        (routed(hold_time="0s"), "hint", "for ever"),
        (routed(hold_time="9s", bfd="Down", bfd_time=0.15), "hint", "for up to 9 s"),
        (routed(bfd="Up", bfd_time=1.5), "ok", "for up to 1.6 s (BFD)"),
        (routed("true", med=5), "ok", "for up to 1 s (failover by gossip)"),
        # Switched on, but the other sessions report no MED.
        (routed("true"), "hint", "the speaker gives no reason"),
        (routed("true", med=5, failover_problem="the reason"), "hint", "is not in effect: the reason"),
    ],
)
def test_the_slowest_session_decides(state: ClusterState, severity: str, words: str) -> None:
    (finding,) = describe_bgp_failover(state)
    assert (finding.severity, finding.about) == (severity, "tor")
    assert words in str(finding)
    # It is only advice, so it is not among the findings that `crier status` shows.
    assert not any(each.check == finding.check for each in diagnose(state)), "crier status shows these"


@pytest.mark.parametrize(
    "different", [{"myASN": 3}, {"localASN": 3}, {"peerAddress": "192.0.2.2"}, {"vrf": "red"}]
)
def test_failover_by_gossip_needs_another_node_with_the_same_router_and_as(different: dict[str, Any]) -> None:
    shared, alone = describe_peers(peer("a"), peer("b"), peer("c", **different))
    assert (shared.severity, shared.about) == ("ok", "a, b")
    assert (alone.severity, alone.about, alone.remedy.command) == ("hint", "c", "")


@pytest.mark.parametrize(
    ("third", "names"),
    [
        ({"peerAddress": "192.0.2.2"}, "a b c"),
        ({"peerASN": 3}, "a b"),
        ({"peerASN": None, "dynamicASN": "external"}, "a b c"),
        ({"peerASN": None, "dynamicASN": "internal"}, "a b"),
    ],
)
def test_the_remedy_annotates_all_peers_of_an_as(third: dict[str, Any], names: str) -> None:
    finding, *_ = describe_peers(peer("a", "false"), peer("b", "false"), peer("c", "false", **third))
    assert finding.remedy.command.endswith(f"bgppeer {names} {GOSSIP_FAILOVER_ANNOTATION}=true")


@pytest.mark.parametrize(("asn", "warnings"), [(2, [("warn", "a, b")]), (3, [])])
def test_a_mix_within_one_as_is_reported(asn: int, warnings: list[tuple[str, str]]) -> None:
    findings = describe_peers(peer("a"), peer("b"), peer("c", "false", peerAddress="192.0.2.2", peerASN=asn))
    assert [(each.state, each.about) for each in findings if "is missing on c" in each.text] == warnings


@pytest.mark.parametrize("keeping", [KeepingStatus(), KeepingStatus(enabled=True, problem="no BPF")])
def test_failover_by_gossip_without_persistence_is_reported(keeping: KeepingStatus) -> None:
    _, finding = describe_bgp_failover(with_persistence(routed("true", med=5), keeping))
    assert (finding.state, finding.about) == ("warn", "iris1, iris2, iris3")
    assert len(list(describe_bgp_failover(with_persistence(routed(), keeping)))) == 1


@pytest.mark.parametrize(
    ("session", "words"),
    [
        ({}, "for up to 129 s, the hold time plus 120 s of graceful restart"),
        ({"bfd": "Up", "bfd_time": 3.0}, "for up to 3.1 s (BFD)"),
        ({"med": 5}, "for up to 1 s (failover by gossip)"),
        ({"med": 5, "bfd": "Up", "bfd_time": 3.0}, "for up to 1 s (failover by gossip)"),
    ],
)
def test_graceful_restart_prolongs_only_the_hold_time(session: dict[str, Any], words: str) -> None:
    state = replace(routed(**session), peers=(peer(holdTime="9s", enableGracefulRestart=True),))
    (finding,) = describe_bgp_failover(state)
    assert words in finding.text


def test_without_persistence_failover_by_gossip_takes_the_hiccup_time_longer() -> None:
    state = change_documents(routed("true", med=5), dataplane=lambda _: DataPlaneStatus(hiccup_time=2.0))
    assert "for up to 1 s" in next(describe_bgp_failover(state)).text
    assert "for up to 3 s" in next(describe_bgp_failover(with_persistence(state, KeepingStatus()))).text


def test_doctor_names_the_routes_that_wait() -> None:
    state = routed(waits_until="BFD is up")
    (finding,) = (each for each in diagnose(state) if each.check == "bgp")
    assert (finding.severity, finding.about) == ("note", "iris2, iris3")
    assert finding.text == "the routes for tor wait until BFD is up"
    assert [vip.bgp_nodes for vip in vip_lines(state)] == [("iris1",)]


def test_status_names_the_nodes_that_stay_outbid() -> None:
    (finding,) = (
        each for each in diagnose(routed("true", med=6, held_down=True)) if "worse MED" in each.text
    )
    assert (finding.severity, finding.about) == ("warning", "iris2, iris3")


def test_a_service_on_one_node_has_no_failover() -> None:
    # the announcing nodes, with their peers
    assert list(describe_bgp_failover(routed(), {"iris1": ("tor",)})) == []
