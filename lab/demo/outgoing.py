"""The traffic of the demo's `egress` scenario: pods on all nodes connect to a server outside the cluster.

The server tells each connection which source address it sees.  That must be the address of the pods'
LoadBalancer Service (SNAT), also after a fault.  The speaker sets that up.
"""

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

REPLY_TIMEOUT: Final = 10.0


class Outgoing:
    """Keeps the pods' connections open, and tests them after each event."""

    def __init__(self, cluster: Cluster, service: str, address: str) -> None:
        """Prepare the test for a Service, whose pods must send from `address`."""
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
        replies = ask([*(call for call in old if call.pod in pods), *new], REPLY_TIMEOUT)
        self.close()
        self._calls = new
        kept = sum(call in replies and not replies[call].error for call in old)
        sources = Counter(replies[call].address or replies[call].error for call in new)
        return OutgoingResult(self._address, len(old), len(old) - kept, dict(sources))

    def close(self) -> None:
        for call in self._calls:
            call.sock.close()
