"""Sends real traffic through the lab's imitation of an eBPF network plugin, which replaces kube-proxy.

Its BPF programs translate port 80 of the VIPs to a backend.  The flow table is pinned in the node's bpffs, so
it survives a restart of the plugin.  A packet for another node's backend gets this node's source address.  A
backend replies with the name of its node.  The programs attach by tcx or by a classic tc filter (`HOOKS`).
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from ipaddress import ip_address
from pathlib import Path

import pytest

from crier.net.ebpf.hooks import has_tcx
from lab.host import netns
from lab.host.process import Processes
from lab.lan import Host, Lan
from lab.node.host_files import MOUNTED, HostFiles, seeing_mounts_of
from lab.node.plugin.kernel import list_programs
from tests.lab.lans import ask_udp, inside, open_lan, reaches, start_backend
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.root

VIPS = (ip_address("172.30.0.200"), ip_address("fd00:c71e:7::200"))
HOOKS = ("tcx", "tc") if has_tcx() else ("tc",)
SIOCETHTOOL, ETHTOOL_SRXCSUM, ETHTOOL_STXCSUM = 0x8946, 0x15, 0x17

START = """
import sys
from ipaddress import ip_address
from pathlib import Path
from lab.node.datapath import Backend, Frontend
from lab.node.plugin.kernel import Plugin

pins, hook, *lists = sys.argv[1:]
vips, own, backends = ([ip_address(text) for text in each.split()] for each in lists)
plugin = Plugin(Path(pins), hook, ["eth0"], own)
plugin.write(
    Frontend(vip, protocol, 80, tuple(Backend(ip, 8080) for ip in backends if ip.version == vip.version))
    for vip in vips
    for protocol in ("tcp", "udp")
)
plugin.attach()
"""


class Stage:
    """Two nodes with a backend each."""

    def __init__(self, lan: Lan, processes: Processes, directory: Path, hook: str) -> None:
        self.client, self.nodes = lan.client, list(lan.nodes.values())
        self._processes, self._directory, self._hook = processes, directory, hook
        for node in self.nodes:
            start_backend(processes, node, ["--tcp", "8080=web", "--udp", "8080=web"])
            files = HostFiles(directory / node.name)
            files.create()
            # This process holds the mount namespace with the bpffs.
            holder = processes.start(f"bpffs-{node.name}", files.mount_command(), namespace=node.netns)
            wait_until(lambda holder=holder: holder.has_logged(MOUNTED))

    def start_plugin(self, node: Host, *backends: Host) -> None:
        """Start or restart the plugin with these backends.  Its BPF programs outlive the process."""
        lists = VIPS, (node.ipv4, node.ipv6), [each for host in backends for each in (host.ipv4, host.ipv6)]
        command = [
            *seeing_mounts_of(self._processes.all[f"bpffs-{node.name}"].pid),
            *(sys.executable, "-c", START, str(HostFiles(self._directory / node.name).bpffs / "plugin")),
            *(self._hook, *(" ".join(map(str, each)) for each in lists)),
        ]
        done = inside(node, *command)
        assert done.returncode == 0, done.stderr

    def send_to(self, node: Host) -> None:
        """Let the client send the VIPs' packets to this node, as after the node's gratuitous ARP."""
        netns.ip(self.client.netns, *(f"neigh replace {vip} lladdr {node.mac} dev eth0" for vip in VIPS))

    def connect(self, stack: ExitStack) -> list[socket.socket]:
        def connect() -> list[socket.socket]:
            return [stack.enter_context(socket.create_connection((str(vip), 80), PATIENCE)) for vip in VIPS]

        return netns.inside(self.client.netns, connect)

    def ask_udp(self) -> list[str]:
        answers = (ask_udp(self.client, vip, 80, source_port=5000) for vip in VIPS)  # always the same flows
        return [json.loads(answer or b"")["node"] for answer in answers]


@contextmanager
def open_stage(directory: Path, hook: str) -> Iterator[Stage]:
    with open_lan(directory) as (lan, _, processes):
        for host in (lan.client, *lan.nodes.values()):
            # A veth leaves checksums out.  Then no receiver would notice a wrong one.
            netns.inside(host.netns, turn_checksum_offload_off)
        yield Stage(lan, processes, directory, hook)


def turn_checksum_offload_off() -> None:
    """Do what `ethtool -K eth0 tx off rx off` does."""
    with socket.socket() as sock:
        for command in (ETHTOOL_SRXCSUM, ETHTOOL_STXCSUM):
            value = ctypes.create_string_buffer(struct.pack("=II", command, 0))
            fcntl.ioctl(sock, SIOCETHTOOL, struct.pack("16sP16x", b"eth0", ctypes.addressof(value)))


def ask(connection: socket.socket) -> str:
    """Return the node that serves a connection."""
    connection.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    answer = b""
    while not answer.endswith(b"}\n"):
        piece = connection.recv(4096)
        assert piece, "the server has closed the connection"
        answer += piece
    return str(json.loads(answer.partition(b"\r\n\r\n")[2])["node"])


@pytest.mark.parametrize("hook", HOOKS)
@pytest.mark.variants
def test_tcp_keeps_a_removed_backend_over_a_restart_but_udp_does_not(hook: str, tmp_path: Path) -> None:
    with open_stage(tmp_path, hook) as stage, ExitStack() as stack:
        here, there = stage.nodes
        stage.send_to(here)
        stage.start_plugin(here, here)
        local = stage.connect(stack)
        assert [*map(ask, local), *stage.ask_udp()] == 4 * [here.name]  # TCP and UDP, for both VIPs
        before = netns.inside(here.netns, lambda: list_programs("eth0"))

        stage.start_plugin(here, there)
        remote = stage.connect(stack)
        assert [*map(ask, remote), *stage.ask_udp()] == 4 * [there.name], "UDP leaves a backend that is gone"
        assert [*map(ask, local)] == 2 * [here.name]
        after = netns.inside(here.netns, lambda: list_programs("eth0"))
        assert len(before) == len(after) == 1
        assert before != after  # the IDs of the programs

        assert str(stage.client.ipv4) not in inside(there, "ss", "-tn").stdout, "the source is translated"
        assert inside(here, "nft", "list", "ruleset").stdout == ""  # BPF alone has done the NAT
        assert reaches(stage.client, here.ipv4), "other packets pass"


def test_a_connection_ends_when_its_packets_reach_another_node(tmp_path: Path) -> None:
    """Show what a speaker must prevent when a VIP moves: the new node does not know the flow."""
    with open_stage(tmp_path, HOOKS[0]) as stage, ExitStack() as stack:
        old, new = stage.nodes
        for node in stage.nodes:
            stage.start_plugin(node, old)
        stage.send_to(old)
        connections = stage.connect(stack)
        assert [*map(ask, connections)] == 2 * [old.name]
        stage.send_to(new)
        for connection in connections:
            with pytest.raises(ConnectionResetError):
                ask(connection)
