"""Says how well the rules work: the texts for `/status`, and the metrics."""

from __future__ import annotations

import errno
import functools
import os
from collections import Counter
from collections.abc import Iterator

from crier.inspect.speaker_documents import BalancingStatus, KeepingStatus
from crier.ops.metrics import Family, Reported, reading
from crier.ops.text import some
from speaker.connections.sets import LIMITS, node_id
from speaker.controlplane import kube_proxy
from speaker.controlplane.connections.keeper import Keeper
from speaker.controlplane.kube_proxy import KubeProxyWatch
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.settings import Settings


class Report:
    def __init__(
        self, settings: Settings, dataplane: DataPlaneState, watch: KubeProxyWatch, keeper: Keeper
    ) -> None:
        self._settings, self._dataplane, self._kube_proxy, self._keeper = settings, dataplane, watch, keeper

    def describe_keeping(self, connections: dict[str, int] | None = None) -> KeepingStatus:
        if not self._settings.keep_connections:
            return KeepingStatus(connections=connections)
        problem, silent = (obstacle, ()) if (obstacle := self._find_obstacle()) else self._find_gap()
        return KeepingStatus(True, problem, connections, silent)

    def describe_balancing(self) -> BalancingStatus:
        if not self._settings.balance:
            return BalancingStatus()
        if obstacle := self._find_obstacle():
            return BalancingStatus(True, obstacle)
        return BalancingStatus(True, *self._find_missing_shares())

    def _find_obstacle(self) -> str:
        """Return why the rules do not work."""
        keeper = self._keeper
        if not self._dataplane.hello.membership:
            return "gossip is turned off, so the speaker knows no other node"
        if keeper.error is not None and keeper.error.errno == errno.EPERM:
            return "the speaker lacks the capability NET_ADMIN"
        if keeper.error is not None:
            return f"Linux {os.uname().release} refuses the nftables rules: {keeper.error.strerror}"
        if bridges := [link.name for link in self._dataplane.links if link not in keeper.links]:
            return f"the bridge {some(bridges)} gives packets to kube-proxy before the rules see them"
        if self._kube_proxy.works is False and not self._kube_proxy.status.has_worked:
            return f"{_no_kube_proxy()}, and an eBPF data path takes packets before the rules see them"
        return ""

    def _find_gap(self) -> tuple[str, tuple[str, ...]]:
        """Return why the rules miss some connections, and the nodes that do not answer."""
        keeper = self._keeper
        if keeper.is_ready and (unreached := tuple(keeper.paths.find_unreached())):
            return (
                f"no test frame returns from {some(unreached)}: another LAN, or a switch drops it",
                unreached,
            )
        if keeper.table is not None and keeper.table.read("doubt"):
            return "the kernel's set of connections is full", ()
        return "", ()

    def _find_missing_shares(self) -> tuple[str, tuple[str, ...]]:
        if self._kube_proxy.works is False:
            return _no_kube_proxy(), ()
        if refusing := tuple(self._keeper.paths.find_refusing()):
            return f"a connection that it passes on to {some(refusing)} gets no answer", refusing
        return self._find_gap() if self._keeper.paths.find_unreached() else ("", ())

    def metrics(self) -> Iterator[Family]:
        def counted(name: str) -> float:
            return self._read_counters().get(name, 0)

        yield reading(
            "crier_keep_enabled",
            "1 unless --keep-connections is off.",
            lambda: self._settings.keep_connections,
        )
        yield reading(
            "crier_keep_working",
            "1 if this node's kernel has the rules that keep connections.",
            lambda: self._keeper.table is not None and self._keeper.table.works(),
        )
        yield reading(
            "crier_keep_questions_total",
            "Packets that this node has sent to another one in search of their connection.",
            lambda: counted("questions"),
        )
        yield reading(
            "crier_keep_searches_refused_total",
            "Searches for a connection that ended because there were too many.",
            lambda: counted("not-asked"),
        )
        yield Reported(
            "crier_keep_set_full_total",
            "Packets whose flow did not fit into a set of the kernel.",
            "counter",
            lambda: [
                ((name[:-5],), n) for name, n in self._read_counters().items() if name.endswith("-full")
            ],
            ("set",),
        )
        yield Reported(
            "crier_keep_set_limit",
            "Largest number of flows in each set, for each IP version.",
            "gauge",
            lambda: [((name,), limit) for name, limit in LIMITS.items()],
            ("set",),
        )
        yield Reported(
            "crier_keep_paths",
            "Paths from this node's interfaces to other nodes that it asks for connections.",
            "gauge",
            lambda: zip([("answers",), ("silent",)], self._keeper.paths.count(), strict=True),
            ("state",),
        )
        for name, what, kernel_set in (
            ("connections", "Connections to", "began"),
            ("packets", "Packets for", "packets"),
        ):
            if self._settings.balance:
                yield Reported(
                    f"crier_balance_{name}_total",
                    f"{what} VIPs of this node, by the node that serves them.",
                    "counter",
                    functools.partial(self._count_by_node, kernel_set),
                    ("served_by",),
                )

    def _read_counters(self) -> dict[str, int]:
        return self._keeper.table.read_counters() if self._keeper.table is not None else {}

    def _count_by_node(self, name: str) -> list[tuple[tuple[str], float]]:
        if (table := self._keeper.table) is None:
            return []
        names = {node_id(member.name): member.name for member in self._dataplane.member_statuses}
        nodes = {mac: names.get(key[4:10]) for key, mac in table.read("macs").items()}
        found = Counter[str]()
        for mac, packets in table.read_packets(name).items():
            if node := nodes.get(mac):
                found[node] += packets
        return [((node,), float(packets)) for node, packets in found.items()]


def _no_kube_proxy() -> str:
    host, port = kube_proxy.HEALTH
    return f"no kube-proxy answers on {host}:{port}"
