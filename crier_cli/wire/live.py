"""Captures the ARP and NDP frames about some addresses on this machine.

The kernel filters, and a thread only stores the bytes, so the capture takes almost no CPU from a measurement.
"""

from __future__ import annotations

import importlib
import logging
import socket
import sys
import threading
import time
import warnings
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Any, Final

from crier.net import bpf
from crier.net.ethernet import ETH_P_ARP, ETH_P_IPV6
from crier.net.ndp import NEIGHBOUR_ADVERTISEMENT, NEIGHBOUR_SOLICITATION
from crier_cli.wire import dissect
from crier_cli.wire.frames import NeighborFrame
from memberlist.cli import pcap

MAX_FRAMES: Final = 20_000
"""The number of frames that are kept.  Older ones are dropped."""
_STOP_CHECK_INTERVAL: Final = 0.1
_PCAP_FILTER: Final = "arp or (icmp6 and (ip6[40] == 135 or ip6[40] == 136))"
# Offsets from the start of an Ethernet frame
_ETHERTYPE, _IPV6_NEXT_HEADER, _ICMPV6_TYPE = 12, 20, 54


class CannotCapture(Exception):
    """This machine cannot capture the frames.  The text gives the reason in one line."""


class LiveCapture:
    """Listens on the interfaces that share a LAN with the addresses.  It sends nothing."""

    def __init__(self, addresses: Iterable[str | IPv4Address | IPv6Address]) -> None:
        self._addresses = {ip_address(address) for address in addresses}
        self._captured: deque[tuple[float, bytes]] = deque(maxlen=MAX_FRAMES)
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        """Begin to capture.  Blocks for the import of scapy.  Raises CannotCapture."""
        load_scapy()
        interfaces = {interface for address in self._addresses if (interface := _find_interface(address))}
        if not interfaces:
            listed = " or ".join(sorted(map(str, self._addresses)))
            raise CannotCapture(f"this client is not on the LAN of {listed}, so it sees no ARP or NDP for it")
        for listener in [_open_listener(interface) for interface in interfaces]:
            thread = threading.Thread(target=self._receive, args=(listener,), name="capture", daemon=True)
            thread.start()
            self._threads.append(thread)

    def stop(self) -> None:
        """End the capture, if it runs.  Its frames remain."""
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def frames(self, since: float, until: float) -> list[NeighborFrame]:
        """Return the frames between two Unix times, in their order."""
        captured = sorted(self._captured.copy())
        decoded = (dissect.dissect_ethernet(at, data) for at, data in captured if since <= at <= until)
        return [frame for frame in decoded if frame and ip_address(frame.address) in self._addresses]

    def save(self, path: str | Path) -> None:
        """Write all frames to a pcap file.  Raises OSError."""
        from scapy.utils import PcapWriter

        with PcapWriter(str(path), linktype=pcap.ETHERNET) as writer:
            writer.write_header(None)
            for at, data in sorted(self._captured.copy()):
                seconds, microseconds = divmod(round(at * 1e6), 1_000_000)
                writer.write_packet(data, sec=seconds, usec=microseconds)

    def _receive(self, listener: Any) -> None:
        packed_addresses = [address.packed for address in self._addresses]
        with listener:
            while not self._stopping.is_set():
                with suppress(OSError):  # the kernel reports once that the interface has gone down
                    if not listener.select([listener], _STOP_CHECK_INTERVAL):
                        continue
                    _, data, at = listener.recv_raw()
                    if data and any(address in data for address in packed_addresses):
                        self._captured.append((float(at or time.time()), data[: dissect.MAX_FRAME_SIZE]))


def load_scapy() -> None:
    """Import scapy, without its warnings about interfaces or ciphers.  Raises CannotCapture."""
    logging.getLogger("scapy").setLevel(logging.CRITICAL)
    try:
        with warnings.catch_warnings(action="ignore"):
            importlib.import_module("scapy.layers.inet6")
    except ImportError:
        raise CannotCapture(
            "a capture needs scapy, which Crier's image does not include: "
            "run crier on your own machine, or `pip install scapy`"
        ) from None


def _find_interface(address: IPv4Address | IPv6Address) -> str | None:
    """Return the interface through which this machine reaches an address without a router."""
    from scapy.config import conf

    routes = conf.route if address.version == 4 else conf.route6
    routes.resync()
    interface, _, gateway = routes.route(str(address), verbose=0)
    is_on_link = ip_address(gateway).is_unspecified and interface != conf.loopback_name
    return str(interface) if is_on_link else None


def _open_listener(interface: str) -> Any:
    """Return a scapy socket for the ARP and NDP frames of both directions.  Raises CannotCapture."""
    from scapy.config import conf
    from scapy.error import Scapy_Exception

    is_linux = sys.platform == "linux"
    try:
        listener = conf.L2listen(iface=interface, promisc=False, filter=None if is_linux else _PCAP_FILTER)
        if is_linux:
            bpf.attach(listener.ins, _build_linux_filter())
    except PermissionError:
        raise CannotCapture(
            f"no permission to capture on {interface}: that needs root or CAP_NET_RAW"
        ) from None
    except (OSError, RuntimeError, ImportError, Scapy_Exception) as problem:
        reason = " ".join(str(problem).split())
        raise CannotCapture(f"cannot capture on {interface}: {reason}") from None
    return listener


def _build_linux_filter() -> bytes:
    """Return `_PCAP_FILTER` as a BPF program.  To compile it, scapy needs libpcap, which Linux may lack."""
    code: list[bpf.Instruction] = [
        (bpf.LOAD_HALF, _ETHERTYPE, None, None),
        (bpf.EQUAL, ETH_P_ARP, "take", None),
        (bpf.EQUAL, ETH_P_IPV6, None, "drop"),
        (bpf.LOAD_BYTE, _IPV6_NEXT_HEADER, None, None),
        (bpf.EQUAL, socket.IPPROTO_ICMPV6, None, "drop"),
        (bpf.LOAD_BYTE, _ICMPV6_TYPE, None, None),
        (bpf.EQUAL, NEIGHBOUR_SOLICITATION, "take", None),
        (bpf.EQUAL, NEIGHBOUR_ADVERTISEMENT, "take", "drop"),
    ]
    return bpf.assemble(code, {})
