"""Tests after a boot whether the network plugin has connected this node with the pods of other nodes.

The Node does not show that: after a power cut, its condition NetworkUnavailable is still False from before.
So a few pods of LoadBalancer Services get a half-open connection, which their programs never see.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import islice
from typing import Final

import trio

from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.endpoints import EndpointNodes
from crier.kube.model.node import Node
from crier.kube.model.ready_pods import ReadyPods
from crier.net.tcp_check import HAS_LINUX_TCP, find_connect_error

ROUND_TIME: Final = 0.5
MAX_PODS: Final = 8
"""Number of pods in one round.  Some may be dead, or have a NetworkPolicy that keeps nodes out."""

type Target = tuple[str, int]


def list_remote_pods(slices: Iterable[EndpointNodes], other_nodes: Collection[Node]) -> Iterator[Target]:
    """Yield a ready pod of each slice on each of these nodes.  A pod in the host's network proves nothing."""
    nodes = {hash(each.name): each for each in other_nodes}
    for part in slices:
        ready = ReadyPods.unpack(part.ready_pods)
        by_node = {
            pod.node: pod.address
            for pod in ready.pods
            if pod.node in nodes and pod.address not in nodes[pod.node].internal_ips
        }
        for port in islice(ready.ports.values(), 1):
            yield from ((str(address), port) for address in parse_valid_addresses(by_node.values()))


async def wait_for_reply(list_pods: Callable[[], Iterable[Target]]) -> None:
    """Wait until one of the pods replies to a SYN, also with a reset, or until there is no pod to reach."""

    async def ask(address: str, port: int) -> None:
        error = await find_connect_error(address, port, ROUND_TIME, half_open=True)
        if error is None or isinstance(error, ConnectionRefusedError):
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        while HAS_LINUX_TCP and (pods := set(islice(list_pods(), MAX_PODS))):
            for pod in pods:
                nursery.start_soon(ask, *pod)
            await trio.sleep(ROUND_TIME)
