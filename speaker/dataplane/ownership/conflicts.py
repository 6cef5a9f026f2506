"""Address conflict detection: ARP probes before this node uses a VIP, and its defence afterwards.

The probes are those of RFC 5227 section 2.1.1 and RFC 4862 section 5.4, but take less time.  RFC 5227 takes 4
to 9 seconds, because a switch port may still be blocked by the spanning tree, and wireless hosts may sleep.
Here the interfaces have been up for a long time, hosts on a LAN reply within milliseconds, and the user waits
for the new Service.  So the same three probes are sent within 600 ms (`--probe-time`), or as soon as the
speaker's budget of frames allows.

The node probes an address that becomes a VIP while its speaker runs, unless it was one in the last minute
(`UnknownVipRecords`).  After a restart or a failover, clients are waiting, so it does not.  The exception is
an address for which no speaker has responded yet, if the controller has just chosen it, or with the conflict
policy `yield`.

A reply with the MAC address of a peer counts as that speaker's only if the peer's record says so.

Switches and hosts believe the last gratuitous ARP that they received.  So the owner defends its VIP with
gratuitous ARP of its own, at most once every `DEFEND_INTERVAL`.  It never stops responding, because any host
can forge gratuitous ARP (RFC 5227 section 2.4, rule c).

A speaker that hears no peer takes all VIPs, and may announce them for a minute.  Gossip cannot stop it, so
the majority answers each of its announcements, as fast as the budget of frames allows.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.ownership.effects import Effect, RepeatGratuitous, ReportEvent
from speaker.dataplane.peers.sender import Sender
from speaker.settings import ConflictPolicy

PROBES: Final = 3
"""Number of probes for an address (PROBE_NUM in RFC 5227)."""
MAX_PROBE_DELAY: Final = 10.0
"""Seconds that peers allow for probes to wait for the budget of frames, before they expect ARP replies."""
RETRY_INTERVAL: Final = 10.0
"""Seconds until the next probes for an address that another host has."""

_GROUP: Final = 64
"""Number of new addresses whose first probes leave together, so that thousands cause no burst."""
_GROUP_INTERVAL: Final = 0.02
"""Seconds between the first probes of two groups of addresses that appeared at the same time."""


def find_first_probe_delay(probing: int) -> float:
    """Return the seconds until an address gets its first probe, while `probing` others are being probed."""
    return probing // _GROUP * _GROUP_INTERVAL


DEFEND_DELAY: Final = 0.2
"""Seconds from a conflicting gratuitous ARP to the defence.  The sender may be the new owner: a node that has
just returned, which gossip has not reported yet.  An immediate defence would take the VIP back from that
node.
"""


def defend(address: str, sender: Sender, policy: ConflictPolicy) -> Iterator[Effect]:
    """Yield the instructions to report a conflict and to send gratuitous ARP.  With
    `--conflict-policy=report`, send none against a host that is certainly no speaker (`is_other_host`).
    """
    if sender.speaker:
        yield ReportEvent("contradicted", address, f"a frame says that {sender.speaker} has it", sender.mac)
    else:
        host = "a host that is not a speaker" if sender.is_other_host else "another host"
        mac = f", MAC address {sender.mac}," if sender.mac else ""
        yield ReportEvent("conflict", address, f"{host}{mac} also announced it", sender.mac)
    if not sender.is_other_host or policy is not ConflictPolicy.REPORT:
        yield RepeatGratuitous(address, Series.ONCE)
