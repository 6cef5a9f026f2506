"""Reads frames from the interfaces, and sends ARP and NDP replies and gratuitous ARP.

`Layer2` has the state and builds the frames; this driver owns the sockets.  "Gratuitous ARP" includes the
unsolicited neighbor advertisement of IPv6.  A *control* is a unicast request for another node's own
address, which shows whether the LAN carries ARP.  An argument `interfaces` has names or patterns; None means
all interfaces.  `IPV4` and `IPV6` are the lengths of addresses in bytes.
"""

from __future__ import annotations

import contextlib
import math
import socket
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

import trio

from bgp_lite.host.addresses import source_address
from crier.net import arp
from crier.net.ethernet import BROADCAST, MAX_FRAME
from crier.net.frame_counters import count_received
from crier.ops import logs
from crier.ops.pacing import Wakeup, sleep_as_long_as_worked
from speaker.dataplane.l2.budget import FrameBudget
from speaker.dataplane.l2.carrier import IPV4, IPV6, CarrierMonitor
from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.l2.groups import Memberships
from speaker.dataplane.l2.link_watch import watch_links
from speaker.dataplane.l2.links import Excluded, Interfaces, Link, LinkTable, Subnet
from speaker.dataplane.l2.respond import (
    NodeReplied,
    Reply,
    ReplyTables,
    Response,
    Use,
    UsedByOther,
    respond_arp,
    respond_ndp,
)
from speaker.dataplane.l2.responder import (
    CloseLink,
    JoinGroup,
    Layer2,
    LeaveGroup,
    LinkEffect,
    OpenLink,
    Transmission,
)
from speaker.dataplane.l2.routes import Gateway, KernelRoutes, filters_reverse_path
from speaker.dataplane.l2.sockets import AddressFilter, Full, PacketSockets
from speaker.dataplane.l2.stalls import Stalls
from speaker.dataplane.l2.subnets import Subnets, find_lost
from speaker.dataplane.l2.topology import Reach

log = logs.get(__name__)

MAX_READS: Final = 64
"""Largest number of frames that are read before other tasks run."""

MAX_SENDS: Final = 32
"""Largest number of gratuitous ARP transmissions before other tasks run."""

_FULL_PAUSE: Final = 0.01
"""Seconds to wait after a socket's buffer was full."""
_ERROR_PAUSE: Final = 0.1
"""Seconds to wait after a failed read."""
_REOPEN_PAUSE: Final = 1.0
"""Seconds between attempts to open an interface."""
_ROUTE_PROBES: Final = 8
"""Number of addresses in a subnet whose routes are read.  The first ones can be addresses of this node."""

OnUsed = Callable[[bytes, bytes, Use], None]
"""Called when another sender uses a VIP, with the VIP, the MAC address, and whether the sender has
announced the VIP, replied for it, or probed for it."""

OnNodeReplied = Callable[[bytes, bytes, str], None]
"""Called when another node replies to a control, with the IP address, the MAC address and the interface."""

OnRequest = Callable[[bytes, bytes, str], None]
"""Called after a reply for a VIP, with the VIP, the requester's MAC address, and the interface."""

OnLinksChanged = Callable[[], None]
"""Called when the interfaces, their carriers or their subnets may have changed."""

OnAddresses = Callable[[Mapping[str, str]], None]
"""Called when the node's own IP addresses have changed, with the interface of each address."""

OnLinkEvent = Callable[[str, Link], None]
"""Called when the state of an interface changes, with `interface_added`, `interface_removed` or
`interface_failed`."""


class Layer2Driver:
    """Responds to ARP and NDP for VIPs, and sends gratuitous ARP, on the interfaces of this node.

    `run` does the work.  The other methods can be called at any time.
    """

    def __init__(
        self,
        excluded: Excluded,
        budget: FrameBudget,
        *,
        on_used: OnUsed,
        on_link_event: OnLinkEvent,
        on_links_changed: OnLinksChanged,
        on_addresses: OnAddresses = lambda _: None,
        on_node_replied: OnNodeReplied = lambda *_: None,
        on_request: OnRequest = lambda *_: None,
    ) -> None:
        self.layer2 = Layer2(budget)
        self.carrier = CarrierMonitor()
        self.subnets = Subnets()
        self.lan_links: tuple[Link, ...] = ()
        """The interfaces that lead to a LAN, sorted by index."""
        self.gateways: frozenset[Gateway] = frozenset()
        self.vip_subnets: AbstractSet[Subnet] = frozenset()
        """The subnets with VIPs.  One in which this node loses its interface enters `subnets.lost`."""
        self.vips_with_new_counts: set[bytes] = set()
        """VIPs whose frame counters have changed since the set was last cleared."""
        self._on_used, self._on_node_replied = on_used, on_node_replied
        self._on_link_event, self._on_links_changed = on_link_event, on_links_changed
        self._on_addresses, self._on_request = on_addresses, on_request
        self._node_addresses: dict[str, str] = {}
        self._table = LinkTable(excluded)
        self._sockets: dict[int, PacketSockets] = {}
        self._filter = AddressFilter()
        self._routes = KernelRoutes({}, frozenset())
        self._groups_changed = Wakeup()
        self._failed: set[int] = set()
        """Indexes of the interfaces whose sockets could not be opened."""
        self._unsent: deque[Transmission] = deque()
        """Gratuitous ARP that is due, but did not fit into the buffer of a socket."""
        self._nursery: trio.Nursery | None = None
        self._gratuitous_due = Wakeup()
        self._wake_reopen = Wakeup()
        self._stalls = Stalls()

    @property
    def has_just_stalled(self) -> bool:
        """True while replies and gratuitous ARP wait for the peers' news.  The tasks send them afterwards."""
        return self._stalls.find_quiet_time(trio.current_time()) > 0

    # --------------------------------------------------------------------------------------- requests

    def set_vips(self, addresses: Mapping[bytes, object]) -> None:
        """Apply all VIPs of the cluster, as keys.  Set `vip_subnets` first."""
        self.layer2.set_vips(addresses)
        subnets = self.subnets.forget_unused_lost(self.vip_subnets, addresses)
        if subnets.lost != self.subnets.lost:
            self.subnets = subnets
            self._on_links_changed()

    def set_filter(self, addresses: AddressFilter) -> None:
        """Let the kernel drop all frames that are not about these addresses, which include all VIPs."""
        if addresses == self._filter:
            return
        self._filter = addresses
        for sockets in tuple(self._sockets.values()):
            try:
                sockets.set_filter(addresses)
            except OSError as problem:  # new sockets get the new filter
                log.warning("filter_not_set", interface=sockets.link.name, error=problem)
                self._open(sockets.link)

    def start_responding(
        self, address: bytes, interfaces: Interfaces, owner: Mapping[str, bytes] | None = None
    ) -> None:
        """Respond for a VIP on these interfaces.  If this node owns it already, announce it on added ones.

        `owner`: if this speaker does proxy ARP for another node, that node's MAC address on each local
        interface.
        """
        self._apply(self.layer2.start_responding(address, interfaces, trio.current_time(), owner))
        self._gratuitous_due.set()

    def stop_responding(self, address: bytes) -> None:
        self._apply(self.layer2.stop_responding(address))

    def reply_to_pending(self) -> None:
        """Reply to the waiting requests, before a peer's message makes this speaker stop responding.

        That peer may have read and ignored them just before it took over, so they would get no reply at all.
        """
        for sockets in tuple(self._sockets.values()):
            for sock, respond in ((sockets.arp, respond_arp), (sockets.ndp, respond_ndp)):
                if sock is not None and sock.fileno() >= 0:
                    with contextlib.suppress(OSError):  # netlink reports the cause
                        self._handle_frames(sockets, sock, self.layer2.tables(sockets.link.index), respond)

    def count_frames(self) -> int:
        """Return the number of frames that this node has received from the LANs with VIPs."""
        names = {name for lan in self.vip_subnets for name in self.subnets.interfaces.get(lan, ())}
        return count_received(names or {link.name for link in self.lan_links})

    def stop_gratuitous(self, address: bytes) -> None:
        self.layer2.stop_gratuitous(address)

    def schedule_gratuitous(self, address: bytes, series: Series) -> None:
        self.layer2.schedule_gratuitous(address, series, trio.current_time())
        self._gratuitous_due.set()

    def probe(self, address: bytes, interfaces: Interfaces) -> None:
        """Probe whether a new VIP is in use.  `on_used` reports hosts that have it or probe for it."""
        effects, sends = self.layer2.probe(address, interfaces)
        self._apply(effects)
        self._send_once(sends)

    def resolve(
        self, address: bytes, interfaces: Interfaces, receiver: bytes = b"", *, may_probe: bool = False
    ) -> bool:
        """Send an ARP request to all hosts, or to the MAC address `receiver`.  Return False if that failed.

        `on_used` reports the replies for a VIP, and `on_node_replied` those to a control.  Routers that do
        proxy ARP ignore probes, and port security drops them.  So the request has this node's address as its
        sender, and the kernel learns from the reply, too.

        `may_probe` allows an ARP probe if this node is not in the subnet.  Never set it for a node's address:
        a host that is just testing its address gives it up at another's probe (RFC 5227 section 2.1.1).
        """
        sends = []
        for send in self.layer2.build_requests(address, interfaces, receiver):
            link = send.link
            if len(address) == IPV6:
                sends.append(send)
            elif source := self._table.choose_arp_source(link.index, address, in_any_subnet=not may_probe):
                request = arp.unicast_request(link.mac, source, address, receiver or BROADCAST)
                sends.append(Transmission(link, address, (request,)))
            elif may_probe:
                sends.append(send)
        return self._send_once(sends)

    def _send_once(self, sends: Iterable[Transmission]) -> bool:
        """Send these frames without a second attempt.  Return False if none was sent."""
        sent = False
        for send in sends:
            if (sockets := self._find_sockets(send.link)) is not None:
                for frame in send.frames:
                    sent = self._send(sockets, frame) or sent
        return sent

    def flush_gratuitous(self) -> int:
        """Send at most `MAX_SENDS` due transmissions of gratuitous ARP.  Return the number of attempts.

        Frames that do not fit into a socket's buffer wait for the next call.
        """
        room = MAX_SENDS - len(self._unsent)
        self._unsent.extend(self.layer2.pop_due_gratuitous(trio.current_time(), limit=room))
        count = len(self._unsent)
        with contextlib.suppress(Full):
            while self._unsent:
                self._send_gratuitous(self._unsent[0])
                self._unsent.popleft()
        return count

    def _send_gratuitous(self, gratuitous: Transmission) -> None:
        """Send one round of gratuitous ARP.  Raises Full if the socket's buffer is full."""
        if (sockets := self._find_sockets(gratuitous.link)) is None:
            return
        counters = self.layer2.counters.get(gratuitous.address)
        try:
            for frame in gratuitous.frames:
                sockets.send(frame)
                if counters is not None:
                    counters.gratuitous_sent += 1
                    self.vips_with_new_counts.add(gratuitous.address)
        except OSError as problem:  # netlink reports the cause
            log.info("announcement_not_sent", interface=sockets.link.name, error=problem)

    def _find_sockets(self, link: Link) -> PacketSockets | None:
        """Return the open sockets of an interface.  None if it has changed or could not be opened."""
        sockets = self._sockets.get(link.index)
        return sockets if sockets is not None and sockets.link == link else None

    # ------------------------------------------------------------------------------------------ tasks

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled.  Calls `task_status.started` when the interfaces are open.

        Raises OSError if netlink or packet sockets are not available.
        """
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                await nursery.start(watch_links, self._table, self.update_links)
                nursery.start_soon(self._repeat_gratuitous)
                nursery.start_soon(self._reopen_failed)
                nursery.start_soon(self._follow_groups)
                task_status.started()
        finally:
            self._nursery = None
            for sockets in self._sockets.values():
                sockets.close()
            self._sockets.clear()

    def update_links(self, new_routes: KernelRoutes | None = None) -> None:
        """Apply the newest state of the interfaces, their carriers, addresses and subnets."""
        self._routes = new_routes or self._routes
        now = trio.current_time()
        addresses = self._table.addresses()
        if addresses != self._node_addresses:
            self._node_addresses = addresses
            self._on_addresses(addresses)  # first: the speaker must not respond for them on a new interface
        routes, self.gateways = self._routes
        links = self._table.list_usable_links(routes)
        self.lan_links = tuple(link for link in links if link.on_lan)
        self._apply(self.layer2.set_links(links, now))
        self.carrier.update(links, now)
        self.subnets = self._find_subnets(links, routes, now)
        self._on_links_changed()
        self._gratuitous_due.set()

    def _find_subnets(
        self, links: Collection[Link], routes: Mapping[int, AbstractSet[Subnet]], now: float
    ) -> Subnets:
        """Return the subnets of this node.

        Of several interfaces in one subnet, those that work come first, and then the one that the kernel
        sends packets through.
        """
        interfaces = self._table.subnets(routes)
        in_subnets = {name for names in interfaces.values() for name in names}
        # An interface that had failed is usable only after it has worked for a second.
        ipv4 = {name for name in in_subnets if self.carrier.is_usable(name, now, IPV4)}
        ipv6 = {name for name in in_subnets if self.carrier.is_usable(name, now, IPV6)}
        for subnet, names in interfaces.items():
            if len(names) > 1:
                working, routed = ipv4 if subnet.size == IPV4 else ipv6, self._find_route(subnet)
                order = sorted(names, key=lambda name: (name not in working, name != routed))
                interfaces[subnet] = tuple(order)
        numbered = {name for address, name in self._node_addresses.items() if ":" not in address}
        unrouted = (link for link in links if all(each.size != IPV4 for each in routes.get(link.index, ())))
        without_ipv4 = {link.name for link in unrouted} - numbered
        return Subnets(
            interfaces,
            working=frozenset(ipv4 | ipv6),
            without_ipv6=frozenset(ipv4 - ipv6),
            links=frozenset(link.name for link in links),
            lost=self._find_lost_subnets(interfaces),
            tunnels=frozenset(link.name for link in links if link.reach is Reach.TUNNEL),
            spare=frozenset(filter(filters_reverse_path, without_ipv4)),
        )

    def _find_lost_subnets(self, present: Mapping[Subnet, tuple[str, ...]]) -> dict[Subnet, tuple[str, ...]]:
        """Return the subnets with VIPs that this node is no longer in, each with its former interfaces."""
        lost = {subnet: names for subnet, names in self.subnets.lost.items() if subnet not in present}
        newly_lost = find_lost(self.subnets.interfaces, present)
        return lost | {subnet: names for subnet, names in newly_lost.items() if subnet in self.vip_subnets}

    def _find_route(self, subnet: Subnet) -> str:
        """Return the interface through which the kernel sends packets to a subnet; "" if it has no route."""
        for number in range(1, min(1 + _ROUTE_PROBES, 2**subnet.host_bits)):
            destination = subnet.host(number)
            with contextlib.suppress(OSError):
                source = source_address(destination)
                # The kernel's choice of source address shows the interface, unless the destination is local.
                if source != destination:
                    return self._node_addresses.get(source, "")
        return ""

    async def _repeat_gratuitous(self) -> None:
        while True:
            deadline = trio.current_time() + _FULL_PAUSE if self._unsent else self.layer2.next_deadline()
            heartbeat = self._stalls.plan_wakeup(trio.current_time(), has_vips=self.layer2.is_responding)
            await self._gratuitous_due.wait(min(deadline, heartbeat))
            await self._keep_quiet_after_stall()
            began = trio.current_time()
            if self.flush_gratuitous():
                await sleep_as_long_as_worked(began)

    async def _keep_quiet_after_stall(self) -> None:
        if seconds := self._stalls.find_quiet_time(trio.current_time()):
            await trio.sleep(seconds)

    async def _reopen_failed(self) -> None:
        """Try again to open the interfaces that could not be opened."""
        while True:
            if not self._failed:
                await self._wake_reopen.wait()
            await trio.sleep(_REOPEN_PAUSE)
            for link in self.layer2.links:
                if link.index in self._failed:
                    self._open(link)

    async def _follow_groups(self) -> None:
        """Join and leave the multicast groups in a thread, and try again while that fails."""
        with contextlib.closing(Memberships()) as memberships:
            while True:
                opened = (each for each in self._sockets.values() if each.ndp is not None)
                wanted = {
                    each: {*groups} for each in opened if (groups := self.layer2.groups(each.link.index))
                }
                is_idle = not wanted and not memberships.groups
                is_done = is_idle or await trio.to_thread.run_sync(memberships.set, wanted)
                await self._groups_changed.wait(math.inf if is_done else trio.current_time() + _REOPEN_PAUSE)

    async def _listen(
        self, sockets: PacketSockets, sock: socket.socket, respond: Callable[[bytes, ReplyTables], Response]
    ) -> None:
        tables = self.layer2.tables(sockets.link.index)
        while sock.fileno() >= 0:  # it may be closed during a pause
            try:
                await trio.lowlevel.wait_readable(sock)
            except trio.ClosedResourceError:
                return
            await self._keep_quiet_after_stall()
            began = trio.current_time()
            try:
                more = self._handle_frames(sockets, sock, tables, respond)
            except OSError as problem:  # the interface went down
                log.info("interface_error", interface=sockets.link.name, error=problem)
                await trio.sleep(_ERROR_PAUSE)
                continue
            if more:
                await sleep_as_long_as_worked(began)

    def _handle_frames(
        self,
        sockets: PacketSockets,
        sock: socket.socket,
        tables: ReplyTables,
        respond: Callable[[bytes, ReplyTables], Response],
    ) -> bool:
        """Read the waiting frames, and reply to them.  Return True if there may be more.

        Raises OSError if the interface fails.
        """
        counters = self.layer2.counters
        for _ in range(MAX_READS):
            if sock.fileno() < 0:
                return False  # the interface was closed because of the previous frame
            try:
                response = respond(sock.recv(MAX_FRAME), tables)
            except BlockingIOError:
                return False
            if isinstance(response, Reply):
                counter = counters[response.address]
                counter.requests_received += 1
                self.vips_with_new_counts.add(response.address)
                if self._send(sockets, response.frame):
                    counter.responses_sent += 1
                    self._on_request(response.address, response.frame[:6], sockets.link.name)
            # Another host or speaker uses a VIP.  Its frame may also be a request that needs a reply.
            elif isinstance(response, UsedByOther):
                if response.reply is not None:
                    self._send(sockets, response.reply)
                self._on_used(response.address, response.mac, response.use)
            elif isinstance(response, NodeReplied):
                self._on_node_replied(response.address, response.mac, sockets.link.name)
        return True

    @staticmethod
    def _send(sockets: PacketSockets, frame: bytes) -> bool:
        try:
            sockets.send(frame)
        except Full, OSError:
            return False  # the host repeats its request
        return True

    # ---------------------------------------------------------------------------------------- effects

    def _apply(self, effects: Iterable[LinkEffect]) -> None:
        for effect in effects:
            match effect:
                case OpenLink(link):
                    was_open = link.index in self._sockets
                    if self._open(link) and not was_open:
                        self._on_link_event("interface_added", link)
                case CloseLink(link):
                    self._close(link.index)
                    self._failed.discard(link.index)
                    self._on_link_event("interface_removed", link)
                case JoinGroup() | LeaveGroup():
                    self._groups_changed.set()

    def _open(self, link: Link) -> bool:
        self._close(link.index)
        try:
            sockets = PacketSockets(link, self._filter)
        except OSError as problem:
            if link.index not in self._failed:
                log.warning("interface_failed", interface=link.name, error=problem)
                self._on_link_event("interface_failed", link)
            self._failed.add(link.index)
            self._wake_reopen.set()
            return False
        self._failed.discard(link.index)
        self._sockets[link.index] = sockets
        assert self._nursery is not None, "interfaces are known only while `run` runs"
        if sockets.arp is not None:
            self._nursery.start_soon(self._listen, sockets, sockets.arp, respond_arp)
        if sockets.ndp is not None:
            self._nursery.start_soon(self._listen, sockets, sockets.ndp, respond_ndp)
        return True

    def _close(self, index: int) -> None:
        self._groups_changed.set()  # also for sockets that replace these
        sockets = self._sockets.pop(index, None)
        if sockets is not None:
            sockets.close()
