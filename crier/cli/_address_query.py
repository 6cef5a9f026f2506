"""Asks the LAN which hosts have an address, by ARP and neighbour discovery from this machine's interface."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

import trio

from crier.cli._command import CliError, Exit
from crier.net.lan_client import AddressQuery, hardware_address

TIMEOUT: Final = 0.6
"""Seconds to wait for answers about one address.  Two queries are sent in this time."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The hosts that answered for one address."""

    address: str
    macs: tuple[str, ...]
    problem: str = ""
    """Why the query could not be sent; "" if it was."""


def check_interface(interface: str | None) -> None:
    """Check that `interface` can send queries, unless it is None.  Raises CliError if it cannot."""
    if interface:
        try:
            hardware_address(interface)
        except PermissionError:
            raise CliError(Exit.FORBIDDEN, "--lan: raw sockets need root or CAP_NET_RAW") from None
        except OSError:
            raise CliError(Exit.NOT_FOUND, f"--lan: this machine has no interface {interface}") from None


async def query_all(interface: str, addresses: Iterable[str]) -> tuple[Answer, ...]:
    """Ask the LAN for each address in turn.  Raises CliError if the interface cannot send queries."""
    check_interface(interface)
    return tuple([await _query(interface, address) for address in addresses])


async def _query(interface: str, address: str) -> Answer:
    macs: set[str] = set()
    problem = ""
    try:
        with closing(AddressQuery(interface, ip_address(address))) as query:
            for _ in range(2):
                query.send()
                with trio.move_on_after(TIMEOUT / 2):
                    while True:
                        macs.add(await query.receive())
    except OSError as error:
        problem = error.strerror or str(error)
    return Answer(address, tuple(sorted(macs)), problem)
