"""Moves and ends the flows that conntrack already knows, which no NAT rule sees again.

A flow moves when its entry is deleted, because its next packet then takes the detour.  A TCP connection ends
when its client sends a packet, to which the rules reply with a reset.  To make an idle client send one, it
gets a *prompt*: a SYN-ACK on its connection, to which TCP replies with an ACK (RFC 9293 section 3.10.7.4).
Its sequence and acknowledgement numbers are 0, by which the BPF program of connection persistence knows it.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import ExitStack, suppress
from enum import Enum, auto
from typing import Final, NamedTuple

from crier.net import conntrack
from crier.net.conntrack import (
    IPS_ASSURED,
    IPS_DST_NAT,
    IPS_SEEN_REPLY,
    TCP_SYN_SENT,
    TCP_TIME_WAIT,
    Entry,
    EntryKey,
)
from crier.net.packets import ACK, SYN, Segment
from speaker.features.dead_nodes.plan import Detour, Frontend, Kind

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
    if _has_nothing_to_lose(entry):
        return Action.MOVE
    if pod in detour.dead:
        return Action.RESET if first.protocol == socket.IPPROTO_TCP else Action.MOVE
    is_unreplied = first.protocol == socket.IPPROTO_UDP and not entry.status & IPS_SEEN_REPLY
    return Action.MOVE_IF_PROVISIONAL if is_unreplied and detour.kind is Kind.VIP else Action.KEEP


def _has_nothing_to_lose(entry: Entry) -> bool:
    """Return whether a flow waits for its SYN's reply, or is a single DNS query.

    The entry of a query stays for 30 s, and would catch a later query that happens to get the same port.
    """
    is_dns = (entry.original.protocol, entry.original.destination_port) == (socket.IPPROTO_UDP, DNS_PORT)
    return entry.tcp_state == TCP_SYN_SENT or (is_dns and not entry.status & IPS_ASSURED)


class Remainder(NamedTuple):
    """What `apply_detours` leaves to its caller."""

    has_prompted: bool = False
    unreplied: Sequence[Entry] = ()
    """The entries with `Action.MOVE_IF_PROVISIONAL`."""


def apply_detours(detours: Mapping[Frontend, Detour], *, is_last: bool = False) -> Remainder:
    """Move and reset the flows to avoided pods.  Raises OSError.

    `is_last`: the clients have had their prompts, so delete the entries of dead pods' connections.  They
    would refuse a new connection that happens to get the same port.
    """
    unreplied: list[Entry] = []
    with _Prompter() as prompter:
        if detours:
            delete(_sort_out(detours, prompter, unreplied, is_last=is_last))
        return Remainder(prompter.has_prompted, unreplied)


def _sort_out(
    detours: Mapping[Frontend, Detour], prompter: _Prompter, unreplied: list[Entry], *, is_last: bool
) -> Iterator[Entry]:
    """Prompt the clients that get a reset, and yield the entries to delete, while conntrack is read."""
    pods = {pod for each in detours.values() for pod in each.avoided | each.dead}
    # Until a pod is dead, only young entries matter.  So a hiccup does not read a million open flows.
    has_dead_pods = any(each.dead for each in detours.values())
    selection = b"" if has_dead_pods else conntrack.select_status(IPS_ASSURED, 0)
    for entry in _find_entries(selection, conntrack.peek_reply_source, pods):
        detour = detours.get(_find_frontend(entry))
        action = choose_action(entry, detour) if detour else Action.KEEP
        if action is Action.MOVE or (action is Action.RESET and is_last):
            yield entry
        elif action is Action.RESET:
            prompter.prompt(entry)
        elif action is Action.MOVE_IF_PROVISIONAL and len(unreplied) < MAX_UNREPLIED:
            unreplied.append(entry)


def prompt_redirected(frontends: AbstractSet[Frontend]) -> list[Entry]:
    """Prompt the clients of the connections that were redirected from these pods, and return their entries.

    Raises OSError.
    """
    pods, selection = {each.address for each in frontends}, conntrack.select_status(IPS_DST_NAT, IPS_DST_NAT)
    entries = [
        entry
        for entry in _find_entries(selection, conntrack.peek_original_destination, pods)
        if entry.status & IPS_DST_NAT and _find_frontend(entry) in frontends
    ]
    with _Prompter() as prompter:
        for entry in entries:
            prompter.prompt(entry)
    return entries


def delete(entries: Iterable[Entry]) -> None:
    """Delete these entries, as far as they still exist.  Raises OSError."""
    conntrack.delete(
        EntryKey(conntrack.find_version(each.original.source), each.encoded_original, each.zone, each.id)
        for each in entries
    )


def _find_entries(
    selection: bytes, peek: Callable[[bytes, int], bytes], addresses: AbstractSet[bytes]
) -> Iterator[Entry]:
    """Yield the entries in which `peek` finds one of these addresses."""
    for version in set(map(conntrack.find_version, addresses)):
        for body in conntrack.dump(version, selection):
            if peek(body, version) in addresses and (entry := conntrack.decode(body, version)):
                yield entry


def _find_frontend(entry: Entry) -> Frontend:
    return Frontend(entry.original.destination, entry.original.protocol, entry.original.destination_port)


class _Prompter(ExitStack):
    """Sends each prompt as the pod would, so that conntrack translates it like any reply."""

    def __init__(self) -> None:
        super().__init__()
        self._sockets: dict[int, socket.socket] = {}

    @property
    def has_prompted(self) -> bool:
        return bool(self._sockets)

    def prompt(self, entry: Entry) -> None:
        """Prompt a client, unless its connection has closed.  If that fails, it gets its reset later."""
        if entry.tcp_state >= TCP_TIME_WAIT:
            return
        reply = entry.reply
        family = socket.AF_INET if len(reply.source) == 4 else socket.AF_INET6
        ends = reply.source, reply.destination, reply.source_port, reply.destination_port
        with suppress(OSError):
            if family not in self._sockets:
                kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
                self._sockets[family] = self.enter_context(socket.socket(family, kind, socket.IPPROTO_RAW))
            client = socket.inet_ntop(family, reply.destination), 0
            self._sockets[family].sendto(Segment(*ends, SYN | ACK, sequence=0).encode(), client)
