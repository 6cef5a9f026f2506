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

from crier.diagnosis.checks.bgp_failover import describe_bgp_failover
from crier.diagnosis.diagnose import diagnose
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import SpeakerBgpSession
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import BgpPeerObject
from tests.crier.diagnosis.builders import with_sessions
from tests.crier_cli.builders import cluster


def routed(annotation: str = "false", hold_time: str | None = None, **second: Any) -> ClusterState:
    """Return a cluster whose first session has failover by gossip.  `second` describes the others."""
    meta = {"name": "tor", "namespace": "x", "annotations": {GOSSIP_FAILOVER_ANNOTATION: annotation}}
    spec = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", "holdTime": hold_time}
    peer = BgpPeerObject.decode(json.dumps({"metadata": meta, "spec": spec}).encode())
    first, other = (SpeakerBgpSession("tor", state="Established", **each) for each in ({"med": 5}, second))
    return replace(with_sessions(cluster(), iris1=first, iris2=other, iris3=other), peers=(peer,))


@pytest.mark.parametrize(
    ("state", "severity", "words"),
    [
        (routed(), "hint", "for up to 90 s, the hold time"),
        (routed(hold_time="0s"), "hint", "for ever"),
        (routed(hold_time="9s", bfd="Down", bfd_time=0.15), "hint", "for up to 9 s"),
        (routed(bfd="Up", bfd_time=0.15), "ok", "for 0.15 s (BFD)"),
        (routed("true", med=5), "ok", "for less than a second (failover by gossip)"),
        # Switched on, but the other sessions report no MED.
        (routed("true"), "hint", "a speaker is too old"),
        (routed("true", med=5, failover_problem="the reason"), "hint", "is not in effect: the reason"),
    ],
)
def test_the_slowest_session_decides(state: ClusterState, severity: str, words: str) -> None:
    (finding,) = describe_bgp_failover(state)
    assert (finding.severity, finding.about) == (severity, "tor")
    assert words in str(finding)
    # It is only advice, so it is not among the findings that `crier status` shows.
    assert not any(each.check == finding.check for each in diagnose(state)), "crier status shows these"


def test_the_remedy_sets_the_annotation() -> None:
    (finding,) = describe_bgp_failover(routed())
    assert finding.remedy.command.endswith(f"bgppeer tor {GOSSIP_FAILOVER_ANNOTATION}=true")


def test_a_service_on_one_node_has_no_failover() -> None:
    # the announcing nodes, with their peers
    assert list(describe_bgp_failover(routed(), {"iris1": ("tor",)})) == []
