"""Defends a VIP when other senders announce it (RFC 5227 section 2.4, rule c).

Switches and hosts on the LAN use the last announcement that they received.  So the owner announces the VIP
again, at most once every `DEFEND_INTERVAL`.  It never stops answering, because any host can forge an
announcement.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from speaker.dataplane.ownership.effects import Announce, Effect, ReportEvent
from speaker.dataplane.peers.sender import Sender
from speaker.settings import ConflictPolicy

DEFEND_DELAY: Final = 0.2
"""Seconds from a conflicting announcement to the defence.  The sender may be the new owner: a node that has
just returned, which gossip has not reported yet.  An immediate defence would take the VIP back from it."""
DEFEND_INTERVAL: Final = 10.0
"""Shortest time in seconds between two defences of a VIP (RFC 5227 section 1.1)."""


def defend(address: str, sender: Sender, policy: ConflictPolicy) -> Iterator[Effect]:
    """Report a conflict, and announce the VIP again unless the policy is `REPORT`."""
    if sender.speaker:
        yield ReportEvent("contradicted", address, f"speaker {sender.speaker} also announced it", sender.mac)
    else:
        host = "a host that is not a speaker" if sender.is_other_host else "another host"
        mac = f", hardware address {sender.mac}," if sender.mac else ""
        yield ReportEvent("conflict", address, f"{host}{mac} also announced it", sender.mac)
    if not sender.is_other_host or policy is not ConflictPolicy.REPORT:
        yield Announce(address, 1)
