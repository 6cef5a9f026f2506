"""Captures packets on the LAN of a whole cluster, and checks gossip, announcements and take-overs.

Three nodes serve the Services web, voice and web6, and a client probes them.  `prober.result` returns its
measurements by VIP, and how `late` the lab's own processes ran; if very late, `lost_nothing` excuses a loss.
`responders` are the nodes that replied; for ARP, the nodes whose MAC address was in the replies.  `steady`
waits until the cluster has recovered.  Each speaker has two processes: the data plane answers ARP and
gossips, and restarts the control plane, which talks to the Kubernetes API.
"""

from __future__ import annotations

import hashlib
import os
import signal
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial

import pytest
import trio
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from scapy.layers.inet import UDP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6NDOptDstLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether
from scapy.packet import Packet

from lab.cluster import Cluster, ClusterSettings
from lab.demo.observe import Snapshot
from lab.node.kubelet import SYSTEM
from lab.services import NAMESPACE, parse_services
from speaker.settings import DEFAULT_GOSSIP_PORT
from tests.e2e.probed_cluster import Lab, lost_nothing, make_cluster, probe, until_moved
from tests.tools.waiting import PATIENCE, eventually, until

pytestmark = pytest.mark.system

GOSSIP_PORT = 17946
SETTINGS = ClusterSettings(3, parse_services("web,voice,web6"), GOSSIP_PORT)
CLAIMS = "arp[14:4] = arp[24:4] or (icmp6 and dst host ff02::1 and ip6[40] = 136)"
"""Capture filter for frames that announce an address to all hosts, without the client's ARP queries."""


def _run_cluster(settings: ClusterSettings) -> Iterator[Cluster]:
    with make_cluster(settings) as made:
        trio.run(made.start, lambda _: None)
        yield made


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """The cluster that the tests share.  Each test leaves it with all nodes and speakers."""
    yield from _run_cluster(SETTINGS)


async def test_gossip_is_encrypted_as_in_metallb(cluster: Cluster) -> None:
    async with probe(cluster) as lab:
        node = lab.cluster.lan.nodes["node-1"]
        ports = f"udp port {GOSSIP_PORT} or udp port {DEFAULT_GOSSIP_PORT}"
        packets = await lab.capture(node, "gossip", ports, count=50).end()
        secret = (lab.cluster.kubelet.secret_directory("node-1") / "secretkey").read_bytes()
    # The cluster is configured with `GOSSIP_PORT`, so no speaker may use the default port.
    assert not [p for p in packets if DEFAULT_GOSSIP_PORT in (p[UDP].sport, p[UDP].dport)], "not asked for"
    gossip = [bytes(p[UDP].payload) for p in packets if GOSSIP_PORT in (p[UDP].sport, p[UDP].dport)]
    # MetalLB's key: the first 32 bytes of the secret's text followed by the SHA-256 of the empty string.
    ours = AESGCM((secret + hashlib.sha256(b"").digest())[:32])
    other = AESGCM(bytes(32))
    kinds = set()
    for datagram in gossip:
        assert datagram[0] in (0, 1), "memberlist's encryption version"
        kinds.add(ours.decrypt(datagram[1:13], datagram[13:], b"")[0])  # version, nonce, ciphertext
        with pytest.raises(InvalidTag):
            other.decrypt(datagram[1:13], datagram[13:], b"")
    assert kinds <= set(range(14)), "memberlist's message types"  # the first byte of the plaintext
    assert kinds


async def test_the_new_owner_announces_itself_to_all_hosts(cluster: Cluster) -> None:
    async with probe(cluster) as lab:
        capture = lab.capture(lab.cluster.lan.client, "failover", CLAIMS)
        await capture.ready()
        macs = {host.name: host.mac for host in lab.cluster.lan.nodes.values()}
        for address in map(lab.address, ("web", "web6")):
            killed = await _owner(lab, address)
            lab.cluster.power_off(killed)
            successor = await _owner(lab, address, other_than=killed)
            # tcpdump writes a packet a moment after it was sent, and speakers repeat announcements
            await until(lambda: (address, macs[successor]) in _announced(capture.packets()))  # noqa: B023
            await lab.cluster.power_on(killed)
            await lab.runner.steady()


def _announced(packets: Iterable[Packet]) -> set[tuple[str, str]]:
    """Return the IP addresses that the packets announce, each with its MAC address."""
    arps = {
        (p[ARP].psrc, p[ARP].hwsrc)
        for p in packets
        if ARP in p
        and p[ARP].psrc == p[ARP].pdst
        and p[Ether].dst == "ff:ff:ff:ff:ff:ff"
        and p[ARP].hwsrc == p[Ether].src
    }
    advertisements = {
        (p[ICMPv6ND_NA].tgt, p[ICMPv6NDOptDstLLAddr].lladdr)
        for p in packets
        if ICMPv6ND_NA in p
        and p[IPv6].dst == "ff02::1"
        and p[IPv6].hlim == 255
        and p[ICMPv6ND_NA].S == 0
        and p[ICMPv6ND_NA].O == 1
        and p[ICMPv6NDOptDstLLAddr].lladdr == p[Ether].src
    }
    return arps | advertisements


async def _owner(lab: Lab, address: str, *, other_than: str = "") -> str:
    """Wait until exactly one node, except `other_than`, answers for a VIP, and return it."""
    async for attempt in eventually():
        with attempt:
            nodes = (await lab.prober.state())[address].owners
            assert len(nodes) == 1
            assert other_than not in nodes
    return nodes[0]


async def _control_plane_pids(lab: Lab) -> dict[str, int]:
    nodes = lab.cluster.lan.nodes
    statuses = {node: await until(partial(lab.cluster.status, node)) for node in nodes}
    return {node: int(status["controlplane"]["pid"]) for node, status in statuses.items()}


async def test_after_all_control_planes_are_killed_only_the_vips_of_a_failed_node_move(
    cluster: Cluster,
) -> None:
    async with probe(cluster, quiet=False) as lab:
        snapshot: Snapshot = await lab.runner.steady()
        owners = {address: vip.owners for address, vip in snapshot.vips.items()}
        at = time.monotonic()
        for pid in (first := await _control_plane_pids(lab)).values():
            os.kill(pid, signal.SIGKILL)
        # The control planes are dead.  Now cut off the owner of the first VIP.
        victim = next(iter(owners.values()))[0]
        lab.cluster.lan.cut(victim, silent=True)  # its frames are lost, but the carrier stays
        cut_at = time.monotonic()
        await until_moved(lab, victim)  # until other nodes serve all its VIPs
        records, late = await lab.prober.result(cut_at, time.monotonic())
        for address, record in records.items():
            if owners[address] != (victim,):
                assert lost_nothing(record, late), f"{address} was not touched"
                assert record.arp_requests.responders == owners[address]
        lab.cluster.lan.heal(victim)
        await lab.runner.steady()
        for node, pid in (await _control_plane_pids(lab)).items():
            assert pid != first[node], "each has a new control plane"
        restored, _ = await lab.prober.result(at, time.monotonic())
        assert all(record.probes.recovered for record in restored.values())


async def test_a_controlplane_killed_in_quiet_times_is_not_noticed_by_the_client(cluster: Cluster) -> None:
    async with probe(cluster, quiet=False) as lab:
        # After an earlier test's cut, a UDP flow returns to its node only when the path to it works again.
        await lab.cluster.ready()
        before = (await lab.runner.steady()).vips
        first = await _control_plane_pids(lab)
        at = time.monotonic()
        for pid in first.values():
            os.kill(pid, signal.SIGKILL)
        after = (await lab.runner.steady()).vips
        records, late = await lab.prober.result(at, time.monotonic())
        assert {a: v.owners for a, v in after.items()} == {a: v.owners for a, v in before.items()}
        assert all(pid != first[node] for node, pid in (await _control_plane_pids(lab)).items())
        for record in records.values():
            # The two nodes differ if an earlier test has moved the VIP, because the probes' flow stays.
            assert len(record.arp_requests.responders) == len(record.probes.responders) == 1
            assert lost_nothing(record, late)


def _events(lab: Lab, reason: str) -> list[tuple[str, int]]:
    """Return the message and the count of each Event of the Service `web` that has this reason."""
    items = lab.cluster.kubelet.api.request("GET", f"/api/v1/namespaces/{NAMESPACE}/events")["items"]
    ours = [each for each in items if (each["involvedObject"]["name"], each["reason"]) == ("web", reason)]
    return [(each["message"], each["count"]) for each in ours]


@pytest.fixture
def patient_cluster() -> Iterator[Cluster]:
    """A cluster in which a node without its speaker counts as hung after 10 s instead of 4 s.

    On a slow machine, the start of a speaker alone takes 4 s.
    """
    yield from _run_cluster(replace(SETTINGS, hiccup_time="10s"))


@pytest.mark.alone  # the speaker must be back before its node counts as hung
async def test_after_sigkill_another_speaker_answers_with_the_mac_of_the_living_node(
    patient_cluster: Cluster,
) -> None:
    async with probe(patient_cluster, quiet=False) as lab:
        address, api = lab.address("web"), lab.cluster.kubelet.api
        owners = {vip.address: await _owner(lab, vip.address) for vip in lab.prober.vips}
        victim = owners[address]

        def nodes() -> list[str]:
            """Return the node in each ServiceL2Status of the Service."""
            path = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/servicel2statuses"
            statuses = [item.get("status", {}) for item in api.request("GET", path)["items"]]
            return [status["node"] for status in statuses if status.get("serviceName") == "web"]

        await until(nodes, lambda found: found == [victim])
        await lab.prober.connected()  # the client's long-lived connections are open
        before = _events(lab, "speakerAway")  # comes when another speaker replies to ARP for the node
        at = time.monotonic()
        lab.cluster.kill_speaker(victim)
        await lab.cluster.speaker(victim).wait(PATIENCE)
        await until(lambda: _events(lab, "speakerAway") != before)
        await trio.sleep(1.0)  # the client gets answers again
        records, late = await lab.prober.result(at, time.monotonic())
        assert lost_nothing(records[address], late)
        assert records[address].connections.reset == 0
        assert records[address].arp_requests.recovered
        assert records[address].arp_requests.responders == (victim,)
        assert not records[address].announcements  # no gratuitous ARP
        assert await trio.to_thread.run_sync(nodes) == [victim]
        lab.cluster.start_speaker(victim)
        await lab.runner.steady()

        # A speaker that starts again at once keeps its VIP.  The one above had to wait for the checks.
        address, victim = min(owners.items(), key=lambda each: each[1] == victim)
        lab.cluster.kill_speaker(victim)
        await lab.cluster.speaker(victim).wait(PATIENCE)
        lab.cluster.start_speaker(victim)
        await lab.runner.steady()
        assert await _owner(lab, address) == victim


async def test_a_vip_that_a_node_has_itself_is_not_announced(cluster: Cluster) -> None:
    """Otherwise two hosts answer: the speaker of the owner, and the kernel of that node."""
    async with probe(cluster) as lab:
        address = lab.address("web")
        node = min(cluster.lan.nodes.keys() - {await _owner(lab, address)})

        async def configure(action: str) -> None:
            host = cluster.lan.host(node)
            command = ["ip", "-n", host.netns, "address", action, f"{address}/32", "dev", "eth0"]
            await trio.run_process(command)

        async def until_announced(expected: bool) -> None:
            async for attempt in eventually():
                with attempt:
                    for name in cluster.lan.nodes:
                        status = await cluster.status(name)
                        assert status is not None
                        assert (address in [vip["address"] for vip in status["vips"]]) is expected

        await configure("add")
        await until_announced(False)
        (message, _), *_ = await until(lambda: _events(lab, "addressUsedByNode"))
        assert f"{address} is an address of node {node} (interface eth0)" in message
        await configure("delete")
        await until_announced(True)
        await lab.runner.steady()
