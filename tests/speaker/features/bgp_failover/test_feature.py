"""Tests failover by gossip in a running control plane, from the annotation to the BGP backend.

Speakers lower the MED of their routes when a node dies, so that its stale routes lose.  Each publishes its
`MedBid` by gossip: a hash of its BGPPeers, the MED, and whether its routes have it.  `MedBid()` and a MED of
0 mean no MED, and a new cluster starts at `FIRST_MED`.  `running` runs the control plane of iris1 with a fake
data plane, through which the test plays the speaker of iris2.
"""

from __future__ import annotations

import json
from unittest.mock import AsyncMock

import pytest
import trio
from msgspec.structs import replace

from crier.kube import resources
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION
from speaker.controlplane.bgp.peer_session import PeerSession
from speaker.features.bgp_failover.bidder import HIGHEST_MED
from speaker.features.bgp_failover.feature import BgpFailover
from speaker.features.bgp_failover.participants import MIN_STALE_TIME, hash_names
from speaker.ipc.messages import MedBid, Members, MemberStatus, PublishBid
from tests.speaker.controlplane.lab import SPACE, open_cluster, running
from tests.tools.waiting import until

VIP = "10.20.30.1"
FIRST_MED = 9000


@pytest.fixture
async def cluster(virtual_clock, monkeypatch):
    """A cluster with two BGPPeers, of which `tor` has the annotation.  No session connects."""
    monkeypatch.setattr(PeerSession, "run", AsyncMock())
    monkeypatch.setattr("speaker.features.bgp_failover.feature.find_first_med", lambda _: FIRST_MED)
    async with open_cluster() as opened:
        for number, name in enumerate(("plain", "tor"), 1):
            spec = {"myASN": 65001, "peerASN": 65000, "peerAddress": f"192.0.2.10{number}"}
            await opened.make(resources.BGP_PEERS, name, SPACE, spec=spec)
        await annotate(opened, "true")
        await opened.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})
        await opened.make_service("web", VIP)
        yield opened


async def annotate(cluster, value, **spec):
    patch = {"metadata": {"annotations": {GOSSIP_FAILOVER_ANNOTATION: value}}, "spec": spec}
    await cluster.api.patch(resources.BGP_PEERS, "tor", patch, namespace=SPACE)


def list_bids(speaker):
    return [each.bid for each in speaker.dataplane.received if isinstance(each, PublishBid)]


async def report_other_speaker(speaker, bid, *, reachable=True, **more):
    me = MemberStatus("iris1", "192.0.2.1", 7946, "alive", reachable=True)
    other = MemberStatus("iris2", "192.0.2.2", 7946, "alive", reachable, bid=bid, **more)
    await speaker.dataplane.send(Members((me, other), joined=True))


async def read_meds(speaker):
    sessions = json.loads((await speaker.fetch("/status"))[1])["bgp"]
    return {each["peer"]: (each["med"], each["failover_problem"]) for each in sessions}


async def join(cluster, speaker):
    """Let the speaker join a cluster whose MED is 5000.  Return the other speaker's bid."""
    await speaker.dataplane.send(Members((), joined=False))
    (first,) = await until(lambda: list_bids(speaker))
    assert first == MedBid(first.peers, HIGHEST_MED, is_sent=False)
    await cluster.rest()  # waits until the speaker has seen all changes
    assert not speaker.program.bgp.routes.by_peer, "no route before the MED is known"
    assert await read_meds(speaker) == {}
    theirs = MedBid(first.peers, 5000, is_sent=True, sent_to=first.peers)
    await report_other_speaker(speaker, theirs)
    await until(lambda: read_meds(speaker), lambda found: found == {"plain": (0, ""), "tor": (5000, "")})
    return theirs


async def test_the_med_falls_when_a_node_fails(cluster):
    async with running(cluster) as speaker:
        theirs = await join(cluster, speaker)
        # a stop of the speaker is no failure
        await report_other_speaker(speaker, theirs, reachable=False, stopping=True)
        await cluster.rest()
        assert list_bids(speaker)[-1] == theirs
        await report_other_speaker(speaker, theirs, reachable=False)
        await until(lambda: list_bids(speaker)[-1] == replace(theirs, med=4999))
        assert (await read_meds(speaker))["tor"] == (4999, "")
        await annotate(cluster, None)
        await report_other_speaker(speaker, MedBid())
        await until(lambda: list_bids(speaker)[-1] == MedBid())
        assert (await read_meds(speaker))["tor"] == (0, "")


async def test_an_away_node_is_outbid_once_it_hangs(cluster):
    async with running(cluster) as speaker:
        theirs = await join(cluster, speaker)
        await report_other_speaker(speaker, theirs, reachable=False, away=True)
        await trio.sleep(4)
        assert speaker.find_feature(BgpFailover)._meds == {"tor": 5000}
        await report_other_speaker(speaker, theirs, reachable=False, away=True, hung=True)
        await until(lambda: speaker.find_feature(BgpFailover)._meds["tor"] < 5000)


async def test_the_route_planner_knows_of_an_outbid_node_until_its_routes_have_expired(cluster):
    await annotate(cluster, "true", holdTime="9s")
    async with running(cluster) as speaker:
        theirs = await join(cluster, speaker)
        other_nodes = speaker.program.bgp._other_nodes
        assert not other_nodes.read().is_any_outbid
        await report_other_speaker(speaker, theirs, reachable=False)
        await until(lambda: other_nodes.read().is_any_outbid)
        await trio.sleep(MIN_STALE_TIME)
        await until(lambda: not other_nodes.read().is_any_outbid)


async def test_a_speaker_whose_gossip_port_is_blocked_sends_its_routes_with_the_worst_med(cluster):
    async with running(cluster) as speaker:
        await speaker.dataplane.send(Members((), joined=False, problem="the port is blocked"))
        await until(lambda: speaker.program.bgp.routes.by_peer)
        assert await read_meds(speaker) == {"plain": (0, ""), "tor": (HIGHEST_MED, "")}


async def test_the_status_says_that_the_node_is_held_down(cluster):
    async with running(cluster) as speaker:
        theirs = await join(cluster, speaker)
        assert not any(each["held_down"] for each in json.loads((await speaker.fetch("/status"))[1])["bgp"])
        await report_other_speaker(speaker, replace(theirs, flapping=(hash_names(["iris1"]),)))
        await cluster.rest()
        sessions = json.loads((await speaker.fetch("/status"))[1])["bgp"]
        assert [(each["med"], each["held_down"]) for each in sessions] == [(0, False), (5001, True)]


async def test_a_speaker_without_med_is_ignored_if_the_peer_does_not_select_its_node(cluster):
    await annotate(cluster, "true", nodeSelectors=[{"matchLabels": {"kubernetes.io/hostname": "iris1"}}])
    async with running(cluster) as speaker:
        await report_other_speaker(speaker, MedBid())
        await until(lambda: read_meds(speaker), lambda found: found.get("tor") == (FIRST_MED, ""))


async def test_a_dead_speaker_without_med_delays_the_start_until_its_routes_have_expired(cluster):
    await annotate(cluster, "true", holdTime="9s")
    async with running(cluster) as speaker:
        await cluster.rest()
        await report_other_speaker(speaker, MedBid(), reachable=False)
        waiting = (0, "the routes of iris2 may have no MED")
        await until(lambda: read_meds(speaker), lambda found: found.get("tor") == waiting)
        await trio.sleep(MIN_STALE_TIME)
        assert (await read_meds(speaker))["tor"] == (HIGHEST_MED, "")


@pytest.mark.parametrize(
    ("value", "flags", "membership", "why"),
    [
        ("true", ("--bgp-type=frr-k8s",), True, "FRR-K8s"),
        ("true", (), False, "gossip is disabled"),
    ],
)
async def test_an_event_says_if_the_annotation_has_no_effect(cluster, value, flags, membership, why):
    await annotate(cluster, value)
    async with running(cluster, *flags, membership=membership) as speaker:
        await report_other_speaker(speaker, MedBid())
        (event,) = await until(lambda: cluster.list_objects(resources.EVENTS, SPACE))
        assert (event["involvedObject"]["name"], event["reason"]) == ("tor", "notSupported")
        assert why in event["message"]
        await until(lambda: speaker.program.bgp.routes.by_peer)
        assert list_bids(speaker) == []
