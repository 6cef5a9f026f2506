"""Moves and ends the flows that conntrack already knows, which no NAT rule sees again.

A flow moves when its entry is deleted, because its next packet then takes the detour.  A TCP connection ends
when its client sends a packet, to which the rules reply with a reset.  To make an idle client send one, it
gets a *prompt* (`crier/net/prompts.py`).
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from typing import Final

from msgspec import Struct, field

from crier.net import conntrack
from crier.net.conntrack import (
    IPS_ASSURED,
    IPS_DST_NAT,
    IPS_SEEN_REPLY,
    TCP_SYN_SENT,
    TCP_TIME_WAIT,
    Entry,
    FlowTuple,
)
from crier.net.prompts import Prompter
from speaker.features.dead_nodes.plan import Detour, Frontend, Kind
from speaker.features.dead_nodes.rounds import MAX_ORPHANS

DNS_PORT: Final = 53
MAX_UNREPLIED: Final = 10_000
"""Limit for `Remainder.unreplied`.  Further flows move when their pod is dead."""


class Action(Enum):
    """What happens to a flow."""

    KEEP = auto()
    MOVE = auto()
    MOVE_IF_PROVISIONAL = auto()
    """A UDP flow without a reply may be a one-way stream, whose pod returns after a hiccup.  But if it has
    come to this node only during the silence, as with its VIP, it has never reached that pod from here."""
    RESET = auto()


def choose_action(entry: Entry, detour: Detour) -> Action:
    """Decide on a flow to the frontend of a detour."""
    pod, first = entry.reply.source, entry.original
    if pod not in detour.avoided | detour.dead or not detour.holds_for(first.source):
        return Action.KEEP
    if entry.tcp_state == TCP_SYN_SENT:  # it has nothing to lose
        return Action.MOVE
    if pod in detour.dead:
        return Action.RESET if first.protocol == socket.IPPROTO_TCP else Action.MOVE
    return Action.MOVE_IF_PROVISIONAL if detour.kind is Kind.VIP and _is_one_way(entry) else Action.KEEP


def _is_one_way(entry: Entry) -> bool:
    """Return whether a UDP flow has had no reply.  A DNS query awaits one, which needs the entry."""
    is_udp, port = entry.original.protocol == socket.IPPROTO_UDP, entry.original.destination_port
    return is_udp and port != DNS_PORT and not entry.status & IPS_SEEN_REPLY


class Remainder(Struct):
    """What `apply_detours` leaves to its caller."""

    prompted: int = 0
    """The number of clients that were prompted."""
    unreplied: list[Entry] = field(default_factory=list)
    """The entries with `Action.MOVE_IF_PROVISIONAL`."""
    orphans: list[FlowTuple] = field(default_factory=list)
    """The reply tuples of the entries with `Action.RESET`."""
    moved: Counter[bytes] = field(default_factory=Counter)
    """The numbers of flows by their pod."""
    reset: Counter[tuple[bytes, Frontend]] = field(default_factory=Counter)
    """The same by their pod and their frontend.  Each round counts those that are still open."""


def apply_detours(detours: Mapping[Frontend, Detour], *, is_last: bool = False) -> Remainder:
    """Move and reset the flows to avoided pods.  Raises OSError.

    `is_last`: the clients have had their prompts, so delete the entries of dead pods' connections.  They
    would catch a new connection that happens to get the same port.
    """
    remainder = Remainder()
    with Prompter() as prompter:
        if detours:
            conntrack.delete_entries(_sort_out(detours, prompter, remainder, is_last=is_last))
        remainder.prompted = prompter.count
    return remainder


def _sort_out(
    detours: Mapping[Frontend, Detour], prompter: Prompter, remainder: Remainder, *, is_last: bool
) -> Iterator[Entry]:
    """Prompt the clients that get a reset, and yield the entries to delete, while conntrack is read."""
    pods = {pod for each in detours.values() for pod in each.avoided | each.dead}
    # Until a pod is dead, only young entries matter.  So a hiccup does not read a million open flows.
    has_dead_pods = any(each.dead for each in detours.values())
    selection = b"" if has_dead_pods else conntrack.select_status(IPS_ASSURED, 0)
    for entry in conntrack.find_entries(selection, conntrack.peek_reply_source, pods):
        detour = detours.get(_find_frontend(entry))
        match choose_action(entry, detour) if detour else Action.KEEP:
            case Action.MOVE:
                remainder.moved[entry.reply.source] += 1
                yield entry
            case Action.RESET if is_last:
                yield entry
            case Action.RESET:
                _prompt_client(prompter, entry)
                remainder.reset[entry.reply.source, _find_frontend(entry)] += entry.tcp_state < TCP_TIME_WAIT
                if entry.tcp_state != TCP_TIME_WAIT and len(remainder.orphans) < MAX_ORPHANS:
                    remainder.orphans.append(entry.reply)
            case Action.MOVE_IF_PROVISIONAL if len(remainder.unreplied) < MAX_UNREPLIED:
                remainder.unreplied.append(entry)


def find_unused(frontends: AbstractSet[Frontend]) -> set[Frontend]:
    """Return those of these pods from which no open connection is redirected.  Raises OSError."""
    used = {_find_frontend(each) for each in _find_redirected(frontends) if each.tcp_state < TCP_TIME_WAIT}
    return set(frontends) - used


def count_redirected(frontends: AbstractSet[Frontend]) -> Counter[bytes]:
    """Return the numbers of redirected connections that conntrack still knows, by pod.  Raises OSError."""
    return Counter(each.original.destination for each in _find_redirected(frontends))


def prompt_redirected(frontends: AbstractSet[Frontend]) -> list[Entry]:
    """Prompt the clients of the connections that were redirected from these pods, and return their entries.

    Raises OSError.
    """
    entries = list(_find_redirected(frontends))
    with Prompter() as prompter:
        for entry in entries:
            _prompt_client(prompter, entry)
    return entries


def _find_redirected(frontends: AbstractSet[Frontend]) -> Iterator[Entry]:
    pods, selection = {each.address for each in frontends}, conntrack.select_status(IPS_DST_NAT, IPS_DST_NAT)
    for entry in conntrack.find_entries(selection, conntrack.peek_original_destination, pods):
        if entry.status & IPS_DST_NAT and _find_frontend(entry) in frontends:
            yield entry


def _prompt_client(prompter: Prompter, entry: Entry) -> None:
    """Prompt a client as its pod would, so that conntrack translates the prompt like any reply."""
    if entry.tcp_state < TCP_TIME_WAIT:
        prompter.prompt_client(entry.reply)


def _find_frontend(entry: Entry) -> Frontend:
    return Frontend(entry.original.destination, entry.original.protocol, entry.original.destination_port)
