"""Imitates what managed switches and host firewalls do.  Each imitation lasts for a `with` block."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv4Address
from typing import Final

from lab.frames import mac_bytes
from lab.host import netns
from lab.lan import Lan
from lab.switches.capture import Frame, capture

INSPECTION_LIMIT: Final = 15
"""ARP frames a second that Cisco's dynamic ARP inspection allows an untrusted port by default."""
GOSSIP_PORT: Final = 7946
_ARP_REPLY: Final = bytes.fromhex("0806 0001 0800 06 04 0002")
"""The EtherType, and the fields of an ARP reply before its addresses (RFC 826)."""


@contextmanager
def limit_arp(lan: Lan) -> Iterator[dict[str, list[Frame]]]:
    """Disable each node's port that exceeds `INSPECTION_LIMIT`.  Yield these ports, with their frames."""
    last_second: dict[str, list[Frame]] = {port: [] for port in lan.nodes}
    disabled: dict[str, list[Frame]] = {}

    def inspect(frame: Frame) -> None:
        if frame.port not in last_second or ":" in frame.sender:
            return
        recent = [each for each in (*last_second[frame.port], frame) if each.at > frame.at - 1]
        last_second[frame.port] = recent
        if len(recent) > INSPECTION_LIMIT:
            disabled[frame.port] = recent
            lan.cut(frame.port)

    try:
        with capture(lan.switch, inspect):
            yield disabled
    finally:
        for port in disabled:
            lan.heal(port)


@contextmanager
def answer_arp_for_nodes(lan: Lan) -> Iterator[None]:
    """Reply to all ARP requests for the nodes' own addresses, also for dead nodes, as OVN does."""
    nodes = {str(host.ipv4): host for host in lan.nodes.values()}

    def answer(frame: Frame) -> None:
        if frame.is_request and (node := nodes.get(frame.target)) and node.name != frame.port:
            asker_mac, node_mac = mac_bytes(frame.sender_mac), mac_bytes(node.mac)
            addresses = node_mac + node.ipv4.packed + asker_mac + IPv4Address(frame.sender).packed
            with suppress(OSError):  # the asker's port has gone down
                sock.sendto(asker_mac + node_mac + _ARP_REPLY + addresses, (frame.port, 0))

    with (
        netns.open_socket(lan.switch, socket.AF_PACKET, socket.SOCK_RAW) as sock,
        capture(lan.switch, answer),
    ):
        yield


@contextmanager
def drop_arp_probes(lan: Lan) -> Iterator[None]:
    """Drop ARP from 0.0.0.0, as OVN's port security does."""
    with _filter(lan.switch, "bridge", "forward", "arp saddr ip 0.0.0.0 drop"):
        yield


@contextmanager
def block_port(lan: Lan, host: str) -> Iterator[None]:
    """Forward no frame of a host although its link is up, as a spanning tree does while it converges."""
    lan.cut(host, silent=True)
    try:
        yield
    finally:
        lan.heal(host)


@contextmanager
def admit_only_gossip(lan: Lan) -> Iterator[None]:
    """Give each node a stateful firewall that admits the other nodes only to the gossip port, over IPv4."""
    nodes = ", ".join(str(host.ipv4) for host in lan.nodes.values())
    rules = (
        "iif lo accept",
        "icmp type echo-request drop",  # also those of pings that began before the firewall
        "ct state established,related accept",
        f"meta l4proto {{ tcp, udp }} th dport {GOSSIP_PORT} accept",
        f"ip saddr {{ {nodes} }} drop",
    )
    with ExitStack() as stack:
        for host in lan.nodes.values():
            stack.enter_context(_filter(host.netns, "ip", "input", *rules))
        yield


@contextmanager
def _filter(namespace: str, family: str, hook: str, *rules: str) -> Iterator[None]:
    chain = "; ".join((f"type filter hook {hook} priority 0", *rules))
    netns.nft(namespace, f"table {family} managed {{ chain rules {{ {chain}; }}; }}")
    try:
        yield
    finally:
        netns.nft(namespace, f"delete table {family} managed")
