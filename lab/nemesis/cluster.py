"""The lab cluster on which the chaos test (the nemesis) runs, with the settings that `network.py` has chosen.

It adds two things to the ordinary lab cluster: a node can run the last release of the speaker, and the test
can read whether each VIP is served.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

import trio

from lab import kube
from lab.cluster import Cluster, ClusterSettings
from lab.errors import LabError
from lab.host import netns
from lab.host.process import LabProcess
from lab.host.run_directory import Run
from lab.lan import Host, Wiring
from lab.nemesis.clients import PORTS
from lab.nemesis.history import History, SpeakerStart, VipState
from lab.nemesis.network import SERVICES, TCP_PORT, UDP_PORT
from lab.node.plugin.settings import PluginSettings
from lab.node.pod_network import Pod
from lab.outside.calls import Call, ask
from lab.outside.network import SERVER
from lab.senders import start_senders

SPEAKER_START_TIMEOUT: Final = 120.0
"""Seconds that a speaker may need for its start."""
POLL_INTERVAL: Final = 0.3
REPLY_TIMEOUT: Final = 1.0


class Speakers(NamedTuple):
    """The command lines of the two speaker versions."""

    tested: tuple[str, ...]
    old: tuple[str, ...]
    """The last release.  It may be the one under test."""


class NemesisCluster(Cluster):
    """A lab cluster that records each start of a speaker in the test's history."""

    def __init__(self, run: Run, history: History, speakers: Speakers) -> None:
        network = history.network
        odd_mtus = {node: network.mtu_of(node) for node in network.nodes}
        settings = ClusterSettings(
            network.size,
            SERVICES,
            kube=None if network.plugin else kube.programs(print),
            kube_proxy=not network.plugin,
            plugin=PluginSettings(network.hook, health=True) if network.plugin else None,
            fabric=network.fabric,
            router="bird" if network.bgp else "",
            balance=network.balance,
            bpffs=network.bpffs,
            wiring=Wiring(network.mtu, odd_mtus, network.floods),
            egress=network.egress,
            serving_tests=network.serving_tests,
        )
        super().__init__(run, settings)
        self.history, self.network, self._speakers = history, network, speakers
        self.old_nodes: set[str] = set()
        """The nodes whose next speaker is that of the last release."""
        self.vips: list[str] = []
        self.senders: dict[str, list[Pod]] = {}
        """For each VIP, the pods that send from it."""

    def _speaker_command(self, node: str) -> tuple[str, ...]:
        return self._speakers.old if node in self.old_nodes else self._speakers.tested

    def start_speaker(self, name: str, more: Mapping[str, str] | None = None) -> LabProcess:
        is_old = self._speaker_command(name) != self._speakers.tested
        self.history.speaker_starts.append(SpeakerStart(time.monotonic(), name, is_old))
        hook = "tc" if self.network.hook == "tc" else "auto"
        settings = {"CRIER_CONNECTION_WAIT": str(self.network.wait), "CRIER_BPF_HOOK": hook}
        settings["CRIER_POD_FAILOVER"] = "true"  # only the reports; the controller does not act on them
        return super().start_speaker(name, {**settings, **(more or {})})

    def _backend_command(self, host: Host) -> list[str]:
        """Let the backends also receive the client's heartbeats, which go to the node's LAN addresses."""
        on_lan = [f"--address={host.ipv4}", f"--address={host.ipv6}"] if host.on_fabric else []
        return [*super()._backend_command(host), *on_lan]

    async def set_up(self) -> None:
        """Start the cluster, and wait until all speakers keep connections."""
        await self.start(lambda _: None)
        self.lan.limit_frames()
        client = self.lan.client.netns
        netns.ip(
            client,
            "link set eth0 gso_max_segs 1",  # a segment that is still to be split ignores each MTU
            *(
                f"neigh replace {address} lladdr {host.mac} dev eth0 nud permanent"
                for host in self.lan.nodes.values()
                for address in (host.ipv4, host.ipv6)
            ),
        )
        netns.run("ip", "netns", "exec", client, "tee", "/proc/sys/net/ipv4/ip_local_port_range",
                  stdin=f"{PORTS.stop} 65535")  # fmt: skip
        addresses = await self.addresses()
        self.vips = [vip for service in SERVICES for vip in addresses[service.name]]
        self.history.services = {vip: each.name for each in SERVICES for vip in addresses[each.name]}
        self.history.any_pod = {vip for each in SERVICES if each.any_pod for vip in addresses[each.name]}
        for node in self.network.nodes:
            await self.wait_for_speaker(node)
        for service, nodes in self.network.senders.items():
            self.senders |= dict.fromkeys(addresses[service], await start_senders(self, service, nodes))
        for process in self.processes.unexpected_deaths():
            raise LabError(f"{process.name} did not start:\n{process.tail()}")

    async def wait_for_speaker(self, node: str) -> None:
        """Wait until a node's speaker has joined the gossip and has connection persistence, or has exited."""
        with trio.move_on_after(SPEAKER_START_TIMEOUT):
            while self.speaker(node).running:
                status = await self.status(node)
                if status and status["joined"] and _has_persistence(status["members"], node):
                    return
                await trio.sleep(POLL_INTERVAL)
            return
        raise LabError(f"the speaker of {node} does not keep connections:\n{self.speaker(node).tail()}")

    async def read_vip_states(self) -> list[VipState]:
        """Return for each VIP the nodes that have it, and whether new flows work."""
        owners = await (self._find_next_hops() if self.network.bgp else self._find_owners())
        vip_states = []
        for vip in self.vips:
            serves = await trio.to_thread.run_sync(netns.inside, self.lan.client.netns, partial(_serves, vip))
            serves = serves and await trio.to_thread.run_sync(_can_send_from, vip, self.senders.get(vip, ()))
            vip_states.append(VipState(time.monotonic(), vip, tuple(owners.get(vip, ())), serves))
        return vip_states

    async def _find_owners(self) -> dict[str, list[str]]:
        """Return for each VIP the nodes whose speakers say that they respond to ARP or NDP for it."""
        owners: dict[str, list[str]] = {}
        for node in self.network.nodes:
            status = None
            while status is None and self.speaker(node).running:  # it could be a second owner
                await trio.sleep(POLL_INTERVAL / self.network.size)
                status = await self.status(node)
            for vip in status["vips"] if status else ():
                if vip["answering"]:
                    owners.setdefault(vip["address"], []).append(node)
        return owners

    async def _find_next_hops(self) -> dict[str, list[str]]:
        """Return for each VIP the nodes to which the router sends its packets."""
        assert self.router is not None
        names = {str(each): host.name for host in self.lan.nodes.values() for each in (host.ipv4, host.ipv6)}
        routes = await trio.to_thread.run_sync(self.router.fib)
        return {vip: sorted(names.get(hop, hop) for hop in hops) for vip, hops in routes.items()}


def _has_persistence(members: list[dict[str, object]], node: str) -> bool:
    return any(member["name"] == node and member["keeps"] for member in members)


def _can_send_from(vip: str, pods: Iterable[Pod]) -> bool:
    """Return whether the server outside replies to new flows of these pods, and sees the VIP as
    their source.
    """
    with ExitStack() as stack:
        server = SERVER[":" in vip]
        calls = [stack.enter_context(Call(pod, server, kind)) for pod in pods for kind in ("TCP", "UDP")]
        return all(reply.address == vip for reply in ask(calls, REPLY_TIMEOUT).values())


def _serves(vip: str) -> bool:
    """Return whether a new connection and a new UDP flow to a VIP get replies."""
    family = socket.AF_INET6 if ":" in vip else socket.AF_INET
    try:
        for kind, port in ((socket.SOCK_STREAM, TCP_PORT), (socket.SOCK_DGRAM, UDP_PORT)):
            with socket.socket(family, kind) as sock:
                sock.settimeout(REPLY_TIMEOUT)
                sock.connect((vip, port))
                sock.send(b"GET / HTTP/1.1\r\n\r\n")
                if not sock.recv(4096):
                    return False
    except OSError:
        return False
    return True
