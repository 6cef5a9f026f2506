"""Writes the rules and the elements of their sets into the kernel.  Without a change, it commits nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import closing, suppress
from itertools import islice
from typing import Final

from crier.net.nftables import INET, Elements, Kernel, Transaction
from speaker.connections import conntrack, ruleset
from speaker.connections.ruleset import Rules
from speaker.connections.sets import COUNTERS, FAMILIES, SETS, Contents, number

TABLE: Final = "crier"
"""The name of both tables: of the one that sees the frames, and of the one that drops stray packets."""
_OLDER_TABLE: Final = "crier-balance"
_IN_BOTH: Final = ("lease", "vips4", "vips6")
MAX_ADOPTED: Final = 1 << 18
"""Largest number of connections that `adopt` adds for each IP version.  They count as the pod's memory."""
_CHUNK: Final = 1 << 14


class Table:
    """The methods that write can wait for seconds, so call them in a thread, and only one at a time."""

    def __init__(self) -> None:
        """Open the sockets.  Raises OSError without nftables, or without the capability NET_ADMIN."""
        self._writer, self._reader = Kernel(), Kernel()
        self._rules: Rules | None = None
        self._written: Contents = {}

    def close(self) -> None:
        self._writer.close()
        self._reader.close()

    def read(self, name: str) -> dict[bytes, bytes]:
        """Return the elements of a set; none if the table is missing."""
        with suppress(OSError):
            return {element.key: element.value for element in self._reader.read(TABLE, name)}
        return {}

    def read_packets(self, name: str) -> dict[bytes, int]:
        """Return the number of packets that each element of a set has counted."""
        with suppress(OSError):
            return {element.key: element.packets for element in self._reader.read(TABLE, name)}
        return {}

    def read_counters(self) -> dict[str, int]:
        with suppress(OSError):
            return self._reader.read_counters(TABLE)
        return {}

    def works(self) -> bool:
        """Return whether the rules exist, and their lease has not ended."""
        return bool(self.read("lease"))

    def has(self, rules: Rules, contents: Mapping[str, Elements]) -> bool:
        """Return whether `write` has written these rules and elements last."""
        return rules == self._rules and contents.items() <= self._written.items()

    def write(self, rules: Rules, contents: Mapping[str, Elements], lease: int = 0) -> None:
        """Apply the rules and the elements of these sets, all in one moment.  Raises OSError.

        `lease`: let the rules work for so many seconds from now; 0: do not change that.
        """
        frames, strays = Transaction(TABLE), Transaction(TABLE, INET)
        for name, wanted in contents.items():
            for transaction in (frames, strays) if name in _IN_BOTH else (frames,):
                _change(transaction, name, self._written.get(name), wanted)
        for transaction in (frames, strays) if lease else ():
            transaction.clear("lease")
            transaction.add("lease", {number(index): b"" for index, _ in rules.links}, lease)
        # after an error, write everything again
        before, has_rules = self._written, rules == self._rules
        self._rules, self._written = None, {}
        if has_rules:
            self._writer.commit(frames, strays)
        else:
            try:
                self._writer.commit(*self._create(rules, egress=True), frames, strays)
            except OSError:
                self._writer.commit(*self._create(rules, egress=False), frames, strays)
        self._rules, self._written = rules, {**before, **contents}

    def _create(self, rules: Rules, *, egress: bool) -> tuple[Transaction, ...]:
        """Create the tables, or replace their rules.  The elements of the sets stay."""
        frames, strays = Transaction(TABLE), Transaction(TABLE, INET)
        for transaction in (frames, strays):
            transaction.add_table()
            transaction.clear_rules()
        for name in self._writer.read_chains(TABLE):
            frames.delete_chain(name)
        for each in SETS:
            for transaction in (frames, strays) if each.name in _IN_BOTH else (frames,):
                transaction.add_set(each)
        for name in COUNTERS:
            frames.add_counter(name)
        ruleset.add_rules(frames, rules, egress=egress)
        ruleset.add_stray_rules(strays)
        older = Transaction(_OLDER_TABLE)  # it would go on with old shares, also to dead nodes
        older.delete_table()
        return older, frames, strays

    def delete(self) -> None:
        """Delete the tables, also that of older versions.  Raises OSError."""
        tables = Transaction(TABLE), Transaction(TABLE, INET), Transaction(_OLDER_TABLE)
        for each in tables:
            each.delete_table()
        self._rules, self._written = None, {}
        self._writer.commit(*tables)

    def adopt(self, seconds: int) -> None:
        """Add the connections to VIPs that are older than the rules to `mine`.  Raises OSError."""
        for family in FAMILIES:
            keys = iter(
                conntrack.find_connections(family, self._written.get(f"vips{family.name}", {}), MAX_ADOPTED)
            )
            while chunk := dict.fromkeys(islice(keys, _CHUNK), b""):
                transaction = Transaction(TABLE)
                transaction.add(f"mine{family.name}", chunk, seconds)
                self._writer.commit(transaction)


def _change(transaction: Transaction, name: str, before: Elements | None, wanted: Elements) -> None:
    """Add the requests that lead from one state of a set to the next.  `before` None: it is unknown."""
    if before is None:
        transaction.clear(name)
        transaction.add(name, wanted)
    elif before is not wanted:
        transaction.delete(name, [key for key, value in before.items() if wanted.get(key) != value])
        transaction.add(name, {key: value for key, value in wanted.items() if before.get(key) != value})


def count_connections() -> dict[bytes, int]:
    """Return the number of open connections that this node serves, by VIP.  Raises OSError.

    This takes seconds for a million of them.
    """
    found = Counter[bytes]()
    with closing(Kernel()) as kernel:
        for family in FAMILIES:
            vip = slice(family.length + 4, 2 * family.length + 4)
            found.update(element.key[vip] for element in kernel.read(TABLE, f"mine{family.name}"))
    return found
