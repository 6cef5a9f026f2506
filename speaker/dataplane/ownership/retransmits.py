"""Retransmits ownership records, because datagrams can be lost and restarted speakers forget them.

A VIP's *ownership record* is a versioned value in gossip that says which speaker responds to ARP for it.  The
methods send nothing themselves, but append `SendRecord` to `effects`; without a speaker, it goes to all
peers.
"""

from __future__ import annotations

from typing import Final

from speaker.dataplane.ownership.effects import Effect, SendRecord
from speaker.dataplane.ownership.timers import TimerQueue

RETRANSMIT_DELAYS: Final = (0.1, 0.2)
"""Seconds between the three broadcasts of a new record."""
REMIND_INTERVAL: Final = 0.5
"""Seconds between two messages to a peer that this speaker waits for."""


class RecordRetransmitter:
    """Schedules the repeated broadcasts of new records, and the reminders to peers that must act."""

    def __init__(self) -> None:
        self.timers = TimerQueue()
        """For each VIP, the time of the next message."""
        self._remaining_delays: dict[str, tuple[float, ...]] = {}
        """For each VIP with a broadcast still to come, the delays of the broadcasts after that one.  So ()
        means that the next broadcast is the last.  A VIP that is missing here gets only reminders.
        """
        self._awaited: dict[str, str] = {}
        """For each VIP, the peer that gets reminders."""

    def broadcast(self, address: str, now: float, effects: list[Effect]) -> None:
        """Send the record of a VIP to all peers, three times."""
        effects.append(SendRecord(address))
        self._remaining_delays[address] = RETRANSMIT_DELAYS[1:]
        self.timers.set(address, now + RETRANSMIT_DELAYS[0])

    def set_peer_to_remind(self, address: str, speaker: str | None, now: float) -> None:
        """Send the record regularly to a peer that must respond or hand over; None ends the reminders.

        The peer may know another record, or may have forgotten that it had the VIP.
        """
        before = self._awaited.pop(address, None)
        if speaker is not None:
            self._awaited[address] = speaker
        # Each decision calls this.  If it always restarted the timer, the message might never leave.
        if speaker != before and address not in self._remaining_delays:
            self._schedule_reminder(address, now)

    def tick(self, now: float, effects: list[Effect], limit: int) -> None:
        """Send the messages that are due, for at most `limit` VIPs."""
        for address in self.timers.pop_due(now, limit):
            delays = self._remaining_delays.pop(address, None)
            is_broadcast = delays is not None
            effects.append(
                SendRecord(address) if is_broadcast else SendRecord(address, self._awaited[address])
            )
            if delays:
                self._remaining_delays[address] = delays[1:]
                self.timers.set(address, now + delays[0])
            else:  # that was the last broadcast, or a reminder
                self._schedule_reminder(address, now)

    def stop(self, address: str) -> None:
        """Send nothing more about a VIP."""
        self._remaining_delays.pop(address, None)
        self._awaited.pop(address, None)
        self.timers.drop(address)

    def _schedule_reminder(self, address: str, now: float) -> None:
        """Schedule the next reminder, or stop the VIP's timer if no peer is awaited."""
        if address in self._awaited:
            self.timers.set(address, now + REMIND_INTERVAL)
        else:
            self.timers.drop(address)
