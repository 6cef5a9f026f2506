"""A route counts as sent only if a session carries it.  All nodes announce a dual-stack Service to `tor`."""

import json
from dataclasses import replace

import pytest

from crier.diagnosis.bgp_routes import RouteReceivers
from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import SpeakerBgpSession
from crier.kube.model.bgppeer import BgpPeerObject
from tests.crier.diagnosis.builders import ESTABLISHED, with_sessions
from tests.crier_cli.builders import NODES, cluster

VIP4, VIP6 = "10.20.30.1", "fd00::1"
ONE_OF_TWO = {"state": "Established", "wanted": 2, "sent": 1}


def peer(address, name="tor", **spec):
    spec |= {"myASN": 1, "peerASN": 2, "peerAddress": address, "bfdProfile": "fast"}
    return BgpPeerObject.decode(
        json.dumps({"metadata": {"name": name, "namespace": "x"}, "spec": spec}).encode()
    )


def routed(*peers, session=ESTABLISHED):
    return replace(
        with_sessions(cluster({"web": (VIP4, VIP6)}), **dict.fromkeys(NODES, session)), peers=peers
    )


@pytest.mark.parametrize(("address", "sent"), [("192.0.2.1", VIP4), ("2001:db8::1", VIP6)])
def test_a_peer_of_one_family_lacks_the_other_route(address, sent):
    summary = overview(routed(peer(address)))
    assert [vip.address for vip in summary.vips if vip.health == "ok"] == [sent]
    assert any("set spec.dualStackAddressFamily" in problem.remedy for problem in summary.problems)


@pytest.mark.parametrize(
    ("session", "sent"),
    [
        (ESTABLISHED, [VIP4, VIP6]),
        (SpeakerBgpSession("tor", **ONE_OF_TWO, withheld=(4,)), [VIP6]),
        (SpeakerBgpSession("tor", **ONE_OF_TWO, withheld=(6,)), [VIP4]),
        (SpeakerBgpSession("tor", state="Established", wanted=2, sent=0), []),
    ],
    ids=["both", "IPv4 not negotiated", "IPv6 not negotiated", "filtered by FRR"],
)
def test_a_dual_stack_peer_has_what_its_session_carries(session, sent):
    summary = overview(routed(peer("192.0.2.1", dualStackAddressFamily=True), session=session))
    assert [vip.address for vip in summary.vips if vip.bgp_nodes] == sent


def test_with_a_peer_for_each_family_only_that_of_the_address_counts():
    receivers = RouteReceivers(routed(peer("192.0.2.1"), peer("2001:db8::1", "tor6")))
    assert receivers.judge_route("iris1", ("tor", "tor6"), VIP4) == (["tor"], [])
    faults = receivers.find_route_faults({"iris1": ("tor", "tor6")}, VIP6)
    assert faults["iris1"].text == "there is no session with tor6"
