"""Gives a lab cluster new speakers between two events, and waits for them.  All functions block."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from functools import partial
from typing import Any

import trio

from lab.cluster import STOP_TIMEOUT, Cluster


def restart(cluster: Cluster) -> None:
    """Replace all speakers at once, so that none remembers a pause or a needless failover."""
    old = [cluster.speaker(node) for node in cluster.lan.nodes]
    for process in old:
        process.expected = True
        process.send(signal.SIGTERM)
    for process in old:
        trio.run(process.wait, STOP_TIMEOUT)
    for node in cluster.lan.nodes:
        cluster.start_speaker(node)


def wait_until_ready(cluster: Cluster, *, has_persistence: bool) -> None:
    trio.run(partial(cluster.ready, has_persistence=has_persistence))


def read_statuses(cluster: Cluster) -> Iterator[dict[str, Any]]:
    """Yield the `/status` of each speaker; an empty one if it does not respond."""
    for node in cluster.lan.nodes:
        status = trio.run(cluster.status, node)
        yield status or {}
