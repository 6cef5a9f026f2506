"""Reads the cluster's state for the subcommands of `crier`, and ends them if something essential is missing.

The state comes from the Kubernetes API and from the speakers.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import trio

from crier.inspect.cluster import FIELDS, ClusterState, Speaker
from crier.inspect.pod_client import NO_ACCESS, Unreachable, add_query
from crier.inspect.reader import ClusterReader, ReadOptions
from crier.inspect.short_documents import FULL_VIEW_SPEAKERS
from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.annotations import LOAD_BALANCER_IPS
from crier_cli.common.command import CliError, Command
from crier_cli.common.exit_status import Exit

FOR_ELECTION: Final = ReadOptions(kinds=frozenset(FIELDS))
"""The data that is needed for the election, which computes the node that gets each Service's addresses."""
SHORT_TIMEOUT: Final = 1.0
"""Timeout in seconds for a speaker that did not respond to an earlier request."""


async def read_cluster(command: Command, options: ReadOptions) -> ClusterState:
    """Read the state of the cluster.  Raises CliError unless all requested kinds, but Events, were read."""
    cluster = await read_cluster_best_effort(command, options)
    require_kinds(cluster, "nodes", "ipaddresspools", "pods", *cluster.failed_kinds)
    return cluster


async def read_cluster_best_effort(command: Command, options: ReadOptions) -> ClusterState:
    """Read as much as possible, for a subcommand that changes nothing, and reports the `read_errors`."""
    return await ClusterReader(command.api, command.namespace, command.pods).read(options)


def require_services_or_pools(cluster: ClusterState) -> None:
    """Check that there is something to show.  Raises CliError if that lacks only a permission."""
    if not cluster.read_part.services and not cluster.read_part.pools:
        require_kinds(cluster, *sorted(cluster.forbidden_kinds & {"services", "ipaddresspools"}))


def require_kinds(cluster: ClusterState, *plurals: str) -> None:
    """Check that these kinds of objects were read.  Raises CliError, with the exit status for the cause."""
    for plural in plurals:
        if plural in cluster.read_errors:
            status = Exit.FORBIDDEN if plural in cluster.forbidden_kinds else Exit.WRONG
            raise CliError(status, f"cannot read {plural}: {cluster.read_errors[plural]}")


def read_address(argument: str | None) -> Address | None:
    """Return the address that an argument names, also with a port or in a URL, or None.

    -n may have put a namespace before it.
    """
    _, is_url, after_scheme = (text := argument or "").partition("://")
    host = after_scheme.partition("/")[0] if is_url else text.rpartition("/")[2]
    candidates = [host]
    with suppress(ValueError):
        parts = urlsplit(f"//{host}")
        if parts.port is not None or host.startswith("["):
            candidates.append(parts.hostname or "")
    return next(iter(parse_valid_addresses(candidates)), None)


def find_services_at(cluster: ClusterState, address: Address) -> list[str]:
    """Return the Services that have an address, or else those that request it."""
    services = sorted(cluster.services.items())
    if holders := [key for key, each in services if address in parse_valid_addresses(each.ingress_ips)]:
        return holders
    requests = (
        (key, each.metallb_annotation(LOAD_BALANCER_IPS) or each.load_balancer_ip) for key, each in services
    )
    return [
        key for key, text in requests if address in parse_valid_addresses(map(str.strip, text.split(",")))
    ]


def has_missing_data(cluster: ClusterState) -> bool:
    """Return True if a speaker did not respond, a pod was not asked, or a resource could not be read."""
    has_silent_speaker = any(each.error or each.host_error or each.is_inferred for each in cluster.speakers)
    lacks_speakers = not cluster.speakers and cluster.read_part.needs_speakers
    lacks_controller = any(each.error == NO_ACCESS for each in cluster.controllers)
    return bool(cluster.read_errors) or lacks_speakers or has_silent_speaker or lacks_controller


def require_node(cluster: ClusterState, node: str) -> None:
    """Check that the node exists.  Raises CliError."""
    if node not in cluster.nodes:
        names = ", ".join(sorted(cluster.nodes)) or "none"
        raise CliError(Exit.NOT_FOUND, f"there is no node {node}; existing nodes: {names}")


def require_responding_speaker(cluster: ClusterState) -> None:
    """Check that a speaker responds, and so can confirm that addresses have moved.  Raises CliError."""
    if not cluster.speaker_reports:
        error = next((speaker.error for speaker in cluster.speakers), "there is no speaker pod")
        raise CliError(Exit.PARTIAL, f"nothing was changed, because no speaker can confirm a move: {error}")


async def fetch_from_speakers[T](
    command: Command, speakers: Iterable[Speaker], path: str, document_type: type[T], only: Sequence[str] = ()
) -> tuple[dict[str, T], dict[str, str]]:
    """Fetch a document from all these speakers in parallel.  Return the documents and the errors, by node.

    To keep the responses small, only the first few speakers report the whole cluster (the view `all`), and
    the rest their own node (`own`).  `only` limits the page `/why`, which has an entry for each Service, to
    these Services.
    """
    documents: dict[str, T] = {}
    errors: dict[str, str] = {}

    async def fetch(speaker: Speaker, view: str) -> None:
        page = add_query(path, view=view, only=",".join(only))
        # Some callers poll, so they must not wait long for a node that is down.
        timeout = SHORT_TIMEOUT if speaker.error else math.inf
        try:
            documents[speaker.node] = await command.pods.fetch(speaker.pod, page, document_type, timeout)
        except Unreachable as problem:
            errors[speaker.node] = str(problem)

    async with trio.open_nursery() as nursery:
        for number, speaker in enumerate(speakers):
            nursery.start_soon(fetch, speaker, "all" if number < FULL_VIEW_SPEAKERS else "own")
    return documents, errors
