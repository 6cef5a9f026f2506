"""Spreads changes of the member table through the cluster (SWIM's dissemination component, section 3.2).

`Core` passes each result of `MemberTable` to `Disseminator.apply`.  Messages go into the broadcast queue,
from which rounds of gossip send them to random members.  Events become effects for the application.  With
the fast failure detector (`Config.watch`), news about the local member also goes directly to all members.

An *incarnation* is a counter that only the member itself raises; the higher one wins, so the member *refutes*
a suspicion by raising it.  If a forged incarnation is too high for that, an *incarnation reset* makes the
cluster accept a lower one.  A *token* is a number by which the application learns that its broadcast was sent
often enough.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from memberlist.config import Config
from memberlist.effects import BroadcastFinished, Effect, Notify, SendPacket
from memberlist.events import Suspected
from memberlist.swim.awareness import Awareness
from memberlist.swim.incarnation_reset import IncarnationReset
from memberlist.swim.piggyback import Piggyback
from memberlist.swim.table import (
    Broadcast,
    MembershipEffect,
    MemberTable,
    NotifySuspect,
    Refutation,
    Unrefutable,
)
from memberlist.swim.urgent_broadcast import UrgentBroadcast
from memberlist.wire import codec
from memberlist.wire.messages import Alive, Dead

log = logging.getLogger("memberlist.core")  # the logger of the protocol, which applications configure


class Disseminator:
    """Queues the broadcasts of one member, decides when they are sent, and reports when they are finished."""

    def __init__(
        self,
        config: Config,
        table: MemberTable,
        piggyback: Piggyback,
        health: Awareness,
        *,
        first_gossip_at: float,
        on_alive: Callable[[str, float], list[Effect]] | None,
    ) -> None:
        """Schedule the first round of gossip.

        `on_alive` is called with a member's name and the time when the table accepts its alive message.
        """
        self._config, self._table, self._piggyback, self._health = config, table, piggyback, health
        self._queue = piggyback.queue
        self._on_alive = on_alive
        self._gossip_at = first_gossip_at
        self._urgent = UrgentBroadcast()
        self._reset = IncarnationReset()
        self._last_token = 0
        self._unfinished_tokens: list[int] = []
        """The tokens of the broadcasts for whose `BroadcastFinished` the application waits."""

    # ------------------------------------------------------------------------ news about the local member

    def announce(self, meta: bytes | None, now: float) -> tuple[int, list[Effect]]:
        """Broadcast this metadata with a higher incarnation.  Return its token and the effects."""
        changes = self._table.update(meta)
        if changes:
            self.send_urgently(self._table.me.alive_message(), now)
        return self._apply_with_token(changes, now)

    def leave(self, now: float) -> tuple[int, list[Effect]]:
        """Broadcast that the local member leaves.  Return the broadcast's token and the effects."""
        changes = self._table.leave(now)
        if changes:
            me = self._table.me
            self.send_urgently(Dead(me.incarnation, me.name, me.name), now)  # about oneself, it means "left"
        return self._apply_with_token(changes, now)

    def send_urgently(self, message: Alive | Dead, now: float) -> None:
        """Schedule a message for all members, bypassing gossip.  Does nothing without `Config.watch`."""
        if self._config.watch:
            self._urgent.start(codec.encode(message), now)

    def _apply_with_token(self, changes: Sequence[MembershipEffect], now: float) -> tuple[int, list[Effect]]:
        self._last_token += 1
        token = self._last_token
        if not changes:
            return token, [BroadcastFinished(token)]
        self._unfinished_tokens.append(token)
        return token, self.apply(changes, now, token)

    # ------------------------------------------------------------------------------- changes of the table

    def apply(
        self, changes: Sequence[MembershipEffect], now: float, token: int | None = None
    ) -> list[Effect]:
        """Queue the broadcasts among the table's changes, and turn the rest into effects for the driver."""
        effects: list[Effect] = []
        if not self._queue:
            self._resume_gossip(changes, now)
        for change in changes:
            match change:
                case Broadcast(name, message):
                    # A tool that only observes the cluster (`observe`) spreads no suspicion of its own.
                    if not (self._config.observe and self._table.accuses(message)):
                        self._queue.queue(name, codec.encode(message), token)
                    if isinstance(message, Alive) and self._on_alive is not None:
                        effects += self._on_alive(name, now)
                case Refutation(message):
                    # Being suspected is a sign that this member is slow itself.  0 is healthy.
                    self._health.adjust(1)
                    self._queue.queue(self._config.name, codec.encode(message))
                    self.send_urgently(message, now)
                case Unrefutable(incarnation):
                    log.warning("incarnation_forged", extra={"incarnation": incarnation})
                    self._reset.start(incarnation, self._table.me.alive_message(), now)
                case NotifySuspect(member, message):  # tell the suspect, so that it can refute
                    if not self._config.observe:
                        # The last argument adds a checksum, which needs protocol version 5.
                        effects.append(SendPacket(member.ip_and_port, (message,), member.speaks_protocol(5)))
                case _:
                    effects.append(Notify(change))
        return effects + self._report_finished()

    def _resume_gossip(self, changes: Sequence[MembershipEffect], now: float) -> None:
        """Schedule the next round of gossip, whose time may have passed while the queue was empty."""
        earliest = now
        if self._config.watch and any(isinstance(change, Suspected) for change in changes):
            # The fast failure detector tells all members of a failure.  Gossip at the same moment would only
            # keep them busy.
            earliest += self._config.gossip_interval
        self._gossip_at = max(self._gossip_at, earliest)

    def _report_finished(self) -> list[Effect]:
        """Report the broadcasts that were sent often enough, or that have no receiver any more."""
        sent = self._queue.finished()
        if not self._unfinished_tokens:
            return []
        is_alone = all(member.is_dead_or_left for member in self._table.others())
        finished = [token for token in self._unfinished_tokens if is_alone or token in sent]
        self._unfinished_tokens = [token for token in self._unfinished_tokens if token not in finished]
        return [BroadcastFinished(token) for token in finished]

    # ----------------------------------------------------------------------------------------------- time

    def next_deadline(self) -> float:
        deadline = min(self._urgent.next_deadline(), self._reset.next_deadline())
        return min(deadline, self._gossip_at) if self._needs_round_of_gossip else deadline

    @property
    def _needs_round_of_gossip(self) -> bool:
        """True if broadcasts wait to be sent, or to be reported as finished.

        The last copy of a broadcast may have left piggybacked on a ping, and the next round reports that.
        """
        return self._piggyback.waiting or bool(self._unfinished_tokens)

    def send_direct_messages(self, now: float) -> list[Effect]:
        """Send the urgent message and the steps of an incarnation reset to all members, if they are due."""
        effects: list[Effect] = []
        if (message := self._urgent.tick(now)) is not None:
            effects += self._send_to_all(message)
        if now >= self._reset.next_deadline():
            effects += self._continue_reset(now)
        return effects

    def gossip(self, now: float) -> list[Effect]:
        """Send the queued broadcasts to a few random members, if a round of gossip is due."""
        if now < self._gossip_at or not self._needs_round_of_gossip:
            return []
        self._gossip_at = max(self._gossip_at + self._config.gossip_interval, now)
        return [*self._piggyback.gossip(now), *self._report_finished()]

    def _continue_reset(self, now: float) -> list[Effect]:
        """Send the messages that make the cluster accept a lower incarnation of the local member."""
        effects: list[Effect] = []
        for message in self._reset.tick(now):
            if self._table.leaving:
                break
            if message is None:  # the last step: announce this member as usual, and drop the token
                effects += self.announce(self._table.me.meta, now)[1]
            else:
                effects += self._send_to_all(codec.encode(message))
        return effects

    def _send_to_all(self, message: bytes) -> list[Effect]:
        return [
            SendPacket(member.ip_and_port, (message,))
            for member in self._table.others()
            if not member.is_dead_or_left
        ]
