"""Decides for how long an address counts as *taken* after another host has replied to its ARP probe.

The speakers probe each new Service address, and publish such replies in their Leases.  Any host can forge a
reply.  So the controller does not exclude a taken address, but allocates it last, and forgets the reply after
`TAKEN_TIME`.

Some programs copy each new address of a Service, as kube-vip does.  The Service soon gives up, and keeps an
address for which that host has replied.  The addresses that it has skipped because of the same host are then
free again.  If the host really has one of them, the probes for the next Service find that out.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from math import inf
from typing import Final

from crier.kube.model.addresses import Address
from crier.kube.model.taken_addresses import Taken

TAKEN_TIME: Final = 3600.0
"""Seconds for which an address counts as taken."""


def merge_unexpired_taken(reports: Iterable[Mapping[Address, Taken]], now: float) -> dict[Address, Taken]:
    """Return the addresses that count as taken at this Unix time, each with its newest report."""
    newest: dict[Address, Taken] = {}
    for report in reports:
        for address, taken in report.items():
            is_recent = abs(now - taken.at) < TAKEN_TIME  # the clock of a node may be wrong
            if is_recent and taken.at >= newest.get(address, taken).at:
                newest[address] = taken
    return newest


def find_skipped_in_vain(taken: Mapping[Address, Taken], kept: Container[Address]) -> set[Address]:
    """Return the taken addresses whose host has later replied for an address that a Service has `kept`."""
    gave_up_at: dict[str, float] = {}
    for address, reply in taken.items():
        if address in kept:
            gave_up_at[reply.source] = max(reply.at, gave_up_at.get(reply.source, reply.at))
    return {
        address
        for address, reply in taken.items()
        if address not in kept and reply.at <= gave_up_at.get(reply.source, -inf)
    }


def taken_expires_at(taken: Taken) -> float:
    """Return the Unix time from which the address no longer counts as taken."""
    return taken.at + TAKEN_TIME
