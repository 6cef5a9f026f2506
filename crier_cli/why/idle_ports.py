"""Keeps the idle ports of a range from counting as faults in `crier why`.  Does no I/O.

FTP, TURN and RTP servers open a port of their range only for a session.  So such a port may refuse a test,
and have no clients.  A test without any reply is still a fault, because a firewall would drop sessions, too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

import msgspec

from crier.documents.lan_document import LanConnection
from crier.documents.port_ranges import find_on_demand_ports
from crier.documents.speaker_documents import CONNECTION_REFUSED
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.local_probe import LocalProbe
from crier.kube.model.service import Service
from crier_cli.why.client_path import TestsBySender
from crier_cli.why.port_table import PortRow


class IdlePorts:
    """Takes the refusals of a Service's ranges out of the test results, and then marks their rows."""

    def __init__(self, service: Service) -> None:
        self._on_demand = find_on_demand_ports(service)
        self._refused: set[tuple[str, int]] = set()

    def take_refusals(
        self, cluster: ClusterState, tests: TestsBySender, local: Sequence[LocalProbe]
    ) -> tuple[ClusterState, TestsBySender, Sequence[LocalProbe]]:
        """Return the remaining results of the serving nodes, of other nodes, and of this machine."""
        return (
            replace(cluster, speakers=tuple(map(self._take_from_speaker, cluster.speakers))),
            {sender: tuple(self._take_from_syns(results)) for sender, results in tests.items()},
            [replace(each, connections=tuple(self._take_from_syns(each.connections))) for each in local],
        )

    def _take_from_syns(self, results: Iterable[LanConnection]) -> Iterator[LanConnection]:
        for result in results:
            if result.refused and ("TCP", result.port) in self._on_demand:
                self._refused.add(("TCP", result.port))
            else:
                yield result

    def _take_from_speaker(self, speaker: Speaker) -> Speaker:
        if speaker.why is None:
            return speaker
        kept = []
        for test in speaker.why.connections:
            port = test.protocol, test.service_port if test.is_to_pod else test.port
            if port not in self._on_demand:
                kept.append(test)
            elif test.error == CONNECTION_REFUSED:
                self._refused.add(port)
            elif test.error or test.protocol == "TCP":  # the ICMP rate limit hides most refusals of datagrams
                kept.append(test)
        return replace(speaker, why=msgspec.structs.replace(speaker.why, connections=tuple(kept)))

    def mark(self, rows: Iterable[PortRow]) -> list[PortRow]:
        """Return the rows with their `range_state`."""
        groups = defaultdict[tuple[str, str], list[PortRow]](list)
        for row in rows:
            is_refused = (row.protocol, row.port) in self._refused
            groups[row.address, row.protocol].append(replace(row, range_state="closed" if is_refused else ""))
        return [row for group in groups.values() for row in self._mark_idle(group)]

    def _mark_idle(self, rows: Sequence[PortRow]) -> Iterator[PortRow]:
        """Mark the ports of one address and protocol that need no proof, because another one works.

        A few closed ports among many open ones look more like a mistake, so they stay unconfirmed.
        """
        in_range = {row for row in rows if (row.protocol, row.port) in self._on_demand}
        closed = {row for row in in_range if row.range_state == "closed"}
        listening = {
            row for row in in_range - closed if "ok" in (row.this_machine, row.other_nodes, row.serving_nodes)
        }
        is_mostly_open = len(listening) > len(closed)
        has_working_port = any(row.is_proven for row in rows)
        for row in rows:
            is_suspect = row.has_failed or "inconclusive" in (row.this_machine, row.clients)
            is_unused = row in in_range and not row.is_proven and not is_suspect
            is_idle = is_unused and has_working_port and not is_mostly_open
            yield replace(row, range_state="idle") if is_idle else row
