"""Keeps connections from pods on all nodes to the server outside, and asks it which source it sees."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import cycle, islice
from typing import Final

import trio

from lab.client.connections import COUNT
from lab.cluster import Cluster
from lab.demo.report import OutgoingResult
from lab.node.pod_network import Pod
from lab.outside.calls import Call, ask
from lab.outside.network import SERVER
from lab.senders import start_senders, wait_for_senders

ANSWER_PATIENCE: Final = 10.0


class Outgoing:
    def __init__(self, cluster: Cluster, service: str, address: str) -> None:
        """`address`: that of the Service from which the pods must send."""
        self._cluster, self._service, self._address = cluster, service, address
        self._server = SERVER[":" in address]
        self._pods: list[Pod] = []
        self._calls: list[Call] = []
        self.latest: OutgoingResult | None = None

    async def start(self) -> OutgoingResult:
        self._pods = await start_senders(self._cluster, self._service, self._cluster.lan.nodes)
        return await self.look(unreachable=(), without_speaker=())

    async def look(self, *, unreachable: Collection[str], without_speaker: Collection[str]) -> OutgoingResult:
        """Test the open connections.  Then replace them with new ones, from the pods that are on the LAN."""
        pods = [pod for pod in self._pods if pod.node not in unreachable]
        await wait_for_senders(self._cluster, (pod for pod in pods if pod.node not in without_speaker))
        self.latest = await trio.to_thread.run_sync(self._renew_calls, pods)
        return self.latest

    def _renew_calls(self, pods: Sequence[Pod]) -> OutgoingResult:
        old, new = self._calls, [Call(pod, self._server) for pod in islice(cycle(pods), COUNT)]
        answers = ask([*(call for call in old if call.pod in pods), *new], ANSWER_PATIENCE)
        self.close()
        self._calls = new
        kept = sum(call in answers and not answers[call].error for call in old)
        sources = Counter(answers[call].address or answers[call].error for call in new)
        return OutgoingResult(self._address, len(old), len(old) - kept, dict(sources))

    def close(self) -> None:
        for call in self._calls:
            call.sock.close()
