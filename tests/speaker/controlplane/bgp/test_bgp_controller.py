"""Tests how a running control plane reads BGPPeers and their Secrets, and reports their faults.

The cluster has the nodes iris1 and iris2, the pool 10.20.30.0/24 and an L2Advertisement.  `running` runs the
control plane of iris1 with a fake data plane, whose `send` reports to it.  `announcing` also creates the
Service `web` with 10.20.30.2.  `cluster.faults` lets requests to the API fail.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest

from crier.kube import resources
from lab.api.faults import FaultRule
from speaker.controlplane.cluster import bgp_passwords as passwords
from speaker.ipc.messages import BfdPeer, BfdStatus, BfdStatuses, Members, MemberStatus
from tests.speaker.controlplane.lab import SPACE, Cluster, announcing, open_cluster, running
from tests.tools.waiting import until

HERE = "127.0.0.1"


@pytest.fixture
async def cluster(virtual_clock: None) -> AsyncIterator[Cluster]:
    async with open_cluster() as found:
        yield found


def peer_spec(**more: Any) -> dict[str, Any]:
    # No router listens at this port, so the session fails.
    return {"myASN": 64500, "peerASN": 65000, "peerAddress": HERE, "peerPort": 1, "connectTime": "1s", **more}


async def state(cluster: Cluster) -> dict[str, Any]:
    found = await cluster.get_object(resources.CONFIGURATION_STATES, "speaker-iris1", SPACE)
    return dict((found or {}).get("status", {}))


async def make_secret(cluster: Cluster, name: str) -> None:
    password = {"password": base64.b64encode(name.encode()).decode()}
    await cluster.make(resources.SECRETS, name, SPACE, type="kubernetes.io/basic-auth", data=password)


async def test_only_the_secrets_that_peers_refer_to_are_read(cluster: Cluster) -> None:
    for name in ("tor", "other"):
        await make_secret(cluster, name)
    async with running(cluster) as speaker:
        await cluster.make(resources.BGP_PEERS, "plain", SPACE, spec=peer_spec())
        await until(lambda: speaker.program.bgp.sessions)
        secrets = speaker.program.watches.passwords.secrets
        assert secrets() == {}
        signed = peer_spec(passwordSecret={"name": "tor"}, peerPort=2)
        await cluster.make(resources.BGP_PEERS, "signed", SPACE, spec=signed)
        await until(lambda: [view.peer for view in speaker.program.bgp.sessions] == ["plain", "signed"])
        assert [secret.name for secret in secrets().values()] == ["tor"]
        await cluster.api.delete(resources.BGP_PEERS, "signed", namespace=SPACE)
        await until(lambda: not secrets())


async def test_a_secret_that_cannot_be_read_delays_only_its_peer(cluster, monkeypatch):
    monkeypatch.setattr(passwords, "SECRET_TIMEOUT", 0.05)
    cluster.faults.set(FaultRule(verb="list", resource="secrets", status=503))
    await make_secret(cluster, "tor")
    await cluster.make(resources.BGP_PEERS, "plain", SPACE, spec=peer_spec())
    signed = peer_spec(passwordSecret={"name": "tor"}, peerPort=2)
    await cluster.make(resources.BGP_PEERS, "signed", SPACE, spec=signed)
    async with running(cluster) as speaker:
        await until(lambda: [view.peer for view in speaker.program.bgp.sessions] == ["plain"])
        text = "Secret 'tor': it cannot be read yet, and is tried again"
        await until(lambda: state(cluster), lambda status: text in status.get("errorSummary", ""))
        cluster.faults.set()
        await until(lambda: [view.peer for view in speaker.program.bgp.sessions] == ["plain", "signed"])
        await until(lambda: state(cluster), lambda status: status.get("result") == "Valid")


async def test_a_speaker_that_may_not_read_its_passwords_is_not_ready(cluster: Cluster) -> None:
    """Otherwise an update of the speakers before the controller would end the sessions of all nodes."""
    cluster.faults.set(FaultRule(verb="list", resource="secrets", status=403))
    await make_secret(cluster, "tor")
    signed = peer_spec(passwordSecret={"name": "tor"})
    await cluster.make(resources.BGP_PEERS, "signed", SPACE, spec=signed)
    async with running(cluster) as speaker:
        await until(lambda: speaker.program.watches.passwords.unread == ["tor"])
        status, body = await speaker.fetch("/readyz")
        assert status == 503
        assert "Secret tor" in body.decode()
        cluster.faults.set()
        await until(lambda: not speaker.program.watches.passwords.unread)
        assert (await speaker.fetch("/readyz"))[0] == 200
        cluster.faults.set(FaultRule(verb="list", resource="secrets", status=403))
        later = peer_spec(passwordSecret={"name": "new"}, peerPort=2)
        await cluster.make(resources.BGP_PEERS, "later", SPACE, spec=later)
        await until(lambda: speaker.program.watches.passwords.unread == ["new"])
        assert (await speaker.fetch("/readyz"))[0] == 200, "a new peer does not concern the others"


async def test_layer_2_does_not_wait_for_the_bgp_kinds(cluster: Cluster) -> None:
    cluster.faults.set(FaultRule(verb="list", resource="bgppeers.metallb.io", status=503))
    async with announcing(cluster) as speaker:
        assert not speaker.program.bgp.has_configuration


async def test_a_new_controlplane_ends_no_bfd_session_before_it_knows_the_peers(cluster: Cluster) -> None:
    """The data plane keeps the BFD sessions of the previous control plane."""
    await cluster.make_service("web", "10.20.30.2")
    await cluster.make(resources.BFD_PROFILES, "fast", SPACE, spec={"receiveInterval": 50})
    await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=peer_spec(bfdProfile="fast"))
    cluster.faults.set(FaultRule(verb="list", resource="bgppeers.metallb.io", status=503))
    async with running(cluster) as speaker:
        # The fields: address, device, multihop, state, diagnostic, since, ups, downs, sent, received.
        kept = BfdStatus(HERE, "", False, "Up", "No Diagnostic", 0.0, 1, 0, 9, 9)
        await speaker.dataplane.send(BfdStatuses((kept,)))
        await until(lambda: speaker.program.planner.plan.vips)
        assert speaker.dataplane.desired_states == []
        cluster.faults.clear()
        await until(lambda: speaker.dataplane.desired_states)
        assert speaker.dataplane.desired_state.bfd == (BfdPeer(HERE, receive=50),)
        assert speaker.dataplane.addresses == ("10.20.30.2",)


async def test_an_unreachable_peer_has_its_reason_in_status(cluster: Cluster) -> None:
    await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=peer_spec())
    async with running(cluster) as speaker:
        await until(lambda: any("refused" in view.last_error for view in speaker.program.bgp.sessions))
        document = json.loads((await speaker.fetch("/status"))[1])
        (session,) = document["bgp"]
        assert (session["peer"], session["address"], session["port"]) == ("router", HERE, 1)
        assert session["state"] in ("Active", "Connect")
        assert session["last_error"].startswith("cannot connect to 127.0.0.1 port 1: ")
        error = session["error"]
        assert (error["remedy"], error["is_here"]) == ("start it, or correct the address or port", True)


async def test_an_invalid_peer_is_in_state_events_and_metrics(cluster: Cluster) -> None:
    await cluster.make(resources.BGP_PEERS, "good", SPACE, spec=peer_spec())
    async with running(cluster) as speaker:
        await until(lambda: state(cluster), lambda found: found.get("result") == "Valid")
        bad = peer_spec(holdTime="1s", peerPort=2)
        await cluster.make(resources.BGP_PEERS, "bad", SPACE, spec=bad)
        found = await until(lambda: state(cluster), lambda found: found.get("result") == "Invalid")
        assert found["errorSummary"].startswith("configuration error: bad: spec.holdTime: invalid hold time")
        events = await until(
            lambda: cluster.list_objects(resources.EVENTS, SPACE),
            lambda found: any(each["reason"] == "configurationError" for each in found),
        )
        (event,) = (each for each in events if each["reason"] == "configurationError")
        assert event["type"] == "Warning"
        assert event["involvedObject"]["kind"] == "BGPPeer"
        assert event["involvedObject"]["name"] == "bad"
        assert [view.peer for view in speaker.program.bgp.sessions] == ["good"]
        (mistake,) = json.loads((await speaker.fetch("/status"))[1])["mistakes"]
        assert (mistake["kind"], mistake["name"]) == ("BGPPeer", "bad")
        metrics = (await speaker.fetch("/metrics"))[1].decode()
        assert "metallb_k8s_client_config_stale_bool 1" in metrics
        await cluster.api.delete(resources.BGP_PEERS, "bad", namespace=SPACE)
        await until(lambda: state(cluster), lambda found: found.get("result") == "Valid")


async def test_a_label_that_makes_advertisements_contradict_is_reported(cluster: Cluster) -> None:
    await cluster.make_service("web", "10.20.30.2")
    await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=peer_spec())
    await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})
    gold = {"localPref": 500, "serviceSelectors": [{"matchLabels": {"tier": "gold"}}]}
    await cluster.make(resources.BGP_ADVERTISEMENTS, "gold", SPACE, spec=gold)
    async with running(cluster) as speaker:
        await until(lambda: speaker.program.bgp.announced)
        for tier, result in (("gold", "Invalid"), ("iron", "Valid")):
            labels = {"metadata": {"labels": {"tier": tier}}}
            await cluster.api.patch(resources.SERVICES, "web", labels, namespace="default")
            await cluster.rest()
            found = await state(cluster)
            assert found["result"] == result
            assert ("all has 0 for Service default/web" in found.get("errorSummary", "")) is (tier == "gold")
            assert list(speaker.program.bgp.announced) == ["default/web"]


async def test_routes_follow_whether_this_node_can_serve(cluster: Cluster) -> None:
    async def report(**results: bool) -> bool:
        members = (
            MemberStatus("iris1", "", 0, "alive", reachable=True, **results),
            MemberStatus("iris2", "", 0, "alive", reachable=True),
        )
        await speaker.dataplane.send(Members(members, joined=True))
        await cluster.rest()
        return bool(speaker.program.bgp.announced)

    await cluster.make(resources.BGP_PEERS, "tor", SPACE, spec=peer_spec())
    await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})
    async with announcing(cluster) as speaker:
        await until(lambda: speaker.program.bgp.announced)
        assert await report(lacks_kube_proxy=True), "not known yet"
        assert not await report(lacks_kube_proxy=True, kube_proxy_failed=True)
        assert not await report(lacks_kube_proxy=True), "not known again"
        assert await report()
