"""Finds out which hosts on the LAN have an address, by ARP or neighbor solicitations from this machine.

`crier why`, `drain`, `undrain` and `rebalance` use this to see what a client sees.  It needs raw sockets.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, Final

import trio

from crier.inspect.local_probe import Answer
from crier.net.lan_client import hardware_address, own_address
from crier_cli.common.command import CliError, Exit

REQUESTS: Final = 2
TIMEOUT: Final = 0.3
"""Seconds to wait for replies after each request."""


def require_raw_socket_on(interface: str | None) -> None:
    """Check that this process can send frames on the interface of `--lan`, if one is given.

    Raises CliError.
    """
    if interface:
        try:
            hardware_address(interface)
        except PermissionError:
            raise CliError(Exit.FORBIDDEN, "--lan: raw sockets need root or CAP_NET_RAW") from None
        except OSError:
            raise CliError(Exit.NOT_FOUND, f"--lan: this machine has no interface {interface}") from None


def may_send_frames(interface: str) -> bool:
    """Return whether this process may send Ethernet frames there.  A VPN's interface has no MAC address."""
    try:
        return hasattr(socket, "AF_PACKET") and len(hardware_address(interface)) == 6
    except OSError:
        return False


async def resolve_all(interface: str, addresses: Iterable[str]) -> tuple[Answer, ...]:
    """Resolve each address in turn.  Raises CliError if the interface cannot send frames."""
    require_raw_socket_on(interface)
    return tuple([await resolve(interface, address) for address in addresses])


async def resolve(interface: str, address: str) -> Answer:
    """Return all hosts that reply for an address.  The kernel's neighbor table would show only one."""
    try:
        macs = await trio.to_thread.run_sync(_resolve, interface, ip_address(address))
    except ImportError:
        return Answer(address, (), "no query was sent, because scapy is not installed")
    except OSError as error:
        return Answer(address, (), error.strerror or str(error))
    return Answer(address, tuple(sorted(macs)))


def _resolve(interface: str, address: IPv4Address | IPv6Address) -> set[str]:
    """Send the requests, and return the MAC addresses in all replies.

    Raises OSError, and ImportError in Crier's image, which has no scapy.
    """
    logging.getLogger("scapy").setLevel(logging.ERROR)
    from scapy.sendrecv import srp  # slow to import

    frame = _build_request(
        hardware_address(interface).hex(":"), str(own_address(interface, address)), address
    )
    macs: set[str] = set()
    for _ in range(REQUESTS):
        replies, _ = srp(frame, iface=interface, timeout=TIMEOUT, multi=True, promisc=False, verbose=False)
        macs.update(_read_mac(reply) for _, reply in replies)
    return macs


def _build_request(mac: str, source: str, address: IPv4Address | IPv6Address) -> Any:
    """Return the frame of a request, with every address set: scapy would resolve a missing one."""
    from scapy.layers.inet6 import ICMPv6ND_NS, ICMPv6NDOptSrcLLAddr, IPv6
    from scapy.layers.l2 import ARP, Ether

    if isinstance(address, IPv4Address):
        return Ether(src=mac, dst="ff:ff:ff:ff:ff:ff") / ARP(hwsrc=mac, psrc=source, pdst=str(address))
    # A neighbor solicitation goes to the solicited-node multicast group, which ends with the address's last
    # 24 bits.
    group = IPv6Address("ff02::1:ff00:0") + int.from_bytes(address.packed[-3:])  # RFC 4291 §2.7.1
    head = Ether(src=mac, dst=f"33:33:{group.packed[-4:].hex(':')}") / IPv6(src=source, dst=str(group))
    return head / ICMPv6ND_NS(tgt=str(address)) / ICMPv6NDOptSrcLLAddr(lladdr=mac)


def _read_mac(reply: Any) -> str:
    """Return the MAC address that a client learns.  With proxy ARP, it differs from the frame's source."""
    if reply.haslayer("ARP"):
        return str(reply["ARP"].hwsrc)
    option = reply.getlayer("ICMPv6NDOptDstLLAddr")
    return str(reply.src if option is None else option.lladdr)
