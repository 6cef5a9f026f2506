"""Tells the kernel which nodes can get flows of VIPs, and at which hardware addresses.

The rules in `speaker/balance/ruleset.py` do the rest.  The control plane adds the Services to them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from crier.ops import logs
from memberlist import Node
from speaker.balance import ruleset
from speaker.balance.nftables import Elements, Kernel, Transaction
from speaker.balance.ruleset import node_id
from speaker.dataplane import member_metadata
from speaker.dataplane.away_nodes import AwayNodes, Target
from speaker.dataplane.flow_exchange import FlowExchange
from speaker.dataplane.gossip import Gossip
from speaker.dataplane.l2.links import Link, Subnet
from speaker.dataplane.l2.subnets import Subnets
from speaker.dataplane.member_metadata import Ability, MemberMetadata

log = logs.get(__name__)

LEASE_MARGIN: Final = 120
"""Seconds for which the rules work longer than a node keeps its VIPs without its speaker."""
RENEW_INTERVAL: Final = 30.0
"""Seconds between two renewals of the lease."""
CHECK_INTERVAL: Final = 1.0
"""Seconds between two looks at whether the rules are still there."""
SETS: Final = ("members", "macs", "reached", "own", "alive", "began")
"""The sets that this module writes."""
_IPV4: Final = 4


@dataclass(frozen=True, slots=True)
class Neighbour:
    """The interfaces of another node."""

    macs: tuple[bytes, ...] = ()
    addresses: tuple[bytes, ...] = ()
    """For each of `macs`, an IP address of that interface; b"" if it is unknown."""
    doubtful: AbstractSet[bytes] = frozenset()
    """Those of `macs` that get no new flows.  Open ones go on, because the interface may work."""

    @classmethod
    def of(cls, metadata: MemberMetadata, answering: Iterable[Target] | None) -> Neighbour:
        """Describe a member.  `answering`: where its kernel answers if its speaker is away, else None."""
        doubtful = set[bytes]()
        if answering is not None:
            doubtful = set(metadata.macs) - {target.mac for target in answering}
        if metadata.unable:  # an interface is missing, so `_find_mac` would guess another one
            pairs = zip(metadata.macs, metadata.addresses, strict=False)
            doubtful.update(mac for mac, address in pairs if len(address) != _IPV4)
        return cls(metadata.macs, metadata.addresses, doubtful)


@dataclass(frozen=True)
class Places:
    """The elements of the sets that say where the nodes are."""

    sets: Mapping[str, Elements] = field(default_factory=dict)

    @classmethod
    def of(
        cls,
        node: str,
        links: Iterable[Link],
        subnets: Subnets,
        neighbours: Mapping[str, Neighbour],
        alive: Iterable[str],
    ) -> Places:
        """Find the hardware address of each node on each interface.

        `alive`: the nodes whose kernels work, this one included.
        """
        macs: dict[bytes, bytes] = {}
        links = tuple(links)
        reached = {_index(link) + node_id(node): b"" for link in links}
        for name, neighbour in neighbours.items():
            for link in links:
                if mac := _find_mac(link, subnets, neighbour):
                    macs[_index(link) + node_id(name)] = mac
                    if mac not in neighbour.doubtful:
                        reached[_index(link) + node_id(name)] = b""
        members = {mac: b"" for neighbour in neighbours.values() for mac in neighbour.macs}
        return cls(
            {
                "members": members,
                "macs": macs,
                "reached": reached,
                "own": {_index(link): link.mac for link in links},
                "alive": {node_id(name): b"" for name in {*alive, node}},
                "began": {node_id(name): b"" for name in {*neighbours, node}},
            }
        )


def _index(link: Link) -> bytes:
    return link.index.to_bytes(4, sys.byteorder)


def _find_mac(link: Link, subnets: Subnets, neighbour: Neighbour) -> bytes:
    """Return the hardware address at which an interface of this node reaches another node, or b""."""
    unknown = b""
    for mac, address in zip(neighbour.macs, neighbour.addresses, strict=False):
        if len(address) == _IPV4:
            if any(
                link.name in names and subnet.size == _IPV4 and Subnet.of(address, subnet.prefix) == subnet
                for subnet, names in subnets.interfaces.items()
            ):
                return mac
        elif address:
            unknown = unknown or mac  # a link-local address does not say to which network it belongs
    return unknown


def change(before: Places, after: Places) -> Transaction:
    """Return the transaction that leads from one state to the next."""
    transaction = Transaction(ruleset.TABLE)
    for name, wanted in after.sets.items():
        known = before.sets.get(name, {})
        if gone := [key for key, value in known.items() if wanted.get(key) != value]:
            transaction.delete(name, gone)
        if new := {key: value for key, value in wanted.items() if known.get(key) != value}:
            transaction.add(name, new)
    return transaction


class Balancer:
    """Keeps the sets of nodes up to date."""

    def __init__(self, node: str, stand_in_time: float) -> None:
        """Create the rules.  If the kernel refuses them, log the reason, and do nothing from then on.

        `stand_in_time`: longest time in seconds that a node keeps its VIPs without its speaker.
        """
        self._node = node
        self._lease = int(stand_in_time) + LEASE_MARGIN
        self._places = Places()
        self._alive: AbstractSet[str] = frozenset()
        self._attached: dict[str, int] = {}
        """The interfaces whose frames the rules see, and their indexes."""
        self.serves = False
        """True if this node's kube-proxy works."""
        self.outdated: frozenset[str] = frozenset()
        """The nodes without a speaker whose kernels still send connections to a dead node.  They lose their
        VIPs, which ends no connection."""
        self.problem = ""
        """The reason why the kernel refuses the rules; "" if it accepts them."""
        self._kernel: Kernel | None = None
        self.flows = FlowExchange(node)
        self.restored: Callable[[], None] = lambda: None
        """Called after this module has restored the rules.  Those of the control plane are still missing."""
        try:
            self._kernel = Kernel()
            self._create(self._kernel)
        except OSError as problem:
            self.problem = f"nftables: {problem.strerror}"
            log.error("balancing_not_possible", why=self.problem)
            self.close()

    @property
    def abilities(self) -> Ability:
        """`Ability.BALANCES` if this node serves flows that other nodes pass on."""
        if self._kernel is None:
            return Ability(0)
        return Ability.STORES_FLOWS | (Ability.BALANCES if self.serves else Ability(0))

    def _create(self, kernel: Kernel) -> None:
        create = Transaction(ruleset.TABLE)
        ruleset.create(create, self._node)
        try:
            kernel.commit(create)
        except OSError:  # perhaps because of the table of another version
            delete = Transaction(ruleset.TABLE)
            delete.add_table()
            delete.delete_table()
            kernel.commit(delete)
            kernel.commit(create)
        # An earlier speaker's nodes count until this one knows the members.
        self._places = Places({name: dict(kernel.iterate(ruleset.TABLE, name)) for name in SETS})
        # If this node had rules before, its kube-proxy has probably not stopped together with the speaker.
        self.serves = node_id(self._node) in self._places.sets["alive"]
        self.renew()

    def close(self) -> None:
        """Finish, and close the socket.  The kernel keeps the rules, so that open connections go on."""
        self.flows.close()
        if self._kernel is not None:
            self._kernel.close()
            self._kernel = None

    async def run(self) -> None:
        """Renew the lease of the rules regularly, and restore them if they are gone.  Never returns."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.flows.run)
            nursery.start_soon(self._renew_regularly)

    async def _renew_regularly(self) -> None:
        renewed = trio.current_time()
        while True:
            await trio.sleep(CHECK_INTERVAL)
            if trio.current_time() >= renewed + RENEW_INTERVAL or not self._has_rules():
                self.renew()
                renewed = trio.current_time()

    def has_shares(self) -> bool:
        """Return whether the control plane has written the shares, or cannot write any."""
        with suppress(OSError):
            return self._kernel is None or any(Kernel.iterate(ruleset.TABLE, "written"))
        return False

    def _has_rules(self) -> bool:
        """Return whether the kernel still has the table.  `nft flush ruleset` deletes it, for example."""
        with suppress(OSError):
            return self._kernel is None or any(Kernel.iterate(ruleset.TABLE, "lease"))
        return False

    def renew(self) -> None:
        """Let the rules work for some more minutes."""
        transaction = Transaction(ruleset.TABLE)
        transaction.clear("lease")
        transaction.add("lease", {ruleset.LEASE: b""}, self._lease)
        self._commit(transaction)

    def update(
        self, links: Iterable[Link], subnets: Subnets, members: Iterable[Node], away: AwayNodes
    ) -> bool:
        """Apply the newest state of the interfaces, gossip members and nodes without a speaker.

        Return whether more nodes are outdated than before.
        """
        if self._kernel is None:
            return False
        links = tuple(links)
        self._attach(links)
        neighbours = {
            name: Neighbour(tuple(each.mac for each in targets), tuple(each.address for each in targets))
            for name in away.nodes
            if (targets := away.targets(name))
        }
        speakers: set[str] = set()
        for member in members:
            metadata = member_metadata.read(member.meta)
            if member.reachable and Ability.STORES_FLOWS in member_metadata.find_abilities(member.meta):
                speakers.add(member.name)
            if member.name != self._node and metadata.macs:
                answering = away.targets(member.name) if member.name in away.nodes else None
                neighbours[member.name] = Neighbour.of(metadata, answering)
        self.flows.update_members(speakers)
        alive = {*away.present, *away.nodes}
        has_died = not self._alive <= alive
        before, self._alive = self.outdated, alive
        self.outdated = frozenset(away.nodes.keys() if has_died else away.nodes.keys() & before)
        places = Places.of(self._node, links, subnets, neighbours, alive)
        if places != self._places and self._commit(change(self._places, places)):
            self._places = places
        return not self.outdated <= before

    def _attach(self, links: Iterable[Link]) -> None:
        """Let the rules see the frames of each interface.

        The kernel removes the chain of an interface together with the interface.
        """
        wanted = {link.name: link.index for link in links}
        for name, index in wanted.items():
            if self._attached.get(name) != index:
                transaction = Transaction(ruleset.TABLE)
                ruleset.attach(transaction, name)
                if not self._commit(transaction):
                    return  # try again at the next change
        self._attached = wanted

    async def tell(self, gossip: Gossip, messages: Sequence[bytes], is_complete: bool) -> None:
        """Tell the other speakers open flows.  Wait until they know them only if these are all."""
        if is_complete:
            await self.flows.send(gossip, messages)
        else:
            self.flows.send_later(gossip, messages)

    def hear(
        self, payload: bytes, owned: Callable[[], Iterable[str]], answer: Callable[[str, bytes], None]
    ) -> bool:
        """Handle a message of another speaker.  See `FlowExchange.receive`."""
        return self.flows.receive(payload, owned, answer)

    def _commit(self, transaction: Transaction) -> bool:
        if self._kernel is None:
            return False
        try:
            self._kernel.commit(transaction)
        except FileNotFoundError:
            self._restore(self._kernel)
            return False
        except OSError as problem:
            log.warning("balancing_not_updated", why=problem.strerror)
            return False
        return True

    def _restore(self, kernel: Kernel) -> None:
        """Create the rules again, because another program has deleted them (`nft flush ruleset`)."""
        were_deleted = not self._has_rules()
        transaction = Transaction(ruleset.TABLE)
        ruleset.create(transaction, self._node)
        for name in self._attached:
            ruleset.attach(transaction, name)
        for name, elements in self._places.sets.items():
            transaction.clear(name)
            transaction.add(name, elements)
        transaction.clear("lease")
        transaction.add("lease", {ruleset.LEASE: b""}, self._lease)
        try:
            kernel.commit(transaction)
        except OSError as problem:
            log.warning("balancing_not_updated", why=problem.strerror)
        else:
            if were_deleted:
                self.restored()
