"""Performs the effects of `DataPlaneCore`, on the sockets of layer 2 and gossip.

An *effect* is the core's instruction for I/O; the core itself does none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec
import trio

from crier.net.bpf import block
from speaker.dataplane.dataplane_core import DataPlaneCore
from speaker.dataplane.effects import (
    Command,
    Effect,
    MarkNodesLost,
    PublishMetadata,
    ResolveNode,
    SendSelfCheck,
    SetMemberMacs,
    SetPacketFilter,
    Snapshot,
)
from speaker.dataplane.feature import DataPlaneFeature
from speaker.dataplane.l2.carrier import IPV6
from speaker.dataplane.l2.driver import Layer2Driver
from speaker.dataplane.l2.responder import pack
from speaker.dataplane.l2.sockets import AddressFilter
from speaker.dataplane.ownership.effects import (
    RepeatGratuitous,
    ReportEvent,
    ResolveVip,
    SendGossip,
    SendProbe,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.peers.gossip import Gossip
from speaker.dataplane.peers.mac_table import MacTable
from speaker.dataplane.reports.snapshots import StatusReports


class Performer(msgspec.Struct, frozen=True):
    """Translates each effect into a call of the layer 2 driver, of gossip, or of the reports."""

    core: DataPlaneCore
    l2: Layer2Driver
    gossip: Gossip | None
    reports: StatusReports
    macs: MacTable
    features: Sequence[DataPlaneFeature]
    on_responding: Callable[[str, bool], None]
    """Called with a VIP and True before this node responds for it as owner, and with False when it stops."""

    def perform(self, effect: Effect) -> None:
        match effect:
            case StartResponding():
                self._start_responding(effect)
            case ReportEvent(what, subject, why, mac):
                self.reports.events.report(what, subject, why, mac)
            case Command():
                self._run(effect)
            case Snapshot():
                # The snapshot is built later, when the control plane can read it.
                self.reports.outbox.mark(effect.value)
            case MarkNodesLost(names):
                for feature in self.features:
                    feature.handle_nodes_lost(names)
            case SendGossip(speakers, payload) if self.gossip is not None:
                self.gossip.send(speakers, payload)
            case PublishMetadata(encoded) if self.gossip is not None:
                self.gossip.set_metadata(encoded)
            case SetMemberMacs(members):
                self.macs.update(members)
            case _:
                self._perform_on_lan(effect)

    def _start_responding(self, effect: StartResponding) -> None:
        owner_macs = None
        if effect.stand_in_for is None:
            self.on_responding(effect.address, True)
        else:
            # Proxy ARP for a node whose speaker is down: the replies contain that node's MAC addresses.
            owner_macs = self.core.peers.view.away_macs.get(effect.stand_in_for, {})
        self.l2.start_responding(pack(effect.address), effect.interfaces, owner_macs)

    def _run(self, command: Command) -> None:
        match command:
            case Command.FLUSH_GRATUITOUS:
                self.l2.flush()
            case Command.REPLY_TO_PENDING:
                self.l2.reply_to_pending()
            case Command.READ_FRAME_COUNTER:
                self.core.handle_frame_count(self.l2.count_frames(), trio.current_time())
            case Command.READ_LINKS:
                self.l2.update_links()

    def _perform_on_lan(self, effect: Effect) -> None:
        match effect:
            case ResolveNode(target, interfaces):
                self.l2.resolve_node(target.address, target.mac, interfaces)
            case StopGratuitous(address):
                self.l2.stop_gratuitous(pack(address))
            case StopResponding(address):
                self.l2.stop_responding(pack(address))
                self.on_responding(address, False)
            case RepeatGratuitous(address, rounds):
                self.l2.schedule_gratuitous(pack(address), rounds)
            case SendProbe(address, interfaces):
                self.l2.probe(pack(address), interfaces)
            case ResolveVip(address, interfaces):
                self.l2.resolve(pack(address), interfaces)
            case SendSelfCheck(query):
                if self.l2.resolve(pack(query.address), query.interfaces):
                    self.core.handle_self_check_sent(query, trio.current_time())
            case SetPacketFilter():
                self._set_filter(effect)

    def _set_filter(self, effect: SetPacketFilter) -> None:
        """Let the kernel pass only frames about VIPs, and the replies to ARP pings.

        The filter works with *blocks*: small, aligned ranges of addresses, by the address length in bytes.
        """
        blocks = {length: set(numbers) for length, numbers in effect.vip_blocks.items()}
        # With IPv4, the pings are ARP probes, whose replies always pass.
        for address in effect.pinged_nodes:
            if len(address) == IPV6:
                blocks.setdefault(IPV6, set()).add(block(address))
        self.l2.layer2.set_pinged_nodes(effect.pinged_nodes)
        self.l2.set_filter(AddressFilter.of(blocks))
