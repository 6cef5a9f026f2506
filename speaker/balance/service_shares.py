"""Writes into the kernel which node gets which flows of each Service.

All changes of one call take effect in one moment.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from speaker.balance import conntrack, flows, ruleset, shares
from speaker.balance.nftables import Element, Elements, Kernel, Transaction
from speaker.balance.ruleset import FAMILIES, IPV4, IPV6, Family, node_id, service_key
from speaker.balance.shares import Weights

PROTOCOLS: Final = {"TCP": 6, "UDP": 17, "SCTP": 132}
_UDP: Final = PROTOCOLS["UDP"]
DEAD_TIME: Final = 60
"""Seconds without a packet after which a flow of a dead node is forgotten."""
HANDSHAKE: Final = 1.0
"""Seconds after its first packet in which a connection counts as open."""


@dataclass(frozen=True, slots=True)
class Port:
    """One port of a VIP."""

    address: str
    protocol: str
    port: int


@dataclass(frozen=True, slots=True)
class Share:
    """The nodes that get the flows of a port."""

    weights: Weights
    sticky: bool = False
    """True if all flows of a client go to one node."""


@dataclass(frozen=True)
class _Sets:
    """The elements of the sets that this module writes."""

    sets: Mapping[str, Elements] = field(default_factory=dict)
    modulus: int = 0
    tables: Mapping[bytes, Weights] = field(default_factory=dict)


class ServiceShares:
    """The shares of all Services in the kernel."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._kernel: Kernel | None = None
        self._written: _Sets | None = None
        """None before the first call.  Another process may have written the sets before."""
        self._open: Mapping[str, Elements] = {}
        """The flows that were open when `find_flows` was last called."""
        self.times: dict[bytes, float] = {}
        """The seconds until the kernel forgets each of them."""

    def are_there(self) -> bool:
        """Return whether the kernel has shares.  `nft flush ruleset` deletes them, for example."""
        with suppress(OSError):
            return any(Kernel.iterate(ruleset.TABLE, "written"))
        return False

    def write(self, wanted: Mapping[Port, Share]) -> None:
        """Replace the shares.  Raises OSError if the kernel refuses."""
        new, old = self._make_sets(wanted), self._written
        transaction = Transaction(ruleset.TABLE)
        if not self.are_there():
            old = None
            transaction.add("written", {ruleset.LEASE: b""})
            self._keep_connections(transaction, new)
        if old is None or old.modulus != new.modulus:
            for name, elements in new.sets.items():
                transaction.clear(name)
                transaction.add(name, elements)
            ruleset.add_choice(transaction, new.modulus)
        else:
            for name, elements in new.sets.items():
                before = old.sets[name]
                if elements is not before:
                    transaction.delete(
                        name, [key for key, value in before.items() if elements.get(key) != value]
                    )
                    transaction.add(
                        name, {key: value for key, value in elements.items() if before.get(key) != value}
                    )
        self._written = None  # unless the kernel accepts the transaction
        self._commit(transaction)
        self._written = new

    def _commit(self, transaction: Transaction) -> None:
        self._kernel = self._kernel or Kernel()
        self._kernel.commit(transaction)

    def _keep_connections(self, transaction: Transaction, new: _Sets) -> None:
        """Let nodes go on with the connections that they have served until now.

        If another program has deleted the table, this node remembers those of other nodes.
        """
        vips = {vip for family in FAMILIES for vip in new.sets[f"vips{family.name}"]}
        for name, known in conntrack.find_flows(vips, ruleset.MAX_FLOWS // 2).items():
            kept = {**dict.fromkeys(known, node_id(self._node)), **self._open.get(name, {})}
            with suppress(FileNotFoundError):
                for key, _ in Kernel.iterate(ruleset.TABLE, f"flows{name}"):
                    kept.pop(key, None)  # another speaker knows it better
            transaction.add(f"flows{name}", kept, ruleset.OPEN_TIME)

    def _make_sets(self, wanted: Mapping[Port, Share]) -> _Sets:
        weights = {share.weights for share in wanted.values()}
        modulus = shares.choose_modulus(len(weights))
        numbers = self._number(weights)
        sets: dict[str, dict[bytes, bytes]] = {
            f"{name}{family.name}": {} for family in FAMILIES for name in ("vips", "services", "sticky")
        }
        for port, share in wanted.items():
            family = IPV6 if ":" in port.address else IPV4
            address = socket.inet_pton(socket.AF_INET6 if family is IPV6 else socket.AF_INET, port.address)
            key = service_key(address, port.port, PROTOCOLS[port.protocol])
            sets[f"vips{family.name}"][address] = b""
            sets[f"{'sticky' if share.sticky else 'services'}{family.name}"][key] = numbers[share.weights]
        tables, old = {number: nodes for nodes, number in numbers.items()}, self._written
        if old is not None and (old.modulus, old.tables) == (modulus, tables):
            return _Sets({**sets, **{name: old.sets[name] for name in ruleset.SHARES}}, modulus, old.tables)
        first: dict[bytes, bytes] = {}
        second: dict[bytes, bytes] = {}
        for nodes, number in numbers.items():
            for at, (best, other) in enumerate(shares.divide(nodes, modulus)):
                row = number + _row(at)
                first[row] = node_id(best)
                if other:
                    second[row] = node_id(other)
        return _Sets({**sets, "first": first, "second": second}, modulus, tables)

    def _number(self, weights: set[Weights]) -> dict[Weights, bytes]:
        """Give each table a number.  A table keeps its number while it exists."""
        known = {nodes: number for number, nodes in self._written.tables.items()} if self._written else {}
        numbers = {nodes: known[nodes] for nodes in weights if nodes in known}
        used, free = {*numbers.values()}, 0
        for nodes in sorted(weights - numbers.keys()):
            while (number := _row(free := free + 1)) in used:
                pass
            numbers[nodes] = number
        return numbers

    def find_flows(
        self, vips: Collection[bytes], most: int = flows.MAX_FLOWS, *, begun: bool = False
    ) -> dict[str, Elements]:
        """Return the open flows of these VIPs, by IP version.

        `most`: return not more of each IP version, except for those that do not follow the shares.  `begun`:
        include flows of which only the first packet has come, if that was less than `HANDSHAKE` seconds ago.
        A flow can stay with a node that does not serve its Service any more, because an open TCP connection
        can still finish.  But UDP flows have no end, and neither has the affinity of a client.  So the kernel
        forgets those, and the flows of dead nodes.  Raises OSError if it refuses.
        """
        assert self._written is not None
        shortest = ruleset.NEW_TIME - (HANDSHAKE if begun else 0.0)
        self.times = {}
        self._open = {
            family.name: self._find(family, self._written, vips, most, shortest) for family in FAMILIES
        }
        return dict(self._open)

    def find_renewed(self) -> dict[str, Elements]:
        """Return the flows that have just replaced another one from the same port, by IP version.

        Raises OSError if the kernel refuses.
        """
        return {
            family.name: dict(Kernel.iterate(ruleset.TABLE, f"renewed{family.name}")) for family in FAMILIES
        }

    def _find(
        self, family: Family, written: _Sets, vips: Collection[bytes], most: int, shortest: float
    ) -> Elements:
        name = f"flows{family.name}"
        known = Kernel.read(ruleset.TABLE, name, ruleset.MAX_FLOWS)
        if not known:
            return {}
        tables = {**written.sets[f"services{family.name}"], **written.sets[f"sticky{family.name}"]}
        serving = {number: {node_id(node) for node, _ in table} for number, table in written.tables.items()}
        alive = {node for node, _ in Kernel.iterate(ruleset.TABLE, "alive")}
        found, lost = {}, []
        for key, element in known.items():
            number = tables.get(flows.service_of(family, key))
            if number is None:
                continue
            is_lost = element.value not in serving[number] and (
                flows.protocol_of(key) == _UDP or flows.is_client(family, key)
            )
            if is_lost or (element.value not in alive and element.left < ruleset.OPEN_TIME - DEAD_TIME):
                if element.left > ruleset.SOON:
                    lost.append(key)
            elif element.left > shortest and flows.vip_of(family, key) in vips:
                found[key] = element
        self._forget(name, lost)
        if len(found) > most:
            moved = {key for key in found if not self._follows(family, written, key, found[key].value)}
            latest = sorted(found, key=lambda key: (key in moved, found[key].left), reverse=True)
            found = {key: found[key] for key in latest[: max(most, len(moved))]}
        for key, element in found.items():  # of new ones, only the first packet has come
            self.times[key] = element.left if element.left > ruleset.NEW_TIME else ruleset.OPEN_TIME
        return {key: element.value for key, element in found.items()}

    def _follows(self, family: Family, written: _Sets, key: bytes, node: bytes) -> bool:
        """Return whether the shares send this flow to this node."""
        port = flows.service_of(family, key)
        if (number := written.sets[f"sticky{family.name}"].get(port)) is not None:
            key = flows.without_ports(family, key)
        else:
            number = written.sets[f"services{family.name}"][port]
        return written.sets["first"][number + _row(flows.hash_flow(key, written.modulus))] == node

    def _forget(self, name: str, lost: list[bytes]) -> None:
        while lost:
            transaction = Transaction(ruleset.TABLE)
            transaction.delete(name, lost)
            try:
                self._commit(transaction)
                break
            except FileNotFoundError:  # one has expired meanwhile
                left: dict[bytes, Element] = Kernel.read(ruleset.TABLE, name, ruleset.MAX_FLOWS)
                lost = [key for key in lost if key in left]


def _row(number: int) -> bytes:
    return number.to_bytes(4, sys.byteorder)
