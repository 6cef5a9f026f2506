"""Creates the data plane's reports to the control plane: events, and snapshots of members, VIPs and health.

A *snapshot* is the complete present state of one kind.  The *query results* come from the self-checks, which
send ARP requests for VIPs and see who replies.  A *generation* is the serial number of the list of VIPs that
the control plane has sent.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterable, Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

import msgspec
import trio

from crier.net.packets import ip_to_bytes
from crier.ops.containment import Boundary
from crier.ops.pacing import sleep_until_tick
from memberlist import Statistics
from speaker.dataplane.bfd import Sessions
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.links import Subnet
from speaker.dataplane.l2.responder import Layer2
from speaker.dataplane.l2.routes import Gateway
from speaker.dataplane.own_state import OwnState
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.state import Owned, Responding, VipState
from speaker.dataplane.peers.absences import Absences
from speaker.dataplane.peers.gossip import Gossip
from speaker.dataplane.peers.mac_table import MacTable
from speaker.dataplane.peers.silences import SilenceLog
from speaker.dataplane.reports.event_log import EventLog
from speaker.dataplane.reports.loop_latency import LoopLatency
from speaker.dataplane.reports.members import MemberReport, to_text
from speaker.dataplane.reports.outbox import Outbox
from speaker.dataplane.self_check.monitor import VipMonitor
from speaker.ipc.messages import (
    MAX_BRIDGE_PORTS,
    MAX_LINKS,
    MAX_NODE_ADDRESSES,
    MAX_NODE_SUBNETS,
    MAX_WATCHED,
    PROTOCOL,
    DataPlaneHealth,
    EncodedVipStatuses,
    GossipStatus,
    Hello,
    InterfaceAddress,
    InterfaceSubnet,
    LanLink,
    Members,
    NodeAddresses,
    VipChanges,
    VipStatus,
    encode_vip_status,
)
from speaker.ipc.sorted_vips import MAX_CHANGES

HEALTH_INTERVAL: Final = 2.0
COUNTERS_EVERY: Final = 3
"""Number of health reports between two reports of changed counters and query results."""
VIPS_EVERY: Final = 30
"""Number of health reports after which the VIPs are reported even without a change.  The field `claimed_by`
expires without any event, and the control plane would otherwise keep its old value.
"""
CLAIM_LIFETIME: Final = 120.0
"""Seconds for which `claimed_by` reports that another host has used a VIP."""
_BATCH_SIZE: Final = 64
"""Number of VIPs that are encoded before other tasks run.  If more counters have changed, all VIPs are
reported."""


class _SelfCheck(NamedTuple):
    """The last result of a VIP's self-check, as `VipStatus` reports it."""

    answered_by: tuple[str, ...] = ()
    answered_at: float = 0.0
    anomaly: str = ""
    is_isolated: bool = False
    """True if the self-check got no reply, but no other node replies on this LAN either."""


class VipReport:
    """Creates the snapshot of all VIPs, a few at a time.  It encodes only the VIPs that have changed."""

    def __init__(self, ownership: Ownership, layer2: Layer2, monitor: VipMonitor, macs: MacTable) -> None:
        self._ownership = ownership
        self._layer2 = layer2
        self._monitor = monitor
        self._macs = macs
        self._epoch = time.time() - trio.current_time()
        """Unix time at which the clock of the event loop was 0."""
        self._encoded: dict[str, tuple[VipStatus, msgspec.Raw]] = {}

    async def make(self, generation: int) -> EncodedVipStatuses:
        """Return the state of every VIP in this generation, sorted by address."""
        epoch = time.time() - trio.current_time()
        if abs(epoch - self._epoch) > 1:  # the machine's clock was set
            self._epoch = epoch
        encoded: dict[str, tuple[VipStatus, msgspec.Raw]] = {}
        for number, address in enumerate(sorted(self._ownership.addresses())):
            if number % _BATCH_SIZE == 0:
                await trio.lowlevel.checkpoint()
            vip = self._ownership.vip_state(address)
            if vip is None:
                continue  # removed during the checkpoint, or not decided yet
            status = self._status(vip)
            cached = self._encoded.get(address)
            encoded[address] = (
                cached if cached and cached[0] == status else (status, encode_vip_status(status))
            )
        self._encoded = encoded
        return EncodedVipStatuses(generation=generation, vips=tuple(raw for _, raw in encoded.values()))

    def make_changes(self, addresses: Iterable[str], generation: int | None = None) -> VipChanges:
        """Return the state of these VIPs.

        With a `generation`, the report also lists the addresses that are no VIPs any more.  None: only
        counters or query results have changed, so the report adds and removes no VIP.
        """
        vips = {address: self._ownership.vip_state(address) for address in sorted(addresses)}
        statuses = tuple(self._status(vip) for vip in vips.values() if vip is not None)
        if generation is None:
            return VipChanges(statuses)
        return VipChanges(
            statuses, tuple(address for address, vip in vips.items() if vip is None), generation
        )

    def _status(self, vip: VipState) -> VipStatus:
        address = ip_to_bytes(vip.address)
        interfaces = self._layer2.list_responding_interfaces(address) if vip.is_responding else ()
        counters = self._layer2.counters.get(address)
        check = self._read_self_check(vip)
        choice = vip.choice if vip.choice and vip.choice.node == vip.owner else None
        return VipStatus(
            address=vip.address,
            owner=vip.owner,
            answering=vip.is_responding,
            interfaces=interfaces,
            missing_interfaces=isinstance(vip.phase, Owned) and not interfaces,
            requests_received=counters.requests_received if counters else 0,
            responses_sent=counters.responses_sent if counters else 0,
            gratuitous_sent=counters.gratuitous_sent if counters else 0,
            claimed_by=self._claimed_by(vip),
            answered_by=check.answered_by,
            answered_at=check.answered_at,
            anomaly=check.anomaly,
            is_isolated=check.is_isolated,
            # The owner, if its speaker is down and this speaker does proxy ARP for it.
            stand_in_for=vip.stand_in_for or "",
            announces=self._announced_services(vip),
            why=vip.phase.why if isinstance(vip.phase, Responding) else "",
            verdicts=tuple(verdict for verdict, _ in vip.verdicts),
            reason=choice.reason if choice else "",
            reason_until=choice.until if choice else 0.0,
            doubts=vip.entry.doubts,
            cause=vip.phase.cause if isinstance(vip.phase, Responding) else "",
        )

    def _read_self_check(self, vip: VipState) -> _SelfCheck:
        monitor, address = self._monitor, vip.address
        if monitor.blames_former_owner(address, vip.owner):
            return _SelfCheck()  # with a fault from before the VIP moved, users would blame the new owner
        answered_by, anomaly = monitor.last_repliers_and_fault(address)
        evaluated_at = monitor.evaluated_at(address)
        answered_at = 0.0 if evaluated_at is None else round(self._epoch + evaluated_at, 1)
        return _SelfCheck(answered_by, answered_at, anomaly, monitor.is_isolated(address))

    def _announced_services(self, vip: VipState) -> tuple[str, ...]:
        """Return the Services that this node announces with the VIP.  Services that share it may differ in
        their candidate nodes.
        """
        me = self._ownership.me
        if not vip.is_responding or vip.owner != me:
            return ()
        return tuple(service for entry in vip.entries if me in entry.candidates for service in entry.services)

    def _claimed_by(self, vip: VipState) -> str:
        """Return the MAC address of another host that has used the VIP recently; "" if there is none."""
        if trio.current_time() - vip.claimed_at >= CLAIM_LIFETIME or self._macs.is_speaker(vip.claimed_by):
            return ""
        # If a later self-check got replies, but none from that host, the host no longer has the VIP.
        if self._monitor.got_replies_only_from_others(vip.address, vip.claimed_by, vip.claimed_at):
            return ""
        return vip.claimed_by


class StatusReports:
    """Creates all messages to the control plane.  `outbox.request_snapshot` requests a new snapshot."""

    def __init__(
        self,
        own: OwnState,
        ownership: Ownership,
        l2: Layer2Driver,
        gossip: Gossip | None,
        bfd: Sessions,
        *,
        monitor: VipMonitor,
        macs: MacTable,
        silences: SilenceLog,
        absences: Absences,
        boundaries: Sequence[Boundary] = (),
    ) -> None:
        self._silences, self._absences, self._boundaries = silences, absences, boundaries
        self._own, self._ownership, self._l2, self._gossip, self._bfd = own, ownership, l2, gossip, bfd
        self._node = ownership.me
        self._member_report = MemberReport(ownership.me)
        self._newly_checked_vips = monitor.newly_checked_vips
        """The VIPs with a new self-check result.  The monitor fills this set, and the reports empty it."""
        self._started_at = trio.current_time()
        self._vip_report = VipReport(ownership, l2.layer2, monitor, macs)
        self.subnets: frozenset[tuple[Subnet, str]] = frozenset()
        """The subnets of this node's interfaces that can announce VIPs."""
        self.links: tuple[LanLink, ...] = ()
        self.served: dict[tuple[int, int], str] = {}
        """For each block of addresses, the first VIP for which a client has asked."""
        self._gateways: frozenset[Gateway] = frozenset()
        self._needs_all_vips = True
        """True if the next report of the VIPs must be complete, and not only list the changed ones."""
        self.latency = LoopLatency()
        self.outbox = Outbox(
            {
                "bfd": bfd.snapshot,
                "members": self._members,
                "addresses": self._addresses,
                "vips": self._vips,
                "vip_changes": self._vip_changes,
                "health": self._health,
            }
        )
        self.events = EventLog(self.outbox)

    async def run(self) -> None:
        """Report health every two seconds, and counters and query results less often.  Never returns."""
        for number in itertools.count(1):
            await sleep_until_tick(HEALTH_INTERVAL)
            self.outbox.request_snapshot("health")
            if self._bfd:
                self.outbox.request_snapshot("bfd")
            if number % VIPS_EVERY == 0:
                self.report_all_vips()
            elif number % COUNTERS_EVERY == 0 and (self._l2.vips_with_new_counts or self._newly_checked_vips):
                self.outbox.request_snapshot("vip_changes")

    def report_all_vips(self) -> None:
        """Report every VIP again, after a change that is not tracked by VIP, such as a new interface."""
        self._needs_all_vips = True
        self.outbox.request_snapshot("vips")

    def update_links(self) -> None:
        """Report the interfaces, their subnets and the gateways if they have changed."""
        links = tuple(
            LanLink(
                link.index,
                to_text(link.name),
                link.mac,
                bridge_ports=link.bridge_ports[:MAX_BRIDGE_PORTS],
            )
            for link in self._l2.lan_links[:MAX_LINKS]
        )
        subnets = self._l2.subnets.list_subnet_interface_pairs()
        if subnets != self.subnets or links != self.links:
            self.subnets, self.links = subnets, links
            self._needs_all_vips = True
            self.outbox.request_snapshot("addresses")
        # No Service gets a link-local address, so such a gateway does not matter to the control plane.
        gateways = frozenset(each for each in self._l2.gateways if not ip_address(each.address).is_link_local)
        if self._gateways != gateways:
            self._gateways = gateways
            self.outbox.request_snapshot("addresses")

    def hello(self, starts: int) -> Hello:
        """Return the first message to a new control plane.  `starts`: number of control planes until now."""
        self._needs_all_vips = True
        return Hello(
            protocol=PROTOCOL,
            node=self._node,
            generation=self._own.generation,
            membership=self._gossip is not None,
            controlplane_starts=starts,
        )

    async def _members(self) -> Members:
        peers, joined = self._ownership.peers, self._ownership.has_joined
        members, macs = self._member_report.make(peers, self._own.metadata)
        problem = self._gossip.problem if self._gossip is not None else ""
        # `joined`: this speaker may respond for VIPs.  It may know all members earlier, while it waits for
        # its BPF program.
        complete = joined or self._own.knows_members
        shutting_down, by_address = peers.list_shutting_down(), self._member_report.macs_by_address
        return Members(
            members,
            joined,
            complete,
            macs,
            problem,
            peers.connectivity,
            shutting_down,
            by_address,
            self._absences.roll_call.side,
            self._silences.list_ages(trio.current_time()),
            self._absences.list_all(),
        )

    async def _addresses(self) -> NodeAddresses:
        addresses = (InterfaceAddress(address, name) for address, name in self._own.addresses.items())
        subnets = (InterfaceSubnet(str(subnet), name) for subnet, name in self.subnets)
        default_gateways = sorted(each.address for each in self._gateways if each.is_default)
        other_gateways = sorted(each.address for each in self._gateways if not each.is_default)
        return NodeAddresses(
            addresses=tuple(sorted(addresses)[:MAX_NODE_ADDRESSES]),
            subnets=tuple(sorted(subnets)[:MAX_NODE_SUBNETS]),
            links=self.links,
            default_gateways=tuple(default_gateways[:MAX_NODE_ADDRESSES]),
            gateways=tuple(other_gateways[:MAX_NODE_SUBNETS]),
            served=tuple(self.served.values())[-MAX_NODE_SUBNETS:],
        )

    async def _vips(self) -> VipChanges | EncodedVipStatuses:
        """Return the VIPs whose state may have changed; all VIPs if many have."""
        changed = self._ownership.unreported_vips
        if self._needs_all_vips or len(changed) > MAX_CHANGES:
            return await self._all_vips()
        changes = self._vip_report.make_changes(changed, self._own.generation)
        self._ownership.unreported_vips.clear()
        return changes

    async def _all_vips(self) -> EncodedVipStatuses:
        self._needs_all_vips = False
        self._ownership.unreported_vips.clear()
        self._l2.vips_with_new_counts.clear()
        self._newly_checked_vips.clear()
        return await self._vip_report.make(self._own.generation)

    async def _vip_changes(self) -> VipChanges | EncodedVipStatuses:
        """Return the VIPs whose counters or query results have changed, or all VIPs if these are many."""
        if len(self._l2.vips_with_new_counts) + len(self._newly_checked_vips) > _BATCH_SIZE:
            return await self._all_vips()
        with_new_counts = {str(ip_address(address)) for address in self._l2.vips_with_new_counts}
        changed = self._newly_checked_vips | with_new_counts
        self._l2.vips_with_new_counts.clear()
        self._newly_checked_vips.clear()
        return self._vip_report.make_changes(changed)

    async def _health(self) -> DataPlaneHealth:
        silences = self._silences.summarize(trio.current_time())
        ongoing = self._silences.measure_ongoing(trio.current_time())
        return DataPlaneHealth(
            uptime=trio.current_time() - self._started_at,
            loop_late_max=self.latency.take_worst(),
            loop_late_p99=self.latency.p99(),
            health=self._gossip.health if self._gossip is not None else 0,  # Lifeguard's score; 0 is healthy
            events_lost=self.outbox.lost_event_count,
            gossip=_gossip_status(self._gossip.statistics()) if self._gossip is not None else None,
            failover_time=self._own.failover_time,
            failures=tuple(filter(None, (each.failure for each in self._boundaries))),
            silences={to_text(name): each for name, each in silences.items()},
            ongoing_silences={to_text(name): seconds for name, seconds in ongoing.items()},
        )


def _gossip_status(statistics: Statistics | None) -> GossipStatus | None:
    if statistics is None:
        return None
    watched = tuple(itertools.islice(sorted(statistics.watched.items()), MAX_WATCHED))
    return GossipStatus(
        watched={to_text(name): suspected for name, suspected in watched},
        isolated=statistics.isolated,
        queued=statistics.queued,
        probes=statistics.probes,
        probes_failed=statistics.probes_failed,
        late=statistics.late_count,
        packets={
            "received": statistics.packets_received,
            "dropped": statistics.packets_dropped,
            "sent": statistics.packets_sent,
            "unsent": statistics.packets_unsent,
        },
        failure_timeouts={to_text(name): round(statistics.failure_timeouts[name], 3) for name, _ in watched},
        # The part of each failure timeout that a member gets because it has paused before.
        times_for_pauses={
            to_text(name): seconds
            for name, _ in watched
            if (seconds := round(statistics.times_for_pauses[name], 3))
        },
    )
