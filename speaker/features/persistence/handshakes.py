"""Lets the BPF program count the clients' SYNs for some ports, and reads the counters.

`kernel/bpf/handshakes.h` counts.  The serving tests choose the ports, and judge the numbers.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from itertools import islice

from crier.inspect.move_tests import Tally
from speaker.features.persistence.kernel.keys import port_key
from speaker.features.persistence.kernel.program import PersistenceProgram
from speaker.ipc.messages import TcpPort


class HandshakeCounters:
    """Keeps the ports in the map `handshakes`.  A port's counters begin at 0 when it is added."""

    def __init__(self) -> None:
        self._watched: Collection[TcpPort] | None = None
        self._ports_by_key: dict[bytes, TcpPort] = {}

    def read(self, program: PersistenceProgram, ports: Collection[TcpPort]) -> dict[TcpPort, Tally]:
        """Watch exactly these ports, and return the counters of those that have had a client."""
        with suppress(OSError):  # the next call tries again
            if ports is not self._watched:
                fitting = islice(ports, program.maps["handshakes"].max_entries)
                self._ports_by_key = {port_key(port.address, "TCP", port.number): port for port in fitting}
                program.write({"handshakes": dict.fromkeys(self._ports_by_key, b"")})
                self._watched = ports
            counters = program.read_handshakes(self._ports_by_key)
            return {self._ports_by_key[key]: Tally(syns, syns - accepted) for key, syns, accepted in counters}
        return {}
