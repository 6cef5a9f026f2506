"""Tests how a running control plane reads BGPPeers and their Secrets, and reports their faults.

The cluster has the nodes iris1 and iris2, the pool 10.20.30.0/24 and an L2Advertisement.  `running` runs the
control plane of iris1 with a fake data plane, whose `send` reports to it.  `announcing` also creates the
Service `web` with 10.20.30.2.  `cluster.rest` waits until no object changes.  `SPACE` is Crier's namespace.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator
from ipaddress import ip_address
from itertools import groupby
from typing import Any

import pytest
import trio

from bgp_lite.host.addresses import AddressSeen
from crier.kube import resources
from crier.kube.model.annotations import DRAIN_ANNOTATION
from crier.kube.model.bgppeer import DEFAULT_HOLD_TIME
from crier.kube.model.node import Node
from lab.api.faults import FaultRule
from speaker.controlplane.bgp.backend import SessionView
from speaker.controlplane.bgp.native import NativeBackend
from speaker.controlplane.bgp.turns import SESSION_TIMEOUT, START_DELAY
from speaker.controlplane.cluster import bgp_passwords as passwords
from speaker.ipc.messages import BfdPeer, BfdStatus, BfdStatuses, Members, MemberStatus, NodeAddresses
from tests.speaker.controlplane.lab import SPACE, Cluster, announcing, open_cluster, running
from tests.tools.waiting import until

HERE, NEIGHBOR = "127.0.0.1", "fe80::7"


@pytest.fixture
async def cluster(virtual_clock: None) -> AsyncIterator[Cluster]:
    async with open_cluster() as found:
        yield found


class FakeBackend(NativeBackend):
    """Opens no connection.  After `connect`, each session with the default hold time is established, and
    unnumbered peers have the address `NEIGHBOR`."""

    peers, is_connected, meds, bfd_change = (), False, None, None

    def set_meds(self, meds):
        self.meds = meds

    def handle_bfd(self, change):
        self.bfd_change = change

    def unnumbered_peer_address(self, name):
        return NEIGHBOR if self.is_connected else ""

    def apply(self, peers, routes, node):
        self.peers = peers

    def connect(self):
        self.is_connected = True
        self._changed()

    def sessions(self):
        up = [each for each in self.peers if self.is_connected and each.hold_time == DEFAULT_HOLD_TIME]
        return [SessionView(peer=each.name, state="Established") for each in up]


@pytest.fixture
async def routed(cluster, monkeypatch):
    """Add the BGPPeer `tor` and a BGPAdvertisement, and give the speakers a `FakeBackend`."""
    monkeypatch.setattr("speaker.controlplane.bgp.controller.NativeBackend", FakeBackend)
    await cluster.make(resources.BGP_PEERS, "tor", SPACE, spec=peer_spec())
    await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})  # all Services, localPref 0


def peer_spec(**more: Any) -> dict[str, Any]:
    # No router listens on port 1.  Further peers need another port or VRF, or they are refused as duplicates.
    return {"myASN": 64500, "peerASN": 65000, "peerAddress": HERE, "peerPort": 1, "connectTime": "1s", **more}


async def state(cluster: Cluster) -> dict[str, Any]:
    found = await cluster.get_object(resources.CONFIGURATION_STATES, "speaker-iris1", SPACE)
    return dict((found or {}).get("status", {}))


async def list_events(cluster: Cluster) -> list[tuple[str, str, int]]:
    events = await cluster.list_objects(resources.EVENTS, SPACE)
    return [(each["involvedObject"]["name"], each["reason"], each["count"]) for each in events]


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
    monkeypatch.setattr(passwords, "SECRET_TIMEOUT", 0.05)  # how long all peers wait for a Secret
    cluster.faults.set(FaultRule(verb="list", resource="secrets", status=503))  # until `set()`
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
    """The controller grants the access.  A rollout of speakers without it would end all nodes' sessions."""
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
        later = peer_spec(passwordSecret={"name": "new"}, peerPort=2)  # once ready, a speaker stays ready
        await cluster.make(resources.BGP_PEERS, "later", SPACE, spec=later)
        await until(lambda: speaker.program.watches.passwords.unread == ["new"])
        assert (await speaker.fetch("/readyz"))[0] == 200, "a new peer does not concern the others"


async def test_layer_2_does_not_wait_for_the_bgp_kinds(cluster: Cluster) -> None:
    cluster.faults.set(FaultRule(verb="list", resource="bgppeers.metallb.io", status=503))
    async with announcing(cluster) as speaker:  # waits until the data plane has got the VIP
        assert not speaker.program.bgp.has_configuration
        assert speaker.program.bgp.awaited_objects == ["the BGPPeers"]


async def test_a_secret_that_arrives_a_little_later_is_no_fault(cluster, routed):
    cluster.faults.set(FaultRule(verb="list", resource="secrets", latency=passwords.SECRET_TIMEOUT / 2))
    await make_secret(cluster, "tor")
    signed = peer_spec(passwordSecret={"name": "tor"}, peerPort=2)
    await cluster.make(resources.BGP_PEERS, "signed", SPACE, spec=signed)
    async with running(cluster) as speaker:
        await until(lambda: len(speaker.program.bgp.backend.peers) == 2)
        await cluster.rest()
        assert await list_events(cluster) == []


async def test_bfd_with_an_unnumbered_peer_begins_with_its_session_and_reaches_the_backend(cluster, routed):
    await cluster.make(resources.BFD_PROFILES, "fast", SPACE, spec={})
    unnumbered = {"myASN": 64500, "peerASN": 65000, "interface": "eth1", "bfdProfile": "fast"}
    await cluster.make(resources.BGP_PEERS, "link", SPACE, spec=unnumbered)
    async with announcing(cluster) as speaker:
        backend = speaker.program.bgp.backend
        await cluster.rest()
        backend.connect()
        await cluster.rest()
        assert speaker.dataplane.desired_state.bfd == (BfdPeer(NEIGHBOR, device="eth1"),)
        # The fields: address, device, multihop, state, diagnostic, since, ups, downs, sent, received.
        up = BfdStatus(NEIGHBOR, "eth1", False, "Up", "No Diagnostic", 1, 0, 9, 9)
        await speaker.dataplane.send(BfdStatuses((up,)))
        await cluster.rest()
        assert (backend.bfd_change.peer, backend.bfd_change.state) == ("link", "Up")
        speaker.program.bgp.set_meds({"link": 7})  # a peer's MED also reaches the backend
        assert backend.meds == {"link": 7}


async def test_with_frr_a_bfd_profile_with_echo_mode_gets_no_warning(cluster, routed, monkeypatch):
    backend = FakeBackend(rng=None)
    monkeypatch.setattr("speaker.controlplane.bgp.frr.open_frr", lambda *_: backend)
    await cluster.make(resources.BFD_PROFILES, "echo", SPACE, spec={"echoMode": True})
    await cluster.api.patch(resources.BGP_PEERS, "tor", {"spec": {"bfdProfile": "echo"}}, namespace=SPACE)
    async with running(cluster, "--bgp-type=frr"):
        await until(lambda: backend.peers)
        await cluster.rest()
        assert await list_events(cluster) == []


async def test_a_new_controlplane_ends_no_bfd_session_before_it_knows_the_peers(cluster: Cluster) -> None:
    """The data plane keeps the BFD sessions of the previous control plane."""
    await cluster.make_service("web", "10.20.30.2")
    await cluster.make(resources.BFD_PROFILES, "fast", SPACE, spec={"receiveInterval": 50})
    await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=peer_spec(bfdProfile="fast"))
    cluster.faults.set(FaultRule(verb="list", resource="bgppeers.metallb.io", status=503))
    async with running(cluster) as speaker:
        kept = BfdStatus(HERE, "", False, "Up", "No Diagnostic", 1, 0, 9, 9)  # a session with `router`
        await speaker.dataplane.send(BfdStatuses((kept,)))
        await until(lambda: speaker.program.planner.plan.vips)
        assert speaker.dataplane.desired_states == []
        cluster.faults.clear()
        await until(lambda: speaker.dataplane.desired_states)
        assert speaker.dataplane.desired_state.bfd == (BfdPeer(HERE, receive=50),)
        assert speaker.dataplane.addresses == ("10.20.30.2",)


async def test_bfd_with_an_internal_peer_follows_the_addresses_of_the_node(cluster, monkeypatch) -> None:
    own = []
    monkeypatch.setattr("bgp_lite.host.addresses.addresses", lambda: list(own))
    await cluster.make(resources.BFD_PROFILES, "fast", SPACE, spec={})
    spec = peer_spec(bfdProfile="fast", myASN=64500, peerASN=64500)
    await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=spec)
    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        assert speaker.dataplane.desired_state.bfd == (BfdPeer(HERE, multihop=True),)
        own.append(AddressSeen(1, ip_address(HERE).packed, flags=0, prefix=8))
        await speaker.dataplane.send(NodeAddresses(()))
        await until(lambda: speaker.dataplane.desired_state.bfd == (BfdPeer(HERE),))


async def test_an_unreachable_peer_has_its_reason_in_status(cluster: Cluster) -> None:
    await cluster.make(resources.BGP_PEERS, "router", SPACE, spec=peer_spec())
    async with running(cluster) as speaker:
        await until(lambda: any("refused" in view.last_error for view in speaker.program.bgp.sessions))
        document = json.loads((await speaker.fetch("/status"))[1])
        (session,) = document["bgp"]
        assert (session["peer"], session["address"], session["port"]) == ("router", HERE, 1)
        assert session["state"] in ("Active", "Connect")
        assert session["last_error"].startswith("cannot connect to 127.0.0.1 port 1: ")
        error = session["error"]  # `is_here`: a setting of this node may be wrong
        assert (error["remedy"], error["is_here"]) == ("start it, or correct the address or port", True)


async def test_state_and_status_page_follow_the_annotation_of_a_pool(cluster: Cluster) -> None:
    await cluster.make(resources.IP_ADDRESS_POOLS, "two", SPACE, spec={"addresses": ["198.51.100.0/28"]})
    async with running(cluster) as speaker:
        for value, result, faulty in (("no", "Invalid", ["two"]), ("false", "Valid", [])):
            patch = {"metadata": {"annotations": {"crier.dev/share-across-namespaces": value}}}
            await cluster.api.patch(resources.IP_ADDRESS_POOLS, "two", patch, namespace=SPACE)
            await until(lambda: state(cluster), lambda found, result=result: found.get("result") == result)
            mistakes = json.loads((await speaker.fetch("/status"))[1])["mistakes"]
            assert [each["name"] for each in mistakes if each["kind"] == "IPAddressPool"] == faulty


async def test_an_invalid_peer_is_in_state_events_and_metrics(cluster: Cluster) -> None:
    await cluster.make(resources.BGP_PEERS, "good", SPACE, spec=peer_spec())
    async with running(cluster) as speaker:
        await until(lambda: state(cluster), lambda found: found.get("result") == "Valid")
        bad = peer_spec(holdTime="1s", peerPort=2)  # BGP allows only 0, or at least 3 s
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


async def test_a_label_that_makes_advertisements_contradict_is_reported(cluster, routed, caplog):
    await cluster.make_service("web", "10.20.30.2")
    gold = {"localPref": 500, "serviceSelectors": [{"matchLabels": {"tier": "gold"}}]}
    await cluster.make(resources.BGP_ADVERTISEMENTS, "gold", SPACE, spec=gold)
    async with running(cluster) as speaker:
        await until(lambda: speaker.program.bgp.announced)
        # With the label, both advertisements select `web`: `all` with localPref 0, and `gold` with 500.
        for tier, result in (("gold", "Invalid"), ("iron", "Valid")):
            labels = {"metadata": {"labels": {"tier": tier}}}
            await cluster.api.patch(resources.SERVICES, "web", labels, namespace="default")
            await cluster.rest()
            found = await state(cluster)
            assert found["result"] == result
            assert ("all has 0 for Service default/web" in found.get("errorSummary", "")) is (tier == "gold")
            assert list(speaker.program.bgp.announced) == ["default/web"]
            assert await list_events(cluster) == [("gold", "configurationError", 1)]
            await cluster.make_service(f"plain-{tier}")  # the routes are planned again, without a new report
            await cluster.rest()
            assert caplog.messages.count("bgp_object_not_used") == 1


async def test_routes_follow_whether_this_node_can_serve(cluster, routed):
    async def report(**results: bool) -> bool:
        members = (
            MemberStatus("iris1", "", 0, "alive", reachable=True, **results),
            MemberStatus("iris2", "", 0, "alive", reachable=True),
        )
        await speaker.dataplane.send(Members(members, joined=True))
        await cluster.rest()
        return bool(speaker.program.bgp.announced)

    async with announcing(cluster) as speaker:
        await until(lambda: speaker.program.bgp.announced)
        # iris1 withdraws its routes at `kube_proxy_failed`.  `lacks_kube_proxy` alone may be a restart of
        # kube-proxy, so the last decision stays.
        assert await report(lacks_kube_proxy=True), "not known yet"
        assert not await report(lacks_kube_proxy=True, kube_proxy_failed=True)
        assert not await report(lacks_kube_proxy=True), "not known again"
        assert await report()


async def test_a_service_gets_its_event_when_a_session_carries_its_route(cluster, routed):
    async def list_assigned():
        await cluster.rest()
        return [name for name, _, message, _ in await cluster.events() if '"bgp"' in message]  # Services

    async with announcing(cluster) as speaker:
        bgp = speaker.program.bgp
        assert await list_assigned() == []
        assert bgp.peers_by_announced_service() == {"default/web": ("tor",)}
        assert (bgp.has_peers(Node(name="iris1")), bgp.has_peers(None)) == (True, False)  # None: no Node
        bgp.backend.connect()
        assert await list_assigned() == ["web"]
        await cluster.make_service("mail", "10.20.30.3")
        assert sorted(await list_assigned()) == ["mail", "web"]
        await cluster.api.delete(resources.BGP_PEERS, "tor", namespace=SPACE)
        await until(lambda: bgp.has_peers(Node(name="iris1")) is False)


async def test_echo_mode_is_reported_once_while_the_node_changes(cluster, routed):
    for name, has_echo in (("echo", True), ("plain", False)):  # the native backend has no echo mode
        await cluster.make(resources.BFD_PROFILES, name, SPACE, spec={"echoMode": has_echo})
        await cluster.make(resources.BGP_PEERS, name, SPACE, spec=peer_spec(bfdProfile=name, vrf=name))
    async with running(cluster):
        for drain in ("what", "what,10.20.30.2", None):  # the VIPs to move away; "what" is no address
            annotations = {DRAIN_ANNOTATION: drain}
            await cluster.api.patch(resources.NODES, "iris1", {"metadata": {"annotations": annotations}})
            await cluster.rest()
        assert [(name, count) for name, _, count in await list_events(cluster)] == [("echo", 1)]
        (event,) = await cluster.list_objects(resources.EVENTS, SPACE)
        profile = await cluster.get_object(resources.BFD_PROFILES, "echo", SPACE)
        assert event["involvedObject"]["uid"] == profile["metadata"]["uid"]


async def test_the_other_nodes_learn_each_step_of_a_renewal_that_fails(cluster, routed):
    """A new hold time needs a new session.  The nodes take turns, so that the router always has a route."""
    async with running(cluster) as speaker:
        await speaker.dataplane.send(NodeAddresses(()))  # before that, a speaker publishes nothing
        await until(lambda: speaker.program.bgp.backend.peers)
        speaker.program.bgp.backend.connect()
        await cluster.rest()
        await cluster.api.patch(resources.BGP_PEERS, "tor", {"spec": {"holdTime": "30s"}}, namespace=SPACE)
        # The node waits `START_DELAY` and reconnects.  `FakeBackend` never establishes the new session.
        published = []
        with trio.move_on_after(START_DELAY + 2 * SESSION_TIMEOUT):
            while True:
                published += (each.bgp_sessions for each in speaker.program.watches.list_node_facts())
                await trio.sleep(0.05)
        steps = [step for step, _ in groupby(published) if step]
        assert steps == ["tor=pending", "tor=changing", "tor=failed"]


@pytest.mark.parametrize(
    ("ready", "is_reachable", "waits"),
    [("True", True, True), ("False", True, False), ("True", False, False)],
    ids=["iris1 is healthy", "iris1 is not ready", "iris1 is not reachable"],
)
async def test_a_session_is_renewed_after_those_of_healthy_nodes(cluster, routed, ready, is_reachable, waits):
    """Nodes reconnect one at a time, in the order of their names.  iris1's new session does not come up."""
    await cluster.set_status(
        resources.NODES, "iris1", None, {"conditions": [{"type": "Ready", "status": ready}]}
    )
    async with running(cluster) as iris1, running(cluster, node="iris2") as iris2:
        members = (MemberStatus("iris1", "", 0, "alive", reachable=is_reachable),)
        await iris2.dataplane.send(Members(members, joined=True))
        for speaker in (iris1, iris2):
            await speaker.dataplane.send(NodeAddresses(()))  # before that, a speaker publishes nothing
        backends = [speaker.program.bgp.backend for speaker in (iris1, iris2)]
        await until(lambda: all(backend.peers for backend in backends))
        for backend in backends:
            backend.connect()
        await cluster.api.patch(resources.BGP_PEERS, "tor", {"spec": {"holdTime": "30s"}}, namespace=SPACE)
        await trio.sleep(3 * START_DELAY)
        assert [backend.peers[0].hold_time for backend in backends] == [
            30,
            DEFAULT_HOLD_TIME if waits else 30,
        ]
        assert [view.held for view in iris2.program.bgp.sessions] == ["it is the turn of iris1"] * waits
