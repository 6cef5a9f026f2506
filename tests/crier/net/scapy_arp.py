"""Builds ARP frames with scapy, to compare Crier's frames with them."""

from __future__ import annotations

from scapy.layers.l2 import ARP, Ether

from crier.net.arp import Arp
from crier.net.ethernet import render_mac


def dotted(address: bytes) -> str:
    return ".".join(map(str, address))


def encode_with_scapy(message: Arp) -> bytes:
    ether = Ether(
        dst=render_mac(message.ether_destination), src=render_mac(message.ether_source), type=0x0806
    )
    return bytes(
        ether
        / ARP(
            op=message.operation,
            hwsrc=render_mac(message.sender_mac),
            psrc=dotted(message.sender_ip),
            hwdst=render_mac(message.target_mac),
            pdst=dotted(message.target_ip),
        )
    )
