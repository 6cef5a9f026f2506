"""Reads the state of the cluster for the verbs."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, TypeVar
from urllib.parse import urlencode

import trio

from crier.inspect.cluster import ClusterReader, ClusterState, ReadOptions, Speaker
from crier.inspect.pod_client import Unreachable
from crier.inspect.short_documents import WITNESSES
from crier_cli.common.command import CliError, Command, Exit

FOR_ELECTION: Final = ReadOptions(
    kinds=frozenset(
        {
            "services",
            "endpointslices",
            "nodes",
            "ipaddresspools",
            "l2advertisements",
            "servicel2statuses",
            "servicebgpstatuses",
            "configurationstates",
            "leases",
        }
    )
)
"""The data that the election of VIP owners needs."""
SHORT_TIMEOUT: Final = 1.0
"""Timeout in seconds for a speaker that did not answer an earlier request."""

T = TypeVar("T")


async def read_what_is_there(command: Command, options: ReadOptions) -> ClusterState:
    """Read the state of the cluster.  A missing permission is a gap."""
    return await ClusterReader(command.api, command.namespace, command.pods).read(options)


async def read_cluster(command: Command, options: ReadOptions) -> ClusterState:
    """Read the state of the cluster.  Raises CliError if the user may read neither Services nor pools."""
    cluster = await read_what_is_there(command, options)
    if cluster.forbidden and not cluster.services and not cluster.pools:
        raise CliError(Exit.FORBIDDEN, f"no permission: {next(iter(cluster.gaps.values()))}")
    return cluster


def is_partial(cluster: ClusterState) -> bool:
    """Return True if a speaker did not answer or a resource could not be read."""
    silent = any(speaker.error or speaker.host_error for speaker in cluster.speakers)
    return bool(cluster.gaps) or not cluster.speakers or silent


def check_node(cluster: ClusterState, node: str) -> None:
    """Check that the node exists.  Raises CliError if it does not, or if the nodes cannot be read."""
    if "nodes" in cluster.gaps:
        raise CliError(Exit.FORBIDDEN, f"cannot read nodes: {cluster.gaps['nodes']}")
    if node not in cluster.nodes:
        names = ", ".join(sorted(cluster.nodes)) or "none"
        raise CliError(Exit.NOT_FOUND, f"there is no node {node}; existing nodes: {names}")


def check_speakers(cluster: ClusterState) -> None:
    """Check that a speaker can confirm moves.  Raises CliError if none answers."""
    if not cluster.documents:
        error = next((speaker.error for speaker in cluster.speakers), "there is no speaker pod")
        raise CliError(Exit.PARTIAL, f"nothing was changed, because no speaker can confirm a move: {error}")


async def ask_all(
    command: Command, speakers: Iterable[Speaker], path: str, form: type[T], only: Iterable[str] = ()
) -> tuple[dict[str, T], dict[str, str]]:
    """Fetch a document from all these speakers at the same time.

    Return the documents and the errors, by node.  Only the first speakers report more than their own part;
    see `crier.inspect.short_documents`.  `only`: the Services in `/why`.
    """
    documents: dict[str, T] = {}
    errors: dict[str, str] = {}

    async def ask(speaker: Speaker, view: str) -> None:
        query = urlencode({"view": view, "only": ",".join(only)})
        # some callers ask again and again, so this must not wait long for a node that is down
        timeout = SHORT_TIMEOUT if speaker.error else math.inf
        try:
            documents[speaker.node] = await command.pods.ask(speaker.pod, f"{path}#{query}", form, timeout)
        except Unreachable as problem:
            errors[speaker.node] = str(problem)

    async with trio.open_nursery() as nursery:
        for number, speaker in enumerate(speakers):
            nursery.start_soon(ask, speaker, "all" if number < WITNESSES else "own")
    return documents, errors
