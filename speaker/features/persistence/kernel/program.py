"""The speaker's access to the loaded BPF program of connection persistence: reads and writes its maps.

The program forwards packets to the node that has their flow.  The speaker writes its settings, the VIPs and
the peers, and renews its *lease*: the time at which the program stops working without a speaker.  The speaker
also sends numbered *test* frames, which show whether a peer's program is reachable, and whose replies the
program records in the map `tests`.

`bpf/shared.h` defines the entries.  The methods raise OSError if the kernel refuses.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from crier.net.conntrack import FlowTuple
from crier.net.ebpf.calls import Map, Program
from crier.ops.dicts import find_changed_keys
from speaker.features.persistence.kernel import hints, layout
from speaker.features.persistence.kernel.keys import Entries, flow_key, index_key
from speaker.features.persistence.kernel.layout import (
    Answer,
    Arrival,
    Counters,
    FlowKey,
    Limits,
    Mode,
    Rate,
    Traffic,
)
from speaker.features.persistence.kernel.loader import Descriptors
from speaker.features.persistence.kernel.node_ids import node_id

SECOND: Final = 1_000_000_000
"""The program counts in nanoseconds."""
SPEAKER_TIMEOUT: Final = 3
"""Seconds after the last `renew_lease` at which the program assumes that the speaker is down, and begins to
test the other nodes by itself.
"""
WRITE_ORDER: Final = (
    *("members", "listening", "peers", "orders", "traffic", "links"),
    *("shares", "sharing", "ports", "ping_ranges", "senders", "untranslated", "vips"),
    *("subnets", "attempts"),
)
"""The maps that the speaker fills.  An entry refers only to maps that come earlier."""
_WITH_HINTS: Final = frozenset({"vips", "ports", "senders", "untranslated"})
"""The maps from which the map `hints` is built, a prefilter that saves the program most look-ups."""
_ONLY_KEY: Final = index_key(0)
"""The key in a map with one entry."""


def limit_rate(per_second: float, at_once: int) -> bytes:
    """Return an encoded rate limit with a burst of `at_once` events."""
    interval = round(SECOND / per_second)
    return Rate(interval, interval * at_once).pack()


@functools.cache
def make_settings(node: str, connection_wait: int, *, spreads: bool) -> layout.Settings:
    """Return the settings of a program in standby.  docs/internals/persistence.md explains the limits.

    In standby, the program only learns flows.  `connection_wait`: the seconds for which connections wait for
    a silent node.  `spreads`: a VIP's new connections are spread over several nodes (`--balance`).
    """
    return layout.Settings(
        node=node_id(node),
        # Packets that are sent to peers in search of their flow.
        questions=limit_rate(20_000, 250_000),
        # New flows and searches for each UDP port.
        udp_port=limit_rate(1_000, 20_000),
        # New connections.  Above this rate, the cache of recent ones may forget one too early.
        handshakes=limit_rate(8_000, 16_000),
        pings=limit_rate(1_000, 1_000),
        connection_wait=connection_wait,
        open_time=86400,
        half_closed_time=3600,  # both as kube-proxy sets them for conntrack
        mode=Mode.STANDBY,
        spreads=spreads,
    )


class Copy(NamedTuple):
    """One of two identical copies of the program.  To get ahead of a network plugin's program on a tc hook,
    the speaker attaches the spare copy in front and then detaches the other, so no frame misses both.
    """

    ingress: Program
    egress: Program


class PersistenceProgram:
    """The maps and the two copies of the loaded program.

    `write` may take a second, so call it in a thread.  The other methods take microseconds.
    """

    def __init__(self, descriptors: Descriptors) -> None:
        self.maps = {name: Map(fd) for name, fd in descriptors.maps.items()}
        self.copies = [
            Copy(Program(each["crier_ingress"]), Program(each["crier_egress"])) for each in descriptors.copies
        ]
        self._injector = Program(descriptors.copies[0]["crier_inject"])
        self._written: dict[str, Entries] = {}
        """The entries that each map has since the last successful `write`."""

    # ------------------------------------------------------------------------------------------------ writes

    def read_settings(self) -> layout.Settings:
        return layout.Settings.unpack(self._read_only_entry("settings"))

    def write_settings(self, settings: layout.Settings) -> None:
        self.maps["settings"].put(_ONLY_KEY, settings.pack())

    def renew_lease(self, settings: layout.Settings, lease: int) -> None:
        """Say that the speaker runs, and let the program work for `lease` seconds from now."""
        now = time.monotonic_ns()
        self.write_settings(settings._replace(speaker_until=now + SPEAKER_TIMEOUT * SECOND))
        self.maps["lease"].put(_ONLY_KEY, (now + lease * SECOND).to_bytes(8, "little"))

    def end_lease(self) -> None:
        self.maps["lease"].put(_ONLY_KEY, bytes(8))

    def has_written(self, contents: Mapping[str, Entries]) -> bool:
        """Return whether `write` has written these entries last."""
        return contents.items() <= self._written.items()

    def write(self, contents: Mapping[str, Entries]) -> None:
        """Let these maps have exactly these entries.  A short value is filled with zeros.

        Unless a map is too full, additions come before deletions, so no entry refers to a missing one.
        """
        names = [
            name for name in WRITE_ORDER if name in contents and contents[name] is not self._written.get(name)
        ]
        are_all_known = all(name in self._written for name in _WITH_HINTS.intersection(names))
        before = {name: self._take_written(name) for name in names}
        changed = {name: find_changed_keys(before[name], contents[name]) for name in names}
        for name in names:
            self._add(self.maps[name], before[name], contents[name], changed[name])
        # `hints` depends on the keys, and for `ports` on the values.
        if not are_all_known or any(
            name == "ports" or key not in before[name] or key not in contents[name]
            for name in _WITH_HINTS.intersection(names)
            for key in changed[name]
        ):
            self._write_hints(contents)
        for name in reversed(names):
            for key in changed[name]:
                if key not in contents[name]:
                    self.maps[name].delete(key)
            self._written[name] = contents[name]

    def _write_hints(self, contents: Mapping[str, Entries]) -> None:
        entries = {
            name: contents[name] if name in contents else self.maps[name].read() for name in _WITH_HINTS
        }
        self.maps["hints"].put(_ONLY_KEY, hints.build(**entries))

    def _take_written(self, name: str) -> Entries:
        """Return the entries of a map.  They are read from the kernel at first, and after an error."""
        written = self._written.pop(name, None)
        return self.maps[name].read() if written is None else written

    @staticmethod
    def _add(target: Map, before: Entries, wanted: Entries, changed: AbstractSet[bytes]) -> None:
        if len(before) + len(wanted) > target.max_entries:  # there may be no room for both
            for key in before.keys() - wanted.keys():
                target.delete(key)
        for key in changed:
            if (value := wanted.get(key)) is not None and before.get(key) != value:
                target.put(key, value.ljust(target.value_size, b"\0"))

    # ------------------------------------------------------------------------------------------------- tests

    def expect_reply(self, test: int) -> None:
        """Make the program record the reply to the test frame with this number."""
        self.maps["tests"].put(test.to_bytes(4), b"\0")

    def read_replies(self) -> dict[int, Answer]:
        """Return the replies that have arrived, by the numbers of their tests."""
        return {
            int.from_bytes(keys[4 * at : 4 * at + 4]): Answer(reply)
            for keys, values in self.maps["tests"].read_batches()
            for at, reply in enumerate(values)
            if reply != Answer.NONE
        }

    def find_replied_tests(self) -> set[int]:
        return set(self.read_replies())

    def forget_tests(self, tests: Iterable[int]) -> None:
        for test in tests:
            self.maps["tests"].delete(test.to_bytes(4))

    def forget_all_tests(self) -> None:
        self.forget_tests(map(int.from_bytes, self.maps["tests"].read()))

    def inject(self, interface: int, frame: bytes) -> None:
        """Let a frame arrive on an interface, as if it came from the LAN."""
        # The injector reads the interface from the field `cb` of `struct __sk_buff`, which is at byte 48.
        before_cb = bytes(48)
        self._injector.run(frame, context=before_cb + index_key(interface))

    # ------------------------------------------------------------------------------------------------- reads

    def _read_only_entry(self, name: str) -> bytes:
        value = self.maps[name].get(_ONLY_KEY)
        assert value is not None, "an array has all its entries"
        return value

    def read_counters(self) -> Counters:
        of_cpus = layout.COUNTERS.iter_unpack(self._read_only_entry("counters"))
        return Counters(*map(sum, zip(*of_cpus, strict=True)))

    def read_traffic(self) -> dict[bytes, Traffic]:
        """Return the connections and packets that `--balance` has given to each node."""
        counters = self.read_counters()
        others = {
            node: Traffic(*map(sum, zip(*layout.TRAFFIC.iter_unpack(value), strict=True)))
            for node, value in self.maps["traffic"].read().items()
        }
        return others | {self.read_settings().node: Traffic(counters.own_connections, counters.own_packets)}

    def take_untranslated(self) -> dict[bytes, FlowKey]:
        """Return and clear the record of pods whose packets have left without egress SNAT.

        Each pod comes with one such flow, whose `client` is the pod, and whose `vip` is the destination.
        """
        pods = self.maps["untranslated"]
        found = {pod: FlowKey.unpack(flow) for pod, flow in pods.read().items() if any(flow)}
        for pod in found.keys() & self._written.get("untranslated", {}).keys():
            pods.put(pod, bytes(pods.value_size))
        return found

    def find_reply(self, flow: FlowKey) -> Arrival | None:
        """Return the last reply or ICMP error that has reached this node's interface, if the cache has it."""
        # `unclaimed` caches the last packet of flows without an entry, such as the replies to egress SNAT.
        value = self.maps["unclaimed"].get(flow.pack())
        return None if value is None else Arrival.unpack(value)

    def is_provisional(self, flow: FlowTuple) -> bool:
        """Return whether this node has begun to serve a UDP flow while a peer was silent (provisional.h)."""
        value = self.maps["streams"].get(flow_key(flow).pack())
        return value is not None and bool(layout.Flow.unpack(value).flags & layout.FlowFlag.PROVISIONAL)

    def were_replies_hidden(self) -> bool:
        """Return whether a client has got a SYN-ACK in the last hour that the program has not seen."""
        return Limits.unpack(self._read_only_entry("limits")).hides_until > time.monotonic_ns()

    def was_flow_table_full(self) -> bool:
        """Return whether a connection has found no room in the last seconds."""
        return Limits.unpack(self._read_only_entry("limits")).full_until > time.monotonic_ns()
