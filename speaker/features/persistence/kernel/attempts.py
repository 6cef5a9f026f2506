"""Lets the BPF program count the clients' attempts on some ports, and reads what it has counted since.

`bpf/attempts.h` defines the counters.  `speaker/features/clients/` chooses the ports, and judges the numbers.
The methods raise OSError.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from itertools import islice
from typing import Final

from crier.documents.port_clients import Port
from speaker.features.persistence.kernel.keys import port_key, to_16_bytes
from speaker.features.persistence.kernel.layout import ATTEMPTS, Attempts, Subnet
from speaker.features.persistence.kernel.program import PersistenceProgram

MAX_SINGLE_LOOKUPS: Final = 16
"""A batch visits all buckets of a hash table, even of an empty one.  So many lookups cost less."""
_COUNTER_RANGE: Final = 2**32
_UNUSED: Final = bytes(ATTEMPTS.size)


class AttemptCounters:
    """Fills and reads the map `attempts`.  A port's counters begin at 0 when it is added."""

    def __init__(self, program: PersistenceProgram) -> None:
        self._program, self._table = program, program.maps["attempts"]
        self._ports_by_key: dict[bytes, Port] = {}
        self._last_values: dict[bytes, bytes] = {}
        self.watch((), ())  # an earlier instance may have left counters

    def watch(self, ports: Iterable[Port], subnets: Iterable[str]) -> None:
        """Count on the first ports that fit.  Clients in `subnets` are on the LAN.  May take 0.1 s."""
        by_key = {port_key(*port): port for port in islice(ports, self._table.max_entries)}
        subnet_keys = islice(map(_make_subnet_key, subnets), self._program.maps["subnets"].max_entries)
        self._program.write(
            {"attempts": dict.fromkeys(by_key, b""), "subnets": dict.fromkeys(subnet_keys, b"")}
        )
        self._ports_by_key = by_key
        self._last_values = {key: value for key, value in self._last_values.items() if key in by_key}

    def take_increases(self) -> dict[Port, Attempts]:
        """Return by how much the counters have grown since the last call, for each port where they have."""
        increases = {}
        for key, value in self._read_entries():
            if value != (last := self._last_values.get(key, _UNUSED)) and key in self._ports_by_key:
                self._last_values[key] = value
                increases[self._ports_by_key[key]] = _subtract(value, last)
        return increases

    def _read_entries(self) -> Iterator[tuple[bytes, bytes]]:
        if len(self._ports_by_key) <= MAX_SINGLE_LOOKUPS:
            yield from ((key, self._table.get(key) or _UNUSED) for key in self._ports_by_key)
            return
        key_size, size = self._table.key_size, ATTEMPTS.size
        for keys, values in self._table.read_batches():
            for at in range(len(values) // size):
                yield keys[at * key_size : (at + 1) * key_size], values[at * size : (at + 1) * size]


def _subtract(value: bytes, earlier: bytes) -> Attempts:
    pairs = zip(ATTEMPTS.unpack(value), ATTEMPTS.unpack(earlier), strict=True)
    return Attempts(*((new - old) % _COUNTER_RANGE for new, old in pairs))


def _make_subnet_key(subnet: str) -> bytes:
    network = ip_network(subnet)
    bits = 128 - (network.max_prefixlen - network.prefixlen)
    return Subnet(bits, to_16_bytes(network.network_address.packed)).pack()
