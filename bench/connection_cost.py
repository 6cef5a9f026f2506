"""Measures what the program that keeps connections costs, and what a flood does to the speakers.

    python bench/connection_cost.py [--runs 5] [--seconds 2] [--flows 1000000] [--flood 1000000] [--balance]

Needs root.  Frames: the kernel runs the program a million times with one frame (BPF_PROG_TEST_RUN).

Throughput: a client uploads through a VIP to a pod, in turns without the program, and with it for 1 and for
10,000 VIPs.  All kernels and programs share the same CPUs, so each instruction counts.  *Offloads*: packets
of up to 64 kB, as a network card merges them.  Without them, each has 1,500 bytes.

Flows: the program gets the handshakes of so many connections.  The memory is that which Linux 6.4 and newer
report for the maps.

Flood: three nodes get so many UDP flows, and then SYNs, for one Service.  Meanwhile a client opens
connections to it and to another Service, and the node with both is drained.
"""

from __future__ import annotations

import argparse
import os
import socket
import sys
import threading
import time
from collections import defaultdict
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from statistics import median
from typing import Final

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from bench.open_connections import REQUEST
from crier.net.ebpf.hooks import has_tcx
from crier.net.packets import ACK, SYN, Segment, ip_to_bytes
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.host import netns, run_directory
from lab.host.run_directory import Run
from lab.services import NAMESPACE, LabService, ServicePort
from speaker.features.persistence.contents import VipInputs, list_vips
from speaker.features.persistence.kernel import loader
from speaker.features.persistence.kernel.attachments import Attachments
from speaker.features.persistence.kernel.flows import FlowTables
from speaker.features.persistence.kernel.keys import index_key
from speaker.features.persistence.kernel.layout import Link, Mode, VipFlag
from speaker.features.persistence.kernel.memory import Sizes
from speaker.features.persistence.kernel.program import PersistenceProgram, make_settings
from speaker.installation import Installation

VIP: Final = "10.9.0.1"
VIP6: Final = "fd09::1"
MAC: Final = bytes.fromhex("02c71e000001")
NO_DIRECTORY: Final = Path("/nonexistent")
VIP_COUNTS: Final = (1, 10_000)
FLOOD_RATE: Final = 25_000
"""Packets a second."""
_BLOCK: Final = bytes(1 << 20)
_PROXY: Final = f"""table ip proxy {{
    chain vips {{ type nat hook prerouting priority dstnat; ip daddr {VIP} dnat to 10.2.0.2; }}
}}"""
_SINK: Final = (
    "table ip sink { chain c { type filter hook prerouting priority -300; ip saddr 10.99.0.0/16 drop; }; }"
)
"""The flood ends after Crier's program.  Otherwise it would measure conntrack and the lab's backends."""


def load_program(interface: int) -> PersistenceProgram:
    program = PersistenceProgram(loader.load(NO_DIRECTORY / "pins", Sizes()))
    program.renew_lease(make_settings("node", 5, spreads=False)._replace(mode=Mode.ACTIVE), 3600)
    program.write({"links": {index_key(interface): Link(interface, MAC).pack()}})
    return program


def write_vips(program: PersistenceProgram, first: str, count: int) -> None:
    addresses = (str(ip_address(first) + each) for each in range(count))
    program.write({"vips": list_vips(VipInputs(dict.fromkeys(addresses, VipFlag(0))))})


def make_frame(source: bytes, target: bytes, flags: int, ports: tuple[int, int] = (40000, 80)) -> bytes:
    """Return a frame for the MAC address of the loopback interface."""
    ether_type = b"\x08\0" if len(source) == 4 else b"\x86\xdd"
    return bytes(6) + MAC + ether_type + Segment(source, target, *ports, flags, 1).encode()


def measure_frames(runs: int) -> None:
    program = load_program(1)  # the kernel runs it as on the loopback interface
    ingress, egress = program.copies[0]
    for vip, client in ((VIP, "10.1.0.2"), (VIP6, "fd01::2")):
        for count in VIP_COUNTS:
            write_vips(program, vip, count)
            ingress.run(make_frame(ip_to_bytes(client), ip_to_bytes(vip), SYN))
            cases = {
                "no IP (the measurement itself)": (ingress, bytes(12) + b"\x08\x06" + bytes(46)),
                "for no VIP": (ingress, make_frame(ip_to_bytes(client), ip_to_bytes(client), ACK)),
                "of a known flow": (ingress, make_frame(ip_to_bytes(client), ip_to_bytes(vip), ACK)),
                "leaving from no VIP": (egress, make_frame(ip_to_bytes(client), ip_to_bytes(client), ACK)),
                "leaving in a known flow": (
                    egress,
                    make_frame(ip_to_bytes(vip), ip_to_bytes(client), ACK, (80, 40000)),
                ),
            }
            times = {
                name: median(hook.run(frame, repeat=1_000_000).nanoseconds for _ in range(runs))
                for name, (hook, frame) in cases.items()
            }
            parts = ", ".join(f"{name} {found:.0f} ns" for name, found in times.items())
            print(f"a frame, IPv{ip_address(vip).version}, {count} VIPs: {parts}", flush=True)


def read_memory(descriptors: list[int]) -> float:
    """Return the MB that these maps take."""
    infos = (Path(f"/proc/self/fdinfo/{fd}").read_text(encoding="ascii") for fd in descriptors)
    return sum(int(info.partition("memlock:")[2].split()[0]) for info in infos) / 1e6


def measure_flows(count: int) -> None:
    program = load_program(1)
    tables = FlowTables(program.maps, NO_DIRECTORY / "pins", Sizes().overflow)
    write_vips(program, VIP, 1)
    descriptors = [each.fd for each in program.maps.values()]
    print(f"without flows, the maps take {read_memory(descriptors):.1f} MB", flush=True)
    tables.grow()
    for client in range(count):
        for flags in (SYN, ACK):
            program.copies[0].ingress.run(
                make_frame((0x0B000000 + client).to_bytes(4), ip_to_bytes(VIP), flags)
            )
    begin = time.process_time()
    stored = tables.sweep()
    swept = time.process_time()
    counted = tables.count_connections_by_vip().total()
    memory = read_memory([*descriptors, *(each.fd for each in tables.list_connection_tables()[1:])])
    print(
        f"of {count} connections, {stored} are stored and {counted} counted; the maps take {memory:.0f} MB; "
        f"a sweep takes {swept - begin:.2f} s, a count {time.process_time() - swept:.2f} s",
        flush=True,
    )


def upload(client: str, server: socket.socket, seconds: float) -> float:
    """Return the Mbit/s of one upload."""

    def send(connection: socket.socket, end: float) -> None:
        with connection:
            while time.monotonic() < end:
                connection.sendall(_BLOCK)

    connection = netns.inside(client, lambda: socket.create_connection((VIP, 80)))
    begin, received, buffer = time.monotonic(), 0, bytearray(len(_BLOCK))
    threading.Thread(target=send, args=[connection, begin + seconds]).start()
    with server.accept()[0] as accepted:
        while size := accepted.recv_into(buffer):
            received += size
    return received * 8 / (time.monotonic() - begin) / 1e6


def measure_throughput(run: Run, options: argparse.Namespace) -> None:
    client, node, pod = names = [run.netns(name) for name in ("client", "node", "pod")]
    for name in names:
        netns.add(name)
    for subnet, (other, link) in enumerate(((client, "eth0"), (pod, "pod")), 1):
        netns.ip(node, f"link add {link} type veth peer name eth0 netns {other}", f"link set {link} up")
        netns.ip(node, f"address add 10.{subnet}.0.1/24 dev {link}")
        netns.ip(other, f"address add 10.{subnet}.0.2/24 dev eth0", "link set eth0 up")
        netns.ip(other, f"route add default via 10.{subnet}.0.1")
    netns.set_sysctls(node, {"ipv4/ip_forward": 1})
    netns.nft(node, _PROXY)
    netns.ip(node, f"link set eth0 address {MAC.hex(':')}")
    interface = netns.inside(node, lambda: socket.if_nametoindex("eth0"))
    program = load_program(interface)
    installation = Installation("crier-bench", "node", NO_DIRECTORY, NO_DIRECTORY)
    attachments = Attachments(installation, program.copies, use_tcx=has_tcx())
    with netns.inside(pod, lambda: socket.create_server(("", 80))) as server:
        for title, segments in (("with offloads", 65535), ("without offloads", 1)):
            netns.ip(client, f"link set eth0 gso_max_segs {segments}")
            rates: dict[int, list[float]] = defaultdict(list)
            for count in (0, *VIP_COUNTS) * options.runs:
                write_vips(program, VIP, count)
                change = attachments.put_first if count else attachments.detach
                netns.inside(node, partial(change, interface))
                rates[count].append(upload(client, server, options.seconds))
            base = median(rates.pop(0))
            parts = (f"{count} VIPs {median(found) / base:.1%}" for count, found in rates.items())
            print(f"{title}: {base:.0f} Mbit/s without the program; {', '.join(parts)}", flush=True)


def flood(vip: str, count: int, protocol: str) -> None:
    """Send the first packets of so many flows."""
    target, begin = socket.inet_aton(vip), time.monotonic()
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sock:
        for sent in range(count):
            source, port = b"\x0a\x63" + (1 + sent % 60_000).to_bytes(2), 2000 + sent // 60_000
            packet = Segment(source, target, port, 80, SYN, 1).encode()
            if protocol == "UDP":  # the kernel corrects length and checksum of the IP header
                packet = packet[:9] + b"\x11" + packet[10:24] + b"\0\x08\0\0"
            sock.sendto(packet, (vip, 0))
            if sent % 100 == 0:
                time.sleep(max(0.0, begin + sent / FLOOD_RATE - time.monotonic()))


def works(connection: socket.socket) -> bool:
    with suppress(OSError):
        connection.sendall(REQUEST)
        return bool(connection.recv(4096))
    return False


async def measure_flood(cluster: Cluster, options: argparse.Namespace) -> None:
    await cluster.start(lambda _: None)
    vips, client = await cluster.addresses(), cluster.lan.client.netns
    for host in cluster.lan.nodes.values():
        netns.nft(host.netns, _SINK)
    await trio.sleep(10.0)
    statuses = [await cluster.status(name) or {} for name in cluster.lan.nodes]
    pids = [status[plane]["pid"] for status in statuses for plane in ("dataplane", "controlplane")]

    def read_cost() -> tuple[float, float, float]:
        fields = [
            Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split() for pid in pids
        ]
        ticks, pages = (
            sum(int(each[11]) + int(each[12]) for each in fields),
            sum(int(each[21]) for each in fields),
        )
        return time.monotonic(), ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE") / 1e6

    def connect(stack: ExitStack, service: str) -> list[socket.socket]:
        address = vips[service][0], 80
        made = netns.inside(client, lambda: [socket.create_connection(address, 5) for _ in range(100)])
        return [stack.enter_context(each) for each in made]

    for protocol, owner in zip(("none", "UDP", "TCP"), cluster.lan.nodes, strict=True):
        for name in vips:
            change = {"metadata": {"annotations": {"crier.dev/node": owner}}}
            cluster.kubelet.api.merge(f"/api/v1/namespaces/{NAMESPACE}/services/{name}", change)
        await trio.sleep(5.0)
        before, count = read_cost(), options.flood * (protocol != "none")
        command = [sys.executable, __file__, "--send", vips["busy"][0], str(count), protocol]
        sender = cluster.processes.start(f"flood-{protocol}", command, namespace=client)
        sender.expected = True
        await trio.sleep(0.85 * options.flood / FLOOD_RATE)
        after = read_cost()
        with ExitStack() as stack:
            new, others = sum(map(works, connect(stack, "busy"))), connect(stack, "other")
            cluster.kubelet.drain(owner, True)
            await trio.sleep(2.0)
            kept = sum(map(works, others))
        await sender.wait(options.flood)
        cluster.kubelet.drain(owner, False)
        print(
            f"flood {protocol}: {new} of 100 new connections work, a drain ends {100 - kept} of 100 others; "
            f"a speaker takes {(after[1] - before[1]) / (after[0] - before[0]) / 3:.1%} of a CPU "
            f"and {after[2] / 3:.0f} MB",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runs", type=int, default=5, help="uploads of each kind; 0: none")
    parser.add_argument("--seconds", type=float, default=2.0, help="length of an upload")
    parser.add_argument("--flows", type=int, default=1_000_000, help="connections to store; 0: none")
    parser.add_argument("--flood", type=int, default=1_000_000, help="flows in each flood; 0: none")
    parser.add_argument("--balance", action="store_true", help="in the floods")
    parser.add_argument("--send", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.send:
        flood(options.send[0], int(options.send[1]), options.send[2])
        return
    check_machine()
    if options.flows:
        measure_flows(options.flows)
    if options.runs:
        measure_frames(min(options.runs, 5))
        with run_directory.create() as run:
            measure_throughput(run, options)
    if options.flood:
        services = tuple(
            LabService(
                name,
                ("IPv4",),
                tuple(ServicePort(kind.lower(), kind, 80, port) for kind in ("TCP", "UDP")),
                "Local",
                "",
            )
            for name, port in (("busy", 8090), ("other", 8091))
        )
        with run_directory.create() as run:
            trio.run(
                measure_flood, Cluster(run, ClusterSettings(3, services, balance=options.balance)), options
            )
    print(f"load {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
