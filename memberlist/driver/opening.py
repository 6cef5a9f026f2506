"""Opens the sockets of a member, and runs the member until its `async with` block ends.

The member's `Core` is the protocol without I/O, `Wire` encrypts and compresses its packets, and `Member` does
the I/O.  The *poller* waits for a UDP packet or a deadline.  The *delegate* has the application's hooks.
"""

from __future__ import annotations

import contextlib
import errno
import os
import random
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import anyio

from memberlist.config import Config
from memberlist.core import Core
from memberlist.delegate import Delegate
from memberlist.driver import tcp
from memberlist.driver.addresses import advertised
from memberlist.driver.clock import clock, in_asyncio
from memberlist.driver.member import Member
from memberlist.driver.poller import poller
from memberlist.driver.sockets import prioritize
from memberlist.errors import ConfigError, UsageError
from memberlist.wire.messages import Address
from memberlist.wire.packet import Wire

RECEIVE_BUFFER: Final = 2 * 1024 * 1024
BIND_TRIES: Final = 10
"""Attempts to find a port that is free for both UDP and TCP."""
IN_USE: Final = "; another program has it: end that, or choose another port"


@asynccontextmanager
async def open_member(
    config: Config, *, delegate: Delegate | None = None, rng: random.Random | None = None
) -> AsyncIterator[Member]:
    """Run a member until the `async with` block ends.  It starts alone; `Member.join` joins a cluster.

    Call `Member.leave` before the end.  Otherwise the other members report a crash.  Raises
    ConfigError if the address cannot be bound, and MemberlistError if the delegate's metadata is too large.
    """
    member = _run_member(config, delegate, rng or random.Random())
    if in_asyncio():
        # asyncio programs often leave the block in another task than they entered it, which a task group
        # forbids.
        from memberlist.driver.own_task import in_own_task

        member = in_own_task(member)
    async with member as opened:
        yield opened


@asynccontextmanager
async def _run_member(config: Config, delegate: Delegate | None, rng: random.Random) -> AsyncIterator[Member]:
    if not isinstance(config, Config):
        raise UsageError(f"config: {config!r} is not a Config; Config.lan() returns one")
    udp, listening = bind_sockets(config.bind)
    failure: BaseException | None = None
    with udp, listening, contextlib.closing(poller(udp)) as udp_poller:
        address, port = advertised(config.bind, config.advertise, udp.getsockname()[1])
        wire = make_wire(config)
        now = clock()()  # `clock` returns the time function of the event loop
        core = Core(config, address=address, port=port, now=now, rng=rng, delegate=delegate)
        # The incarnation is the version number of this member's state.  With the Unix time, it exceeds that
        # from before a restart.
        effects = core.start(now, incarnation=int(time.time()))
        async with anyio.create_task_group() as tasks:
            member = Member(config, core, wire, udp, udp_poller, tasks, rng)
            # The effects are the core's instructions for I/O, such as packets to send.
            member._perform(effects)
            listener = tcp.Listener(listening, wire, timeout=config.tcp_timeout, serve=member._serve)
            tasks.start_soon(member._run)
            # The fast failure detector can also send ICMP pings to the members' hosts.
            if config.watch and config.ping_hosts:
                await tasks.start(member._ping_hosts)
            tasks.start_soon(member._reconnector.run)  # joins again after a partition
            tasks.start_soon(listener.run)
            try:
                yield member
            except anyio.get_cancelled_exc_class():
                raise
            except BaseException as problem:  # noqa: BLE001 - raised below, so that no ExceptionGroup wraps it
                failure = problem
            finally:
                member._send_backlog()  # a message to many members is sent in bursts; send the rest now
                member.ended = True
                for events in tuple(member._streams):  # the application's iterators over events
                    events.close()
            tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure


def make_wire(config: Config) -> Wire:
    """Return the codec for the packets and streams of a member with this configuration."""
    return Wire(
        keyring=config.keyring,
        label=config.label,
        compress=config.compress,
        verify_incoming=config.verify_incoming,
        verify_outgoing=config.verify_outgoing,
        skip_label=config.skip_inbound_label_check,
        # Only protocol version 1 uses the older format of encryption.
        encryption_version=0 if config.protocol_version == 1 else 1,
    )


def bind_sockets(bind: Address) -> tuple[socket.socket, socket.socket]:
    """Return a UDP and a TCP socket with the same port.  Port 0 chooses a port that is free for both."""
    family = socket.AF_INET6 if ":" in bind[0] else socket.AF_INET
    for attempt in range(BIND_TRIES):
        opened = contextlib.ExitStack()
        try:
            listening = opened.enter_context(socket.socket(family, socket.SOCK_STREAM))
            udp = opened.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            for either in (listening, udp):
                either.setblocking(False)
                prioritize(either)  # DSCP CS6, so that a busy link does not delay acks
                if family == socket.AF_INET6:
                    either.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            listening.bind(bind)
            udp.bind((bind[0], listening.getsockname()[1]))
            listening.listen(tcp.MAX_INBOUND)
        except OSError as problem:
            opened.close()
            if problem.errno == errno.EADDRINUSE and bind[1] == 0 and attempt + 1 < BIND_TRIES:
                continue
            advice = IN_USE if problem.errno == errno.EADDRINUSE else ""
            raise ConfigError(
                f"bind: {bind[0]} port {bind[1]}: {os.strerror(problem.errno or 0)}{advice}"
            ) from None
        udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER)
        return udp, listening
    raise AssertionError
