"""Decides for which VIPs each interface responds, and when it sends gratuitous ARP.  Does no I/O.

After a takeover, the caller requests the gratuitous ARP with `schedule_gratuitous`.  An interface also
sends it unasked if it joins a VIP that this node owns: it appears, changes its MAC address, gets its carrier
back, or is newly selected.  A stand-in, which responds with the MAC address of another node (proxy ARP),
sends no gratuitous ARP.

The methods return instructions (`LinkEffect`) and frames, which `driver.py` performs and sends.  An argument
`interfaces` has names or patterns; None means all interfaces.  A *control* is a unicast request for another
node's own address, which shows whether the LAN carries ARP.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, TypeAlias

from msgspec import Struct, field

from crier.net import arp, ndp
from crier.ops.dicts import find_changed_keys
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.gratuitous import GratuitousSchedule, Series
from speaker.dataplane.l2.links import Interfaces, Link, is_selected
from speaker.dataplane.l2.respond import ReplyTables

_IPV4: Final = 4


class OpenLink(Struct, frozen=True):
    """Open the sockets of an interface.  If they are already open, close them first."""

    link: Link


class CloseLink(Struct, frozen=True):
    """Close the sockets of an interface."""

    link: Link


class JoinGroup(Struct, frozen=True):
    """Join a solicited-node multicast group on the interface with this index."""

    index: int
    group: bytes


class LeaveGroup(Struct, frozen=True):
    """Leave a solicited-node multicast group on the interface with this index."""

    index: int
    group: bytes


class Transmission(Struct, frozen=True):
    """Frames about one address, to be sent on one interface."""

    link: Link
    address: bytes
    frames: tuple[bytes, ...]


LinkEffect: TypeAlias = OpenLink | CloseLink | JoinGroup | LeaveGroup


class VipCounters(Struct):
    """Numbers of frames about one VIP since this speaker first responded for it."""

    requests_received: int = 0
    responses_sent: int = 0
    gratuitous_sent: int = 0


class _Interface(Struct):
    """One interface in use."""

    link: Link
    tables: ReplyTables
    arp: dict[bytes, bytes]
    """For each VIP, the part of its reply that is the same for all requesters.  `tables.arp` is this dict."""
    ndp: dict[bytes, ndp.Template]
    only_for_siblings: set[bytes]
    """See `ReplyTables`."""
    groups: dict[bytes, set[bytes]] = field(default_factory=dict)
    """For each solicited-node multicast group, the addresses that need it."""

    def serves_lan(self, address: bytes) -> bool:
        return (address in self.arp or address in self.ndp) and address not in self.only_for_siblings


def _count_gratuitous_frames(key: tuple[bytes, int]) -> int:
    """Return 2 for the request and the reply of an IPv4 address, and 1 for a neighbor advertisement."""
    address, _ = key
    return 2 if len(address) == _IPV4 else 1


class Layer2:
    """Keeps the reply tables and the gratuitous ARP schedule of all interfaces.  Addresses are packed."""

    def __init__(self, budget: FrameBudget) -> None:
        self._interfaces: dict[int, _Interface] = {}
        self._responding: dict[bytes, Interfaces] = {}
        """The VIPs for which this speaker responds, each with its selected interfaces."""
        self._all_vips: Mapping[bytes, object] = {}
        self._vips: set[bytes] = set()
        self._removed_vips: set[bytes] = set()
        """The former VIPs that keep their counters, because this node has still responded for them."""
        self._owner_macs: dict[bytes, Mapping[str, bytes]] = {}
        """For the VIPs for which this speaker stands in: the owner's MAC address on each local interface."""
        self._control_addresses: set[bytes] = set()
        self._probed: dict[bytes, Interfaces] = {}
        """The VIPs in duplicate address detection, each with its selected interfaces."""
        self._own_macs: set[bytes] = set()
        self._schedule = GratuitousSchedule(budget, _count_gratuitous_frames)
        """Its keys are a VIP and the index of an interface."""
        self.counters: dict[bytes, VipCounters] = {}

    # --------------------------------------------------------------------------------------- requests

    def set_links(self, links: Iterable[Link], now: float) -> list[LinkEffect]:
        """Apply the newest state.  `links`: the interfaces that can be used for VIPs."""
        wanted = {link.index: link for link in links}
        effects: list[LinkEffect] = []
        for index, interface in list(self._interfaces.items()):
            if wanted.get(index) != interface.link:
                del self._interfaces[index]
                for address in (*interface.arp, *interface.ndp):
                    self._schedule.stop((address, index))
                if index not in wanted:
                    effects.append(CloseLink(interface.link))
        for index, link in wanted.items():
            if index not in self._interfaces:
                interface = self._interfaces[index] = self._new_interface(link)
                effects.append(OpenLink(link))
                for address, interfaces in self._responding.items():
                    if self._add_reply(interface, address, interfaces, effects):
                        self._announce(link, address, now)
        self._own_macs.clear()
        # `ports` are the MAC addresses of a bond's ports, which balance-alb puts into ARP messages.
        for interface in self._interfaces.values():
            self._own_macs.update((interface.link.mac, *interface.link.ports))
        return effects

    def set_vips(self, vips: Mapping[bytes, object]) -> None:
        """Set all VIPs of the cluster, as keys.  The driver reports when other senders use them."""
        changed, self._all_vips = find_changed_keys(self._all_vips, vips), vips
        self._vips -= changed  # in place: `ReplyTables.vips` is this object
        self._vips.update(address for address in changed if address in vips)
        removed = (self._removed_vips | changed) - self._vips
        self._removed_vips = {address for address in removed if address in self._responding}
        for address in removed - self._removed_vips:
            self.counters.pop(address, None)

    def set_control_addresses(self, addresses: Iterable[bytes]) -> None:
        """Set the addresses of the nodes that get a control.  The driver reports their replies."""
        self._control_addresses.clear()
        self._control_addresses.update(addresses)

    def start_responding(
        self,
        address: bytes,
        interfaces: Interfaces,
        now: float,
        owner_macs: Mapping[str, bytes] | None = None,
    ) -> list[LinkEffect]:
        """Respond for a VIP on these interfaces.  If this node owns the VIP already, schedule gratuitous ARP
        on the added interfaces.

        `owner_macs`: for a stand-in, the owner's MAC address on each local interface that reaches the owner.
        The replies then contain that address.
        """
        effects: list[LinkEffect] = []
        was_owner = address in self._responding and address not in self._owner_macs
        # The prepared replies contain the MAC address, so build them again if it changes.
        if owner_macs != self._owner_macs.get(address):
            for interface in self._interfaces.values():
                self._remove_reply(interface, address, effects)
            self._owner_macs.pop(address, None)
            if owner_macs is not None:
                self._owner_macs[address] = owner_macs
        self._responding[address] = interfaces
        self._probed.pop(address, None)
        self.counters.setdefault(address, VipCounters())
        for interface in self._interfaces.values():
            is_added = self._add_reply(interface, address, interfaces, effects)
            if is_added and was_owner:
                self._announce(interface.link, address, now)
        return effects

    def stop_responding(self, address: bytes) -> list[LinkEffect]:
        """Stop responding and probing for an address."""
        effects: list[LinkEffect] = []
        self._responding.pop(address, None)
        self._owner_macs.pop(address, None)
        self._probed.pop(address, None)
        for interface in self._interfaces.values():
            self._remove_reply(interface, address, effects)
        return effects

    def stop_gratuitous(self, address: bytes) -> None:
        """Send no more gratuitous ARP for a VIP, but keep responding for it."""
        for index in self._interfaces:
            self._schedule.stop((address, index))

    def note_overwritten(self, address: bytes) -> None:
        for index in self._interfaces:
            self._schedule.note_overwritten((address, index))

    def schedule_gratuitous(self, address: bytes, series: Series, now: float) -> None:
        """Schedule the gratuitous ARP of a VIP on each interface that responds for it."""
        for interface in self._interfaces.values():
            if interface.serves_lan(address):
                self._announce(interface.link, address, now, series)

    def _announce(self, link: Link, address: bytes, now: float, series: Series = Series.MOVE) -> None:
        if link.carrier and address not in self._owner_macs:
            self._schedule.start((address, link.index), now, series)

    # ---------------------------------------------------------------------------------------- queries

    def probe(self, address: bytes, interfaces: Interfaces) -> tuple[list[LinkEffect], list[Transmission]]:
        """Build an ARP probe, to detect another host with the address before this node uses it.

        From now on, other hosts' probes for the address are reported.  For IPv6, the address's multicast
        group is joined first (RFC 4862 section 5.4.2).
        """
        self._probed[address] = interfaces
        effects: list[LinkEffect] = []
        sends: list[Transmission] = []
        for interface in self._interfaces_for(address, interfaces):
            mac = interface.link.mac
            if len(address) == _IPV4:
                sends.append(Transmission(interface.link, address, (arp.probe(mac, address),)))
            else:
                self._join(interface, address, effects)
                sends.append(Transmission(interface.link, address, (ndp.probe(mac, address),)))
        return effects, sends

    def build_requests(
        self, address: bytes, interfaces: Interfaces, receiver: bytes = b""
    ) -> list[Transmission]:
        """Build an ARP request that shows which hosts have an address, and changes no neighbor table.

        `receiver`: the MAC address for a unicast request.  If empty, all hosts get the request.
        """
        sends: list[Transmission] = []
        for interface in self._interfaces_for(address, interfaces):
            link = interface.link
            if len(address) == _IPV4:
                sends.append(Transmission(link, address, (arp.probe(link.mac, address, receiver),)))
            elif link.source:  # the interface's link-local address
                frame = ndp.solicit(link.mac, link.source, address, receiver)
                sends.append(Transmission(link, address, (frame,)))
        return sends

    def _interfaces_for(self, address: bytes, interfaces: Interfaces) -> Iterable[_Interface]:
        for interface in self._interfaces.values():
            link = interface.link
            speaks = link.arp if len(address) == _IPV4 else link.ndp  # whether it supports the protocol
            if speaks and link.carrier and is_selected(link.name, interfaces):
                yield interface

    # ---------------------------------------------------------------------------------- announcements

    def next_deadline(self) -> float:
        return self._schedule.next_deadline()

    def pop_due_gratuitous(self, now: float, limit: int) -> list[Transmission]:
        """Return at most `limit` transmissions of gratuitous ARP that are due, moved VIPs first."""
        sends: list[Transmission] = []
        for address, index in self._schedule.due(now, limit):
            link = self._interfaces[index].link
            if len(address) == _IPV4:
                sends.append(Transmission(link, address, arp.gratuitous(link.mac, address)))
            else:
                sends.append(Transmission(link, address, (ndp.unsolicited(link.mac, address),)))
        return sends

    # --------------------------------------------------------------------------------------- readings

    @property
    def links(self) -> tuple[Link, ...]:
        return tuple(interface.link for interface in self._interfaces.values())

    @property
    def is_responding(self) -> bool:
        return bool(self._responding)

    def tables(self, index: int) -> ReplyTables:
        """Return the reply tables of an interface.  They are replaced when the interface is opened again."""
        return self._interfaces[index].tables

    def groups(self, index: int) -> AbstractSet[bytes]:
        """Return the multicast groups that the interface needs."""
        return self._interfaces[index].groups.keys()

    def list_responding_interfaces(self, address: bytes) -> tuple[str, ...]:
        """Return the names of the interfaces that respond for an address, sorted."""
        return tuple(sorted(each.link.name for each in self._interfaces.values() if each.serves_lan(address)))

    # --------------------------------------------------------------------------------------- internals

    def _new_interface(self, link: Link) -> _Interface:
        replies: dict[bytes, bytes] = {}
        advertisements: dict[bytes, ndp.Template] = {}
        only_for_siblings: set[bytes] = set()
        tables = ReplyTables(  # its fields change together with these dictionaries and sets
            mac=link.mac,
            arp=replies,
            ndp=advertisements,
            responding=self._responding.keys(),
            vips=self._vips,
            probed=self._probed.keys(),
            control_addresses=self._control_addresses,
            own_macs=self._own_macs,
            siblings=link.siblings,
            only_for_siblings=only_for_siblings,
        )
        return _Interface(link, tables, replies, advertisements, only_for_siblings)

    def _add_reply(
        self, interface: _Interface, address: bytes, interfaces: Interfaces, effects: list[LinkEffect]
    ) -> bool:
        """Prepare an interface's reply for a VIP.  Return True if the interface begins to serve the LAN.

        Remove the reply instead if the interface is not selected, or if a stand-in does not reach the owner
        there.
        """
        link = interface.link
        macs = self._owner_macs.get(address, {link.name: link.mac})
        is_chosen = is_selected(link.name, interfaces)
        helps_parent = not is_chosen and bool(link.siblings) and is_selected(link.parent, interfaces)
        if helps_parent != (address in interface.only_for_siblings):
            self._remove_reply(interface, address, effects)
        if not (is_chosen or helps_parent) or link.name not in macs:
            self._remove_reply(interface, address, effects)
            return False
        is_supported = link.arp if len(address) == _IPV4 else link.ndp
        if not is_supported or address in interface.arp or address in interface.ndp:
            return False
        if len(address) == _IPV4:
            interface.arp[address] = arp.reply_middle(link.mac, address, macs[link.name])
        else:
            interface.ndp[address] = ndp.template(link.mac, address, ndp.SOLICITED, macs[link.name])
            self._join(interface, address, effects)
        if helps_parent:
            interface.only_for_siblings.add(address)
        return is_chosen

    def _remove_reply(self, interface: _Interface, address: bytes, effects: list[LinkEffect]) -> None:
        self._schedule.stop((address, interface.link.index))
        interface.arp.pop(address, None)
        interface.ndp.pop(address, None)
        interface.only_for_siblings.discard(address)
        if len(address) != _IPV4:
            self._leave(interface, address, effects)

    @staticmethod
    def _join(interface: _Interface, address: bytes, effects: list[LinkEffect]) -> None:
        group = ndp.solicited_node(address)
        users = interface.groups.setdefault(group, set())
        if not users:
            effects.append(JoinGroup(interface.link.index, group))
        users.add(address)

    @staticmethod
    def _leave(interface: _Interface, address: bytes, effects: list[LinkEffect]) -> None:
        group = ndp.solicited_node(address)
        users = interface.groups.get(group)
        if users is None or address not in users:
            return
        users.discard(address)
        if not users:
            del interface.groups[group]
            effects.append(LeaveGroup(interface.link.index, group))
