"""Tests the BFD sessions for BGPPeers, and the handling of their states.

`wanted` returns the sessions that the data plane must run.  `changes` compares its report with the last one:
a peer has `failed` if the counter `downs` has grown.  `neighbor` is the address of an unnumbered peer.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Any

import pytest

from bgp_lite.host.addresses import AddressSeen
from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.bgppeer import BgpPeer
from speaker.controlplane.bgp.bfd import BfdChange, PeerBfd
from speaker.ipc.messages import REMOTE_ADMIN_DOWN, BfdPeer, BfdStatus, BfdStatuses

FAST = BfdProfile(
    name="fast", receive_interval=50, transmit_interval=60, detect_multiplier=4, passive_mode=True
)


def peer(name: str = "tor", **more: Any) -> BgpPeer:
    found: dict[str, Any] = {
        "my_asn": 64500,
        "peer_asn": 65000,
        "address": ip_address("192.0.2.1"),
        "bfd": FAST,
        **more,
    }
    return BgpPeer(name=name, **found)


def peer_bfd(neighbor: str = "") -> PeerBfd:
    return PeerBfd(lambda _: neighbor)


def statuses(state_: str = "Up", downs: int = 0, why: str = "No Diagnostic", **more: Any) -> BfdStatuses:
    where = {"address": "192.0.2.1", "device": "", "multihop": False, **more}
    return BfdStatuses(
        (BfdStatus(state=state_, diagnostic=why, ups=1, downs=downs, sent=7, received=8, **where),)
    )


def failures(changes: list[BfdChange]) -> list[str]:
    return [change.peer for change in changes if change.failed]


def test_a_profile_sets_the_session() -> None:
    far = peer(multihop=True, vrf="red", source=ip_address("192.0.2.9"))
    assert peer_bfd().wanted([far, peer("none", bfd=None)]) == (
        # Address, source, device, multihop, receive, transmit, multiplier, passive, default minimum TTL.
        BfdPeer("192.0.2.1", "192.0.2.9", "red", True, 50, 60, 4, True, 254),
    )


def test_two_peers_at_one_address_share_a_session() -> None:
    slow = BfdProfile(name="slow")
    (session,) = peer_bfd().wanted([peer("b", bfd=slow), peer("a")])
    assert session.receive == 50  # the first peer by name decides
    both = peer_bfd()
    both.changes([peer("a"), peer("b")], statuses())
    assert failures(both.changes([peer("a"), peer("b")], statuses("Down", downs=1))) == ["a", "b"]


@pytest.mark.parametrize(
    ("interface", "neighbor"),
    [
        pytest.param("eth1", "fe80::7", id="the configured interface"),
        pytest.param("enp0s1", "fe80::7%eth1", id="the kernel's name for an alternative name"),
    ],
)
def test_an_unnumbered_peer_gets_bfd_when_its_address_is_known(interface, neighbor):
    unnumbered = peer(address=None, interface=interface)
    assert peer_bfd().wanted([unnumbered]) == ()
    (session,) = peer_bfd(neighbor).wanted([unnumbered])
    assert (session.address, session.device, session.multihop) == ("fe80::7", "eth1", False)


def test_an_internal_peer_on_another_network_gets_multihop_bfd() -> None:
    def own(*addresses):
        return [AddressSeen(2, ip_address(each).packed, flags=0, prefix=24) for each in addresses]

    near, far = (
        peer("near", peer_asn=64500),
        peer("x", peer_asn="internal", address=ip_address("198.51.100.1")),
    )
    tracker = peer_bfd()
    tracker.own_addresses = own("192.0.2.9")
    assert [session.multihop for session in tracker.wanted([near, far])] == [False, True]
    tracker.own_addresses = own()  # a link that goes down does not change the result
    assert [session.multihop for session in tracker.wanted([near, far])] == [False, True]
    assert not tracker.wanted([peer()])[0].multihop, "an external peer says whether it is multihop"
    assert tracker.wanted([near])[0].multihop, "a peer that comes back is checked again"
    tracker.own_addresses = own("192.0.2.9")
    assert not tracker.wanted([near])[0].multihop, "its link was only down"
    tracker.changes([far], statuses(address="198.51.100.1", multihop=True))
    tracker.own_addresses = own("198.51.100.9")
    assert tracker.wanted([far])[0].multihop, "a session that has come up stays"


def test_a_failure_is_reported_once() -> None:
    tracker = peer_bfd()
    assert failures(tracker.changes([peer()], statuses("Down", downs=5))) == []  # no earlier state
    assert failures(tracker.changes([peer()], statuses("Up", downs=5))) == []
    # The session was down and up again between two snapshots.
    assert failures(tracker.changes([peer()], statuses("Up", downs=6))) == ["tor"]
    assert failures(tracker.changes([peer()], statuses("Up", downs=6))) == []
    assert failures(tracker.changes([peer()], statuses("Up", downs=0))) == []  # a new session
    assert failures(tracker.changes([peer()], statuses("Down", downs=1))) == ["tor"]


def test_a_router_that_ends_bfd_on_purpose_has_not_failed() -> None:
    tracker = peer_bfd()
    tracker.changes([peer()], statuses())
    assert failures(tracker.changes([peer()], statuses("Down", 1, REMOTE_ADMIN_DOWN))) == []


def test_changes_belong_to_their_peers() -> None:
    tracker = peer_bfd()
    others = [peer("elsewhere", address=ip_address("192.0.2.2")), peer("without", bfd=None)]
    (change,) = tracker.changes([peer(), *others], statuses())
    assert (change.peer, change.state, change.counters["control_packet_input"]) == ("tor", "Up", 8)
