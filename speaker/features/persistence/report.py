"""Builds the `/status` texts and the metrics of connection persistence and `--balance`.

One BPF program does both.  It forwards a packet of an unknown flow to the other nodes in turn, until one has
the flow.  The metrics call that a *search*, each of its frames a *question*, and the copy of a UDP datagram
that is kept meanwhile a *spare*.  A *path* is another node's MAC address that has returned a test frame.
With `--balance`, a node's *share* is its part of the new flows.  In metrics and JSON, persistence is called
`keep` and `keeping`.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Final

from crier.documents.bpf_problems import BpfProblem, ProblemCode
from crier.documents.speaker_documents import BalancingStatus, KeepingStatus
from crier.ops.metrics import Family, Reported, unlabeled_metric
from crier.ops.text import short_list
from speaker.features.persistence.kernel.layout import Counters
from speaker.features.persistence.kernel.node_ids import node_id
from speaker.features.persistence.manager import ProgramManager
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.settings import Settings

MAP_OF_FLOW_SET: Final = {
    "opening": "recent",  # in the handshake
    "mine": "connections",  # served by this node
    "closing": "recent",  # closed, but the last ACK may still come
    "moved": "connections",  # served by another node
    "streams": "streams",  # UDP
    "clients": "clients",  # session affinity
    "fragments": "fragments",  # fragmented packets that go to another node
}
"""For each value of the metrics' label `set`, which is a kind of flow, the BPF map that stores such flows."""
_NO_PROBLEM: Final = BpfProblem(code="", text="")


class Report:
    """Builds the status and the metrics of connection persistence and of balancing."""

    def __init__(self, settings: Settings, dataplane: DataPlaneState, manager: ProgramManager) -> None:
        self._settings = settings
        self._dataplane = dataplane
        self._manager = manager

    def describe_persistence(self, connections: dict[str, int] | None = None) -> KeepingStatus:
        if not self._settings.keep_connections:
            return KeepingStatus(connections=connections)
        code, text, silent = self._explain_not_working() or self._find_partial_failure() or _NO_PROBLEM
        return KeepingStatus(
            enabled=True,
            problem=text,
            connections=connections,
            silent=silent,
            code=code,
            limits_pings=self._settings.answer_pings is None,
        )

    def describe_balancing(self) -> BalancingStatus:
        if not self._settings.balance:
            return BalancingStatus()
        code, text, silent = self._explain_not_working() or self._find_missing_shares() or _NO_PROBLEM
        return BalancingStatus(enabled=True, problem=text, silent=silent, code=code)

    def _explain_not_working(self) -> BpfProblem | None:
        """Return why the program does not work; None if it does."""
        manager = self._manager
        if not self._dataplane.hello.membership:
            return BpfProblem(
                ProblemCode.NO_GOSSIP, "gossip is turned off, so the speaker knows no other node"
            )
        # `hook_results` says whether the frames of each interface reach the program.
        if problem := manager.error or manager.hook_results.find_problem():
            return problem
        if not self._dataplane.links:
            return BpfProblem(ProblemCode.OTHER, "no interface leads to a LAN")
        if not manager.is_program_working:
            return BpfProblem(ProblemCode.NOT_TESTED, "the BPF program has not been tested yet")
        return None

    def _find_partial_failure(self) -> BpfProblem | None:
        """Return why the program misses some connections."""
        manager = self._manager
        if manager.is_ready and (unreached := tuple(manager.paths.find_unreached_nodes())):
            text = f"no test frame returns from {short_list(unreached)}: another LAN, or a switch drops it"
            return BpfProblem(ProblemCode.SILENT_PEERS, text, unreached)
        if manager.program is not None and manager.program.was_flow_table_full():
            return BpfProblem(ProblemCode.TABLE_FULL, "the kernel's table of connections is full")
        return None

    def _find_missing_shares(self) -> BpfProblem | None:
        """Return why some nodes get no new flows."""
        if self._dataplane.can_serve() is False:  # None means unknown
            reason = self._dataplane.availability.check_serving(self._dataplane.hello.node)
            return BpfProblem(ProblemCode.OTHER, reason.value)
        if refusing := tuple(self._manager.paths.find_nodes_refusing_syns()):
            text = f"a connection that it passes on to {short_list(refusing)} gets no answer"
            return BpfProblem(ProblemCode.SILENT_PEERS, text, refusing)
        # A node without a path gets no share either.
        return self._find_partial_failure() if self._manager.paths.find_unreached_nodes() else None

    def metrics(self) -> Iterator[Family]:
        yield unlabeled_metric(
            "crier_keep_enabled",
            "1 unless --keep-connections is off.",
            lambda: self._settings.keep_connections,
        )
        yield unlabeled_metric(
            "crier_keep_working",
            "1 if a test frame has gone through the BPF program that keeps connections.",
            lambda: self._manager.is_program_working,
        )
        yield unlabeled_metric(
            "crier_keep_questions_total",
            "Packets that this node has sent to another one in search of their connection.",
            lambda: self._read_counters().questions,
        )
        yield unlabeled_metric(
            "crier_keep_searches_refused_total",
            "Searches for a connection that the rate limit has refused.",
            lambda: self._read_counters().not_asked,
        )
        yield unlabeled_metric(
            "crier_keep_spares_used_total",
            "UDP datagrams that were lost in the search for their node, and resent from a copy.",
            lambda: self._read_counters().rescued,
        )
        yield Reported(
            "crier_keep_set_full_total",
            "Packets whose flow did not fit into a table of the kernel.",
            "counter",
            self._count_full,
            ("set",),
        )
        yield Reported(
            "crier_keep_set_limit",
            "Largest number of flows in the table that has each set.",
            "gauge",
            self._list_limits,
            ("set",),
        )
        yield Reported(
            "crier_keep_paths",
            "Paths from this node's interfaces to other nodes that it asks for connections.",
            "gauge",
            lambda: zip([("answers",), ("silent",)], self._manager.paths.count_up_and_silent(), strict=True),
            ("state",),
        )
        for name, what in (("connections", "Connections to"), ("packets", "Packets for")):
            if self._settings.balance:
                yield Reported(
                    f"crier_balance_{name}_total",
                    f"{what} VIPs of this node, by the node that serves them.",
                    "counter",
                    functools.partial(self._count_by_node, name),
                    ("served_by",),
                )

    def _read_counters(self) -> Counters:
        return Counters() if self._manager.program is None else self._manager.program.read_counters()

    def _count_full(self) -> list[tuple[tuple[str], float]]:
        counters = self._read_counters()
        return [((name,), getattr(counters, f"{name}_full")) for name in MAP_OF_FLOW_SET]

    def _list_limits(self) -> list[tuple[tuple[str], float]]:
        program, tables = self._manager.program, self._manager.tables
        if program is None or tables is None:
            return [((name,), 0) for name in MAP_OF_FLOW_SET]
        # Two tables can grow by a second BPF map.  `full_size` includes that map even before it exists.
        sizes = {name: each.max_entries for name, each in program.maps.items()} | {
            "connections": tables.full_size,
            "streams": tables.streams.full_size,
        }
        return [((name,), sizes[table]) for name, table in MAP_OF_FLOW_SET.items()]

    def _count_by_node(self, name: str) -> list[tuple[tuple[str], float]]:
        if self._manager.program is None:
            return []
        names = {node_id(member.name): member.name for member in self._dataplane.member_statuses}
        counted = self._manager.program.read_traffic()
        return [
            ((names[node],), getattr(traffic, name)) for node, traffic in counted.items() if node in names
        ]
