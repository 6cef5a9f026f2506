"""Finds out which hosts on the LAN have an address, by ARP or neighbor solicitations from this machine.

`crier why`, `drain`, `undrain` and `rebalance` use this to see what a client sees.  It needs raw sockets.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import closing
from ipaddress import ip_address
from typing import Final

import trio

from crier.inspect.local_probe import Answer
from crier.net.ethernet import BROADCAST
from crier.net.kernel_tables import list_neighbours
from crier.net.lan_client import AddressQuery, hardware_address
from crier_cli.common.command import CliError
from crier_cli.common.exit_status import Exit

REQUESTS: Final = 2
TIMEOUT: Final = 0.3
"""Seconds to wait for replies after each request."""


def require_raw_socket_on(interface: str | None) -> None:
    """Check that this process can send frames on the interface of `--lan`, if one is given.

    Raises CliError.
    """
    if interface:
        if not hasattr(socket, "AF_PACKET"):
            raise CliError(Exit.USAGE, "--lan needs Linux")
        try:
            mac = hardware_address(interface)
        except PermissionError:
            raise CliError(Exit.FORBIDDEN, "--lan: raw sockets need root or CAP_NET_RAW") from None
        except OSError:
            raise CliError(Exit.NOT_FOUND, f"--lan: this machine has no interface {interface}") from None
        if len(mac) != len(BROADCAST):
            raise CliError(Exit.USAGE, f"--lan: {interface} is no Ethernet interface")


def may_send_frames(interface: str) -> bool:
    """Return whether this process may send Ethernet frames there.  A VPN's interface has no MAC address."""
    try:
        return hasattr(socket, "AF_PACKET") and len(hardware_address(interface)) == len(BROADCAST)
    except OSError:
        return False


async def read_neighbors() -> dict[str, str]:
    """Return this machine's neighbor table: the MAC address of each IP address."""
    try:
        return await trio.to_thread.run_sync(list_neighbours)
    except OSError:
        return {}


async def resolve_all(interface: str, addresses: Iterable[str]) -> tuple[Answer, ...]:
    """Resolve each address in turn.  Raises CliError if the interface cannot send frames."""
    require_raw_socket_on(interface)
    return tuple([await resolve(interface, address) for address in addresses])


async def resolve(interface: str, address: str) -> Answer:
    """Return all hosts that reply for an address.  The kernel's neighbor table would show only one."""
    macs: set[str] = set()
    try:
        with closing(AddressQuery(interface, ip_address(address))) as query:
            for _ in range(REQUESTS):
                query.send()
                with trio.move_on_after(TIMEOUT):
                    while True:
                        macs.add(await query.receive())
    except OSError as error:
        return Answer(address, (), error.strerror or str(error))
    return Answer(address, tuple(sorted(macs)))
