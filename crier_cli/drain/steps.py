"""The steps with which `crier drain`, `undrain` and `rebalance` move VIPs between nodes.

The command moves nothing itself.  It changes an annotation of the Node or the Service, the speakers react,
and the command polls them until exactly one node responds to ARP or NDP for the VIP.  That node is the owner.
Only then does the next move begin.

The Node's annotation `crier.dev/drain` lists the VIPs that it has handed over.  So `crier` can be interrupted
at any time: the cluster stays in a valid state, and the next run continues.

An `AddressGroup` is a set of VIPs that must move together.  At the end of a drain, the Node also gets
`EXCLUDE_LABEL`, Kubernetes' label that excludes a node from load balancers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import trio

from crier.diagnosis.address_groups import AddressGroup
from crier.documents.move_tests import Verdict
from crier.documents.speaker_documents import SpeakerDocument
from crier.election.move_causes import MoveCause
from crier.inspect.cluster import Speaker
from crier.inspect.pod_client import Unreachable
from crier.kube.errors import Conflict, NotFound
from crier.kube.model.annotation_values import MAX_DRAINED, parse_drain
from crier.kube.model.annotations import CHOSEN_NODE_ANNOTATION, NODE_ANNOTATION
from crier.kube.model.move_history import MOVES_ANNOTATION, PastMove
from crier.kube.model.node import ALL_ADDRESSES, CLOSE_ANNOTATION, DRAIN_ANNOTATION, EXCLUDE_LABEL
from crier.kube.model.service import Service
from crier.kube.model.wire import decode_meta
from crier.kube.resources import NODES, SERVICES
from crier.ops.clock import unix_time
from crier_cli.common import address_query
from crier_cli.common.cluster import fetch_from_speakers
from crier_cli.common.command import CliError, Command
from crier_cli.common.exit_status import Exit
from crier_cli.common.progress import waiting_for

OUR_LABEL_VALUE: Final = "crier-drain"
"""The value that `crier drain` gives the label `EXCLUDE_LABEL`.  Another value was set by someone else."""
POLL_INTERVAL: Final = 0.2
"""Seconds between two requests to the speakers."""
CLOSE_TIMEOUT: Final = 15.0
"""Seconds for a speaker to reset its connections."""
COUNT_INTERVAL: Final = 2.0
"""Seconds between two counts of a node's connections.  Each one reads a table of its kernel."""
MAX_CONFLICTS: Final = 8
"""Number of attempts to change a Node while other programs change it."""
MAX_FAILED_REQUESTS: Final = 2
"""A wait ends early after this number of requests in a row to which the required speaker did not respond."""
ROUTES_UNKNOWN: Final = "FRR runs its BGP sessions, and Crier cannot see their routes"
"""The result of a check that cannot be done.  It does not count as a failure."""


@dataclass(frozen=True, slots=True)
class Moved:
    """The result of moving the addresses of some Services to another node."""

    addresses: tuple[str, ...]
    """The addresses that move together: all of one Service, and of the Services that share one of them."""
    services: tuple[str, ...]
    """The Services that have them, as `namespace/name`."""
    before: str
    """The node that had the addresses.  If several announced them by BGP, their names with commas."""
    after: str
    """The node that has the addresses after the move.  If only BGP announces them: all nodes that announce
    them.
    """
    seconds: float
    """Time until the speakers confirmed the move."""
    unverified: str = ""
    """Why the move could not be checked; "" if it was checked."""
    test: Verdict = Verdict.UNTESTED
    """`passed` if the Services did as well through the new node in a test before the move."""

    @property
    def confirmation_text(self) -> str:
        return f"not verified: {self.unverified}" if self.unverified else f"in {self.seconds:.1f} s"

    @property
    def handover_text(self) -> str:
        """The line about a move in layer 2."""
        caveat = ", untested: check it with a client" if self.test is Verdict.UNTESTED else ""
        return f"{self.before} -> {self.after} {self.confirmation_text}{caveat}"


@dataclass(frozen=True, slots=True)
class Stuck:
    """Addresses that did not move."""

    addresses: tuple[str, ...]
    """The addresses that did not move."""
    services: tuple[str, ...]
    """The Services that have them, as `namespace/name`."""
    why: str
    """The reason."""


# ------------------------------------------------------------------------------------------- the Node


@dataclass(frozen=True, slots=True)
class DrainMark:
    """The annotation and the label of a Node that make it hand over its addresses."""

    drained: frozenset[str]
    """The VIPs in the annotation; `ALL_ADDRESSES` stands for all."""
    label: str | None
    """Value of the label `EXCLUDE_LABEL`, or None if the node does not have it."""

    @property
    def drains_all(self) -> bool:
        return ALL_ADDRESSES in self.drained

    def without(self, group: AddressGroup) -> DrainMark:
        return replace(self, drained=self.drained - {*group.addresses})


async def update_drain_mark(
    command: Command, node: str, change: Callable[[DrainMark], DrainMark]
) -> DrainMark:
    """Apply `change` to the annotation and the label of a Node, and return the result.

    If another program has changed the Node meanwhile, read it and try again.  Raises ApiError and CliError.
    """
    for _ in range(MAX_CONFLICTS):
        metadata = decode_meta(await command.api.get(NODES, node))
        drained, _ = parse_drain((metadata.annotations or {}).get(DRAIN_ANNOTATION, ""))
        before = DrainMark(drained, (metadata.labels or {}).get(EXCLUDE_LABEL))
        after = change(before)
        if after == before:
            return after
        if len(after.drained) > MAX_DRAINED:
            raise CliError(Exit.WRONG, f"the annotation of one node can name at most {MAX_DRAINED} addresses")
        patch = {
            "metadata": {
                "resourceVersion": metadata.resource_version,
                # In a merge patch, None removes an annotation or label.  An interrupted drain may have
                # left the second annotation, which would end the connections of the next one at once.
                "annotations": {
                    DRAIN_ANNOTATION: ",".join(sorted(after.drained)) or None,
                    CLOSE_ANNOTATION: None,
                },
                "labels": {EXCLUDE_LABEL: after.label},
            }
        }
        try:
            await command.api.patch(NODES, node, patch)
        except Conflict:
            continue
        return after
    raise CliError(Exit.WRONG, f"another program keeps changing node {node}; try again")


async def write_node_annotation(command: Command, services: tuple[str, ...], node: str, why: str) -> bool:
    """Write a node into the annotation `crier.dev/node` of Services, so that the speakers move their VIPs
    there.  Return False if all Services were deleted.  Raises ApiError.

    A second annotation marks the node as Crier's choice, which the controller may change later.  If a user
    had chosen the node by hand, that choice is lost.  `why` goes into the history of moves.

    The subresource `status` is enough to change annotations.  So users need no permission to change Services.
    """
    exists = False
    for service in services:
        namespace, _, name = service.partition("/")
        try:
            current = Service.decode(await command.api.get(SERVICES, name, namespace=namespace))
            patch = {"metadata": {"annotations": _make_annotations(current, node, why)}}
            await command.api.patch(SERVICES, name, patch, namespace=namespace, subresource="status")
        except NotFound:
            continue
        exists = True
    return exists


def _make_annotations(service: Service, node: str, why: str) -> dict[str, str]:
    annotations: dict[str, str] = {NODE_ANNOTATION: node, CHOSEN_NODE_ANNOTATION: node}
    if (before := service.annotations.get(NODE_ANNOTATION, "")) not in ("", node):
        annotations[MOVES_ANNOTATION] = service.format_history_with(
            PastMove.of(unix_time(), before, node, why, MoveCause.USER)
        )
    return annotations


# ------------------------------------------------------------------------------------------- the checks


class CheckResult(NamedTuple):
    """The result of one check whether addresses have moved, or of the last check in a wait."""

    names: str = ""
    """The nodes that have the addresses, or the BGP peers that should have their routes."""
    fault: str = ""
    """Why the addresses have not moved yet; "" if they have, and `ROUTES_UNKNOWN` if nothing can show it."""
    seconds: float = 0.0
    """Duration of the wait."""

    @property
    def failed(self) -> bool:
        return self.fault not in ("", ROUTES_UNKNOWN)


async def wait_for_check(check: Callable[[], Awaitable[CheckResult]], timeout: float) -> CheckResult:
    """Repeat a check until it finds no fault, or until `timeout` seconds have passed.  Return its last
    result.

    A check raises Unreachable if it needs a speaker that does not respond.  Then the wait ends early.
    """
    began, missed = trio.current_time(), 0
    while True:
        try:
            result, missed = await check(), 0
        except Unreachable as problem:
            result, missed = CheckResult(fault=str(problem)), missed + 1
        seconds = trio.current_time() - began
        if not result.failed or missed >= MAX_FAILED_REQUESTS or seconds >= timeout:
            return result._replace(seconds=seconds)
        with waiting_for(f"the move: {result.fault}"):
            await trio.sleep(POLL_INTERVAL)


async def check_owner(
    command: Command, speakers: Iterable[Speaker], group: AddressGroup, *, to: str = "", not_on: str = ""
) -> CheckResult:
    """Check that exactly one node responds to ARP or NDP for the group's VIPs.

    `to` is the node that must have the VIPs, and `not_on` the node that must have lost them; "" sets no
    condition.  Raises Unreachable if the speaker on the node `to` does not return its status.
    """
    owners = await read_owners(command, speakers, group.addresses, leaving=not_on)
    if to and to in owners.errors:
        raise speaker_unreachable(to, owners.errors[to])
    node = owners.only_owner(group)
    if not node or node == not_on or to not in ("", node):
        return CheckResult(fault=owners.describe(group))
    return CheckResult(node, await _check_on_lan(command, group))


def speaker_unreachable(node: str, error: str) -> Unreachable:
    return Unreachable(f"the speaker on {node} does not answer: {error}")


@dataclass(frozen=True, slots=True)
class VipOwners:
    """The nodes that have some VIPs at one moment, as the speakers report it."""

    responders: Mapping[str, tuple[str, ...]]
    """For each VIP, the nodes whose speakers respond to ARP or NDP for it."""
    owners: Mapping[str, frozenset[str]]
    """For each VIP, the nodes that speakers name as its owner.  There are several while the speakers
    disagree.
    """
    errors: Mapping[str, str]
    """The nodes whose speakers did not return their status, each with the reason."""

    def only_owner(self, group: AddressGroup) -> str:
        """Return the one node that owns and responds for all VIPs of the group; "" if there is none."""
        states = {(self.responders.get(address, ()), self.owners.get(address)) for address in group.addresses}
        if len(states) > 1:  # the addresses are not on the same node yet
            return ""
        responders, owners = states.pop()
        return responders[0] if len(responders) == 1 and owners == frozenset(responders) else ""

    def may_be_on(self, node: str, address: str, *, was_there: bool) -> bool:
        """Return True unless the node's own speaker, or a successor, shows that a VIP is not there."""
        responders, owners = self.responders[address], self.owners[address]
        if node in self.errors and not responders and (was_there or owners - self.errors.keys()):
            return True
        return node in responders or node in owners

    def describe(self, group: AddressGroup) -> str:
        parts = [
            f"{', '.join(self.responders.get(address, ())) or 'no node'} answers for {address}"
            for address in group.addresses
        ]
        if self.errors:
            parts.append(f"no answer from the speaker on {', '.join(sorted(self.errors))}")
        return "; ".join(parts)


async def read_owners(
    command: Command, speakers: Iterable[Speaker], addresses: Iterable[str], *, leaving: str = ""
) -> VipOwners:
    """Fetch which nodes have these VIPs now.  The node `leaving` may have a stale view, so it has no vote."""
    responders: dict[str, list[str]] = {address: [] for address in addresses}
    owners: dict[str, set[str]] = {address: set() for address in responders}
    documents, errors = await fetch_from_speakers(command, speakers, "/status", SpeakerDocument)
    for node, document in documents.items():
        for vip in document.vips:
            if vip.address in responders:
                owners[vip.address].update([vip.owner] if vip.owner and node != leaving else [])
                if vip.answering:
                    responders[vip.address].append(node)
    return VipOwners(
        {address: tuple(sorted(nodes)) for address, nodes in responders.items()},
        {address: frozenset(nodes) for address, nodes in owners.items()},
        errors,
    )


async def count_connections(command: Command, speaker: Speaker, timeout: float) -> dict[str, int] | None:
    """Return the open connections that a node serves, by VIP; None if it has no connection persistence.

    Wait up to `timeout` seconds until there are none.  Raises Unreachable if the last request fails.
    """
    deadline, last_printed = trio.current_time() + timeout, None
    while True:
        documents, errors = await fetch_from_speakers(
            command, [speaker], "/status?connections=now", SpeakerDocument
        )
        is_late = trio.current_time() >= deadline
        if errors and is_late:
            raise speaker_unreachable(speaker.node, errors[speaker.node])
        if not errors:
            # `keeping` is the state of connection persistence, with which a node serves its open connections
            # after a move.
            by_vip = documents[speaker.node].keeping.connections
            count = sum((by_vip or {}).values())
            if not count or is_late:
                return by_vip
            if count != last_printed:
                command.say(f"waiting for open connections on {speaker.node}: {count}")
                last_printed = count
        with waiting_for(f"the end of the connections on {speaker.node}"):
            await trio.sleep(min(COUNT_INTERVAL, max(0.0, deadline - trio.current_time())))


async def close_connections(command: Command, speaker: Speaker) -> dict[str, int] | None:
    """Let a drained node reset its connections.  Return the remaining ones, as `count_connections` does."""

    async def annotate(value: str | None) -> None:
        await command.api.patch(NODES, speaker.node, {"metadata": {"annotations": {CLOSE_ANNOTATION: value}}})

    await annotate("true")
    try:
        return await count_connections(command, speaker, CLOSE_TIMEOUT)
    finally:
        await annotate(None)


async def _check_on_lan(command: Command, group: AddressGroup) -> str:
    """Check with ARP or NDP that exactly one host has each VIP, if --lan is given.

    Return the error, or "".  A VIP for which no request could be sent passes with a warning.
    """
    interface: str | None = command.options.lan
    if not interface:
        return ""
    for resolution in await address_query.resolve_all(interface, group.addresses):
        if resolution.problem:
            command.say(f"warning: --lan: {resolution.address} is not checked: {resolution.problem}")
        elif len(resolution.macs) != 1:
            return f"on the LAN, {', '.join(resolution.macs) or 'no host'} answers for {resolution.address}"
    return ""
