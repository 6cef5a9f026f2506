"""Keeps a speaker out of gossip while a firewall blocks its new gossip port.

Such a speaker could join, because its own connections work.  But it would then miss its peers' packets, take
them for dead, and take their VIPs.  While it waits instead, a peer stands in for it, and its Pod is not
ready, which stops the rollout.

The test needs packets that a stateful firewall does not take for replies:

- UDP: pings leave from another port, and name the gossip port as the address for the ack.
- TCP: the peers connect by themselves, because they dial each speaker that is not a member.
"""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from crier.net.packets import ip_to_bytes
from crier.net.tcp_check import find_family
from memberlist import Config, MemberlistError
from memberlist.driver import sockets
from memberlist.driver.addresses import parse_join
from memberlist.driver.opening import bind_sockets, make_wire
from memberlist.driver.tcp import exchange
from memberlist.wire import codec
from memberlist.wire.keyring import NONCE_SIZE
from memberlist.wire.messages import Ack, Address, Ping
from speaker.ipc.messages import Seeds

ROUND_INTERVAL: Final = 0.25
"""Seconds between two rounds of pings."""
PEERS_PER_ROUND: Final = 3
SILENT_ROUNDS: Final = 8
"""Number of rounds without a reply after which the peers count as dead, or the port as blocked."""
_MAX_DATAGRAM: Final = 65536


class NewPortTest:
    """Tests whether the other speakers reach this speaker's gossip port."""

    def __init__(self, config: Config, get_seeds: Callable[[], Seeds], report: Callable[[str], None]) -> None:
        """`report` gets a text for the user in each round in which the port counts as blocked."""
        self._config, self._get_seeds, self._report = config, get_seeds, report
        self._wire = make_wire(config)
        self._open_protocols: set[str] = set()
        self._rounds_without_peer = 0

    async def wait(self) -> None:
        """Wait until the port works, or until no peer runs, so that the VIPs need this speaker.

        Raises ConfigError if the port cannot be bound.
        """
        udp, listening = bind_sockets(self._config.bind)
        with udp, listening:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._await_ack, udp)
                nursery.start_soon(self._await_connection, listening)
                await self._ping_in_rounds(nursery)
                nursery.cancel_scope.cancel()

    async def _ping_in_rounds(self, nursery: trio.Nursery) -> None:
        port, rounds = self._config.bind[1], 0
        while self._rounds_without_peer < SILENT_ROUNDS:
            seeds = self._get_seeds()
            blocked = " and ".join(sorted(set(seeds.protocols_to_test) - self._open_protocols))
            if not blocked:
                return
            if rounds >= SILENT_ROUNDS:
                self._report(
                    f"the other speakers run, but do not reach its new {blocked} port {port}; "
                    "open it between the nodes"
                )
            rounds += 1
            self._rounds_without_peer += 1
            for seed in random.sample(seeds.addresses, min(PEERS_PER_ROUND, len(seeds.addresses))):
                nursery.start_soon(self._ping, parse_join(seed, port))
            await trio.sleep(ROUND_INTERVAL)

    async def _ping(self, peer: Address) -> None:
        """Find out over TCP whether a peer runs.  If so, request an ack to the gossip port over UDP."""
        wire, (address, port) = self._wire, self._config.advertise or self._config.bind
        with suppress(OSError, MemberlistError):
            reply = await exchange(peer, Ping(0, ""), wire, timeout=SILENT_ROUNDS * ROUND_INTERVAL)
            if not isinstance(reply, Ack):
                return
            self._rounds_without_peer = 0
            ping = codec.encode(Ping(0, "", source_addr=ip_to_bytes(address), source_port=port))
            packet = wire.seal(
                [ping], crc=False, nonce=os.urandom(NONCE_SIZE), form=wire.peer_forms.last(peer)
            )
            with trio.socket.socket(find_family(peer[0]), socket.SOCK_DGRAM) as other_port:
                await other_port.sendto(packet, peer)

    async def _await_ack(self, udp: socket.socket) -> None:
        while "UDP" not in self._open_protocols:
            with suppress(OSError, MemberlistError):
                if self._wire.open(await sockets.receive(udp, _MAX_DATAGRAM)):
                    self._open_protocols.add("UDP")

    async def _await_connection(self, listening: socket.socket) -> None:
        """Note the first connection, and close all: a full listen queue would look like a dead node."""
        while True:
            try:
                connection, _ = await sockets.accept(listening)
            except OSError:
                await trio.sleep(ROUND_INTERVAL)
            else:
                connection.close()
                self._open_protocols.add("TCP")
