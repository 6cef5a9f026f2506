"""Tests whose routes count for failover by gossip, and for how long."""

from __future__ import annotations

import math
from typing import Any

import msgspec
import pytest

from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from crier.kube.model.bgppeer import RESTART_TIME, BgpPeerObject
from crier.kube.model.node import Node
from speaker.features.bgp_failover.participants import MIN_STALE_TIME, Participants, Speaker, State
from speaker.ipc.messages import MedBid, MemberStatus
from tests.speaker.controlplane.builders import node, with_labels

MEMBER = MemberStatus("a", "192.0.2.1", 7946, "alive", reachable=False)
RACK = {"nodeSelectors": with_labels(rack="1")}


def after_edits(*specs: dict[str, Any]) -> Participants:
    participants = Participants()
    metadata = {"name": "tor", "namespace": "lb", "annotations": {GOSSIP_FAILOVER_ANNOTATION: "true"}}
    for each in specs:
        spec = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.254", **each}
        participants.set_peers(
            [BgpPeerObject.decode(msgspec.json.encode({"metadata": metadata, "spec": spec}))]
        )
    return participants


def read_speaker(participants: Participants, its_node: Node | None, **status: Any) -> Speaker:
    member = msgspec.structs.replace(MEMBER, **status)
    return participants.list_speakers([member], set(), {"a": its_node} if its_node else {})["a"]


@pytest.mark.parametrize(
    ("earlier", "seconds"),
    [
        ({}, MIN_STALE_TIME),
        ({"holdTime": "600s", "enableGracefulRestart": True}, 600 + RESTART_TIME),
        ({"holdTime": "0s"}, math.inf),
    ],
)
def test_a_shorter_hold_time_does_not_apply_to_earlier_sessions(
    earlier: dict[str, Any], seconds: float
) -> None:
    assert after_edits(earlier, {"holdTime": "9s"}).stale_route_time == seconds


def test_a_node_keeps_counting_once_it_was_selected() -> None:
    participants, versions = after_edits(RACK), (node("a"), node("a", rack="1"), node("a"), None)
    assert [read_speaker(participants, each).has_bgp_peers for each in versions] == [False, True, True, True]


def test_an_invalid_peer_may_select_any_node() -> None:
    assert read_speaker(after_edits({**RACK, "holdTime": "1s"}), node("a")).has_bgp_peers


def test_a_member_without_a_node_counts_only_if_it_bids() -> None:
    assert not read_speaker(after_edits({}), None).has_bgp_peers
    assert not read_speaker(after_edits({}), None, address="").has_bgp_peers
    assert read_speaker(after_edits({}), None, bid=MedBid(med=5)).has_bgp_peers


@pytest.mark.parametrize(
    ("status", "state"), [({"away": True}, State.AWAY), ({"state": "left"}, State.STOPPED)]
)
def test_not_every_unreachable_speaker_has_failed(status: dict[str, Any], state: State) -> None:
    assert read_speaker(after_edits({}), node("a"), **status).state is state
