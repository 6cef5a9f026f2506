"""Tests changes of BGPPeers and BFDProfiles while all nodes announce a Service.

`stage` has speakers on node-1 to node-3, and a real FRR router.  `hops` waits until a router's kernel has
exactly these next hops: `stage.addresses` (all nodes) or `stage.at(...)`.  `make` creates a resource from its
spec, and `towards` is the spec of a BGPPeer.  `session` reads a speaker's `/status`.  If an edit needs new
sessions, the speakers reconnect one at a time; `held` says why one still waits.
"""

from __future__ import annotations

from typing import Any

import pytest

from tests.e2e.routed.stage import NODES_AS, Stage
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB = "198.51.100.1"
IN_PLACE: list[tuple[str, str, dict[str, Any]]] = [
    ("BGPPeer", "frr", {"nodeSelectors": [{"matchLabels": {"rack": "a"}}, {"matchLabels": {"rack": "b"}}]}),
    ("BGPPeer", "frr", {"connectTime": "2s"}),
    ("BGPPeer", "frr", {"holdTime": "300s"}),  # the router's 180 s still apply
    ("BGPPeer", "frr", {"peerASN": None, "dynamicASN": "external"}),
    ("BFDProfile", "fast", {"receiveInterval": 700, "transmitInterval": 700, "detectMultiplier": 4}),
    ("BFDProfile", "fast", {"receiveInterval": 350, "transmitInterval": 350, "detectMultiplier": 3}),
]


def connections(stage: Stage) -> dict[str, int]:
    """Return how often the router has established a session with each node."""
    found = {each: stage.frr.neighbour(each) for each in stage.addresses}
    return {each: int(neighbour["connectionsEstablished"]) for each, neighbour in found.items()}


def announce_web_service(stage: Stage) -> None:
    stage.make("BFDProfile", "fast", receiveInterval=350, transmitInterval=350)
    stage.make("BGPPeer", "frr", **stage.towards(stage.frr, bfdProfile="fast", holdTime="240s"))
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB)
    stage.hops(stage.frr, WEB, stage.addresses)
    for node in stage.lan.nodes:
        stage.label(node, rack="a")
        wait_until(lambda node=node: stage.session(node, "frr").get("bfd"), lambda found: found == "Up")  # type: ignore[misc]


def interval(stage: Stage) -> set[int]:
    """Return the nodes' BFD intervals, as the router sees them."""
    return {int(each["remote-transmit-interval"]) for each in stage.frr.ask("show bfd peers")}


def test_edits_that_change_nothing_for_the_router_keep_all_sessions(stage: Stage) -> None:
    announce_web_service(stage)
    before, log = connections(stage), stage.frr.watch_fib("edits")  # records changes of kernel routes
    for kind, name, spec in IN_PLACE:
        stage.change(kind, name, **spec)
        if "receiveInterval" in spec:
            wait_until(lambda: interval(stage), lambda found, spec=spec: found == {spec["receiveInterval"]})  # type: ignore[misc]
    stage.make("BGPAdvertisement", "more", aggregationLength=24)  # the speakers have seen all edits before it
    stage.hops(stage.frr, "198.51.100.0/24", stage.addresses)
    assert connections(stage) == before
    assert log.events(WEB) == []
    log.stop()


def test_other_edits_renew_one_session_after_the_other(stage: Stage) -> None:
    announce_web_service(stage)
    before, paths = connections(stage), set[int]()

    def renewed() -> bool:
        paths.add(len(stage.frr.fib().get(WEB, ())))
        return all(count > before[each] for each, count in connections(stage).items())

    stage.change("BGPPeer", "frr", holdTime="30s")
    wait_until(renewed)
    stage.hops(stage.frr, WEB, stage.addresses)
    assert paths <= {2, 3}  # at most one of the three next hops was missing at a time


def test_a_wrong_edit_ends_one_session_and_a_dead_speaker_delays_no_edit(stage: Stage) -> None:
    announce_web_service(stage)
    stage.change("BGPPeer", "frr", myASN=64777)  # the router expects `NODES_AS`
    why = "the session of node-1 did not come up with the new ones"  # the new settings
    wait_until(lambda: stage.session("node-3", "frr").get("held"), lambda found: found == why)
    assert stage.frr.fib()[WEB] == stage.at("node-2", "node-3")
    stage.change("BGPPeer", "frr", myASN=NODES_AS)
    stage.hops(stage.frr, WEB, stage.addresses)
    speaker = stage.processes.all["speaker-node-1"]
    speaker.expected = True  # the lab does not report its death as a crash
    speaker.popen.kill()
    stage.hops(stage.frr, WEB, stage.at("node-2", "node-3"))
    try:
        stage.change("BGPPeer", "frr", holdTime="30s")
        for node in ("node-2", "node-3"):
            address = str(stage.lan.nodes[node].ipv4)
            wait_until(
                lambda address=address: stage.frr.neighbour(address).get("bgpTimerHoldTimeMsecs"),  # type: ignore[misc]
                lambda found: found == 30_000,
            )
    finally:
        stage.start_speaker("node-1")
    stage.hops(stage.frr, WEB, stage.addresses)
