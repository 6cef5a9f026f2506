"""Asks the LAN whether another host has a new VIP, before this node answers for it.

The rules are those of RFC 5227 section 2.1.1 and RFC 4862 section 5.4, but with less time.  RFC 5227 takes 4
to 9 seconds, because a switch port may still be blocked by the spanning tree, and wireless hosts may sleep.
Here the interfaces have been up for a long time, hosts on a LAN answer within milliseconds, and the user
waits for the new Service.  So the same three probes are sent within 600 ms (`--probe-time`).

The node sends probes only for addresses that appear after the first desired state.  A take-over, a hand-over
or a restart never waits for probes.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.effects import Effect, SendProbe
from speaker.dataplane.timers import TimerQueue
from speaker.dataplane.vip import VipState
from speaker.dataplane.vip_phases import Event

PROBES: Final = 3
"""Number of probes for an address (PROBE_NUM in RFC 5227)."""
RETRY_INTERVAL: Final = 10.0
"""Seconds until the next probes for an address that another host has."""
MAX_KNOWN: Final = 65536
"""Largest number of addresses that are remembered.  The node answers for further addresses without probes."""

_GROUP: Final = 64
_GROUP_INTERVAL: Final = 0.02
"""Seconds between the first probes of two groups of addresses that appeared at the same time."""


class DuplicateAddressDetection:
    def __init__(self, duration: float) -> None:
        """`duration`: seconds for all probes of an address; 0 disables them."""
        self._interval = duration / PROBES
        self._known: set[str] = set()
        self.due = TimerQueue()
        """For each new VIP, the time of the next probe or of the end of the detection."""

    def remember(self, address: str) -> bool:
        """Record an address of the desired state.  Return whether it is new and needs probes."""
        if address in self._known or len(self._known) >= MAX_KNOWN:
            return False
        self._known.add(address)
        return self._interval > 0

    def start(self, vip: VipState, now: float, effects: list[Effect]) -> None:
        """Send the first probe, or send it soon if there are many new addresses."""
        vip.advance(Event.IS_NEW)
        vip.probes_left = PROBES
        delay = len(self.due) // _GROUP * _GROUP_INTERVAL
        if delay:
            self.due.set(vip.address, now + delay)
        else:
            self.probe(vip, now, effects)

    def probe(self, vip: VipState, now: float, effects: list[Effect]) -> bool:
        """Send the next probe.  Return False if all probes were sent and no other host has the address."""
        if vip.probes_left == 0:
            return False
        vip.probes_left -= 1
        self.due.set(vip.address, now + self._interval)
        effects.append(SendProbe(vip.address, vip.interfaces))
        return True

    def retry_later(self, vip: VipState, now: float) -> None:
        """Do not answer for the address, because another host has it.  Schedule further probes."""
        vip.advance(Event.HAS_HOST)
        self.due.set(vip.address, now + RETRY_INTERVAL)

    def stop(self, vip: VipState) -> None:
        """Send no more probes.  The VIP does not count as new any more."""
        vip.is_new = False
        self.due.drop(vip.address)
