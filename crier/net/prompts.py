"""Makes one end of an idle TCP connection send a packet, so that it finds out whether the other end is left.

A client's *prompt* is a SYN-ACK in its server's name, to which TCP replies with an ACK (RFC 9293 section
3.10.7.4).  Its sequence and acknowledgement numbers are 0, by which the BPF program of connection persistence
knows it.  A server's prompt is a SYN in its client's name, which also gets an ACK (RFC 5961 section 4.2).

Whoever gets that ACK without having the connection replies with a reset.  A healthy connection goes on.

conntrack accepts a client's prompt only if it has the connection, as a firewall on the way does.  The sending
node often has not, and calls the prompt invalid.  If its own firewall drops that, a table makes such prompts
untracked while they are sent.

pf drops a client's prompt, because it checks the numbers.  It would pass a bare ACK for the client's latest
bytes, but only the node that is gone knew their number.
"""

from __future__ import annotations

import secrets
import socket
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from typing import Final

from crier.net.conntrack import FlowTuple
from crier.net.nftables import expressions as nft
from crier.net.nftables.ruleset import NF_INET_LOCAL_OUT, NFT_TABLE_F_OWNER, Hook, Table
from crier.net.nftables.table import KernelTable
from crier.net.packets import ACK, SYN, Segment

PROMPT_INTERVAL: Final = 0.6
"""Seconds between two prompts for one end of a connection.  Linux replies to at most one in 0.5 s."""
BURST, PAUSE = 200, 0.004
"""Number of prompts in a row, and the seconds to the next: at most 50,000 a second, which fill no queue."""
MIN_REPLIES_PER_ROUND: Final = 300
"""Before Linux 6.0, a whole host replies to only 500 to 1,500 prompts a second."""
MAX_EXTRA_ROUNDS: Final = 100
_KIND: Final = socket.SOCK_RAW | socket.SOCK_NONBLOCK
_AFTER_CONNTRACK: Final = -199
"""There, `notrack` changes only an invalid packet, so a prompt that has an entry is still translated."""
_UNTRACK_PROMPTS: Final = Table(
    sets={},
    chains={"output": (nft.meta_l4proto(socket.IPPROTO_TCP) + nft.tcp_numbers_zero() + nft.NOTRACK,)},
    hooks={"output": Hook("filter", NF_INET_LOCAL_OUT, _AFTER_CONNTRACK)},
    flags=NFT_TABLE_F_OWNER,
)


def schedule_rounds(connections: int, delays: Sequence[float] = (0.0, PROMPT_INTERVAL)) -> list[float]:
    """Return the seconds until each round of prompts for this many connections.

    `delays` has the rounds that even one connection gets, because a packet can be lost.  After the second of
    them come as many as an old Linux needs to reply to all.
    """
    extra = min(connections // MIN_REPLIES_PER_ROUND, MAX_EXTRA_ROUNDS)
    return sorted([*delays, *(delays[1] + number * PROMPT_INTERVAL for number in range(1, extra + 1))])


class Prompter(ExitStack):
    """Sends prompts through this node's routing and conntrack.  Use it in a thread, because it pauses.

    A prompt that cannot be sent is left out.  Its receiver then gets the reset when it next sends.
    """

    def __init__(self) -> None:
        super().__init__()
        self._sockets: dict[int, socket.socket] = {}
        self._table: KernelTable | None = None
        self.count = 0

    def prompt_client(self, reply: FlowTuple) -> None:
        """Prompt the destination of a server's packets."""
        self._send(reply, SYN | ACK)

    def prompt_server(self, request: FlowTuple) -> None:
        """Prompt the destination of a client's packets."""
        self._send(request, SYN)

    def _send(self, flow: FlowTuple, flags: int) -> None:
        family = socket.AF_INET if len(flow.source) == 4 else socket.AF_INET6
        prompt = Segment(flow.source, flow.destination, flow.source_port, flow.destination_port, flags, 0)
        with suppress(OSError):
            if family not in self._sockets:
                self._sockets[family] = self.enter_context(socket.socket(family, _KIND, socket.IPPROTO_RAW))
            self._send_packet(
                self._sockets[family], prompt.encode(), socket.inet_ntop(family, flow.destination)
            )
        self.count += 1
        if self.count % BURST == 0:
            time.sleep(PAUSE)

    def _send_packet(self, sock: socket.socket, packet: bytes, destination: str) -> None:
        try:
            sock.sendto(packet, (destination, 0))
        except PermissionError:  # netfilter has dropped it
            if self._table is None:
                self._table = KernelTable(f"crier-prompts-{secrets.token_hex(4)}")  # threads may overlap
                self.callback(self._table.close)
                self._table.write(_UNTRACK_PROMPTS)
                sock.sendto(packet, (destination, 0))


def prompt_clients(replies: Iterable[FlowTuple]) -> None:
    with Prompter() as prompter:
        for each in replies:
            prompter.prompt_client(each)


def prompt_servers(requests: Iterable[FlowTuple]) -> None:
    with Prompter() as prompter:
        for each in requests:
            prompter.prompt_server(each)
