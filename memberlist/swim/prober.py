"""SWIM's failure detector (section 3.1): probes one member in each interval, and suspects it if it is silent.

A probe begins with a direct ping.  Without an ack, other members are requested to ping the target, and the
target gets a ping over TCP.  If the probe ends without any ack, the target becomes a suspect.  `Core` calls
`Prober` with the received acks and nacks and with the time, and sends the packets that it returns.

A *nack* is a helper's report that it cannot reach the target either.  The *health score* (Lifeguard) is 0 if
this member is healthy; a higher one lengthens its probes.  `member.speaks_protocol(N)` tests the protocol
version: 3 added TCP pings, 4 nacks, and 5 checksums.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from memberlist.config import Config
from memberlist.delegate import SafeDelegate
from memberlist.effects import Effect, SendPacket, StartStreamPing
from memberlist.swim.awareness import Awareness
from memberlist.swim.entry import MemberEntry
from memberlist.swim.piggyback import Piggyback
from memberlist.swim.probe import Probe
from memberlist.swim.table import MemberTable
from memberlist.wire.messages import Ack, IndirectPing, Nack, State, Suspect

log = logging.getLogger("memberlist.core")  # the logger of the protocol, which applications configure


class Prober:
    """Runs SWIM's probes, one at a time, and adjusts the local health score by their results."""

    def __init__(
        self,
        config: Config,
        table: MemberTable,
        piggyback: Piggyback,
        health: Awareness,
        delegate: SafeDelegate,
        *,
        first_probe_at: float,
        next_seq: Callable[[], int],
        suspect: Callable[[Suspect, float], list[Effect]],
        extra_timeout: Callable[[MemberEntry], float],
    ) -> None:
        """Schedule the first probe.

        `next_seq` returns an unused sequence number.  `suspect` is called when a probe has failed.
        `extra_timeout` returns the seconds that a member gets in addition to the configured timeouts.
        """
        self._config, self._table, self._piggyback = config, table, piggyback
        self._health, self._delegate = health, delegate
        self._next_seq, self._suspect, self._extra_timeout = next_seq, suspect, extra_timeout
        self.probe: Probe | None = None
        """The probe that waits for an ack, if there is one."""
        self.next_probe_at = first_probe_at
        self.started_count = 0
        self.failed_count = 0

    def next_deadline(self) -> float:
        # If a probe takes longer than the probe interval, the next one follows at once.  hashicorp/memberlist
        # skips one.
        return self.next_probe_at if self.probe is None else self.probe.next_deadline()

    def tick(self, now: float) -> list[Effect]:
        """Continue the running probe, and start the next one, if they are due."""
        effects: list[Effect] = []
        if self.probe is not None and now >= self.probe.next_deadline():
            effects += self._handle_timeout(self.probe, now)
        if now >= self.next_probe_at and self.probe is None:
            effects += self.start_probe(now, max(self.next_probe_at + self._config.probe_interval, now))
        return effects

    def delay(self, seconds: float) -> None:
        """Extend the deadlines of the running probe by the time in which this process did not run."""
        if self.probe is not None:
            self.probe.delay(seconds)

    def start_probe(self, now: float, next_probe_at: float) -> list[Effect]:
        """Ping the member whose turn it is, and schedule the following probe."""
        self.next_probe_at = next_probe_at
        member = self._table.next_to_probe(now)
        if member is None:
            return []
        self.started_count += 1
        extra_timeout = self._extra_timeout(member)
        probe = self.probe = Probe(
            target=member.name,
            incarnation=member.incarnation,
            seq_no=self._next_seq(),
            started_at=now,
            indirect_at=now + self._config.probe_timeout + extra_timeout,
            deadline_at=now + self._health.scale(self._config.probe_interval) + extra_timeout,
        )
        ping = self._table.build_ping(probe.seq_no, member.name)
        if member.state is State.SUSPECT:
            # The suspicion goes out together with the ping, so that the suspect can refute at once.
            suspicion = Suspect(member.incarnation, member.name, self._config.name)
            return [SendPacket(member.ip_and_port, (ping, suspicion), member.speaks_protocol(5))]
        return [self._piggyback.with_piggyback(member.ip_and_port, ping)]

    def handle_ack(self, ack: Ack, now: float) -> None:
        """End the running probe with success if this ack, which came over UDP, belongs to it."""
        probe = self.probe
        if probe is None or ack.seq_no != probe.seq_no:
            return
        self.probe = None
        self._health.adjust(-1)
        member = self._table.members.get(probe.target)
        if member is not None and not probe.indirect:
            rtt = now - probe.started_at
            member.add_rtt(rtt)
            self._delegate.ping_complete(member.node(), rtt, ack.payload)

    def handle_nack(self, nack: Nack) -> None:
        """Count another member's report that it cannot reach the target either."""
        if self.probe is not None and nack.seq_no == self.probe.seq_no:
            self.probe.nacks += 1

    def handle_stream_ack(self, seq_no: int) -> bool:
        """Record an ack that came over TCP.  Return False if it does not belong to the running probe."""
        if self.probe is None or self.probe.seq_no != seq_no:
            return False
        self.probe.stream_contact = True
        return True

    def _handle_timeout(self, probe: Probe, now: float) -> list[Effect]:
        """Send indirect pings after the first timeout, and suspect the target after the second."""
        member = self._table.members.get(probe.target)
        if member is None or member.is_dead_or_left:
            self.probe = None
            return []
        if not probe.indirect:
            return self._ping_indirectly(probe, member)
        self.probe = None
        # The target has replied over TCP, so it is alive.
        if probe.stream_contact:
            log.info("udp_blocked", extra={"member": member.name, "address": member.ip_and_port[0]})
            self._health.adjust(-1)
            return []
        if probe.started_at < member.grace_period_until:
            # The target or this member has just been reconnected and gets packets from the whole cluster.
            # The ping or its ack may still be queued behind those.
            return []
        self.failed_count += 1
        self._health.adjust(probe.health_penalty())
        return self._suspect(Suspect(probe.incarnation, member.name, self._config.name), now)

    def _ping_indirectly(self, probe: Probe, member: MemberEntry) -> list[Effect]:
        """Request pings to the target from a few random members, and ping the target over TCP."""
        probe.indirect = True
        # The request has the target's address and name, and then this member's own, for the reply.
        me = self._table.me
        effects: list[Effect] = []
        for helper in self._table.sample(
            self._config.indirect_checks, lambda other: other.state is State.ALIVE and other is not member
        ):
            nack = helper.speaks_protocol(4)
            probe.nacks_wanted += nack
            request = IndirectPing(
                probe.seq_no, member.addr, member.port, member.name, nack, me.addr, me.port, me.name
            )
            effects.append(self._piggyback.with_piggyback(helper.ip_and_port, request))
        if self._config.tcp_pings and member.speaks_protocol(3):
            ping = self._table.build_ping(probe.seq_no, member.name)
            effects.append(StartStreamPing(member.ip_and_port, ping, probe.deadline_at))
        return effects
