"""`python -m bgp_lite announce`: announces prefixes to routers, as long as their services work.

The prefixes come from `--prefix` or from lines on stdin.  A *service* is a health check, or a file that
disables routes while it exists; several routes can depend on one.  Each router gets a BGP session and, with
`--bfd`, a BFD session.  The event `synced` says that a router has been sent all routes.
"""

from __future__ import annotations

import argparse
import codecs
import errno
import gc
import math
import os
import random
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import anyio
import anyio.lowlevel

from bgp_lite.adj_rib_out import AdjRibOut
from bgp_lite.bfd.driver import Driver as BfdDriver
from bgp_lite.bfd.driver import Peer as BfdPeer
from bgp_lite.bfd.driver import Running
from bgp_lite.bfd.session import Changed as BfdChanged
from bgp_lite.bfd.session import Profile
from bgp_lite.cli.announce_flags import (
    add_flags,
    make_peer_config,
    validate_flags,
)
from bgp_lite.cli.health import Watcher
from bgp_lite.cli.report import Report, report_change, report_problem
from bgp_lite.cli.routes import Routes, Service, read_path
from bgp_lite.cli.text import LINE_END
from bgp_lite.config import PeerConfig
from bgp_lite.driver.endpoints import canonical
from bgp_lite.driver.listener import Listener
from bgp_lite.driver.peer import Driver
from bgp_lite.errors import Cease, UsageError
from bgp_lite.host import addresses, realtime
from bgp_lite.host.health_checks import TIMEOUT, hide_credentials
from bgp_lite.session import Changed, Session
from bgp_lite.wire.attributes import Path

MAX_LINE: Final = 4096
READ: Final = 1 << 16
STOP_TIMEOUT: Final = 2.5
"""Longest time in seconds for sending the last messages and closing the sessions."""
SOON: Final = 0.001
"""Value for `Driver.stop(graceful=...)` if no graceful shutdown is wanted.  With 0, the routes would not be
withdrawn."""
INPUT_PAUSE: Final = 5.0
"""Seconds without a further line after which the first routes on stdin count as complete."""
NETWORK_INTERVAL: Final = 0.5
"""Seconds between two attempts to find the address of this host."""
NO_NETWORK: Final = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EADDRNOTAVAIL, errno.ENODEV)

DESCRIPTION = """Announce prefixes to routers.  They come from --prefix, or from lines on stdin: '+ PREFIX
[OPTION=VALUE]...' announces, '- PREFIX' withdraws, '#' begins a comment.  The options are community=C,
local-pref=N, check=CHECK and disable-file=FILE.  A route with a check is announced while its service works.
CHECK is a URL, tcp://HOST:PORT or a command with its absolute path, in quotes if it has blanks.  SIGTERM
and SIGINT ask routers to prefer other paths (RFC 8326), withdraw everything and end the sessions.
With --restart they close the connections only, so that routers with graceful restart keep the routes."""


def add_parser(verbs: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = verbs.add_parser("announce", help="announce prefixes", description=DESCRIPTION)
    add_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    try:
        validate_flags(arguments)
        configs = [make_peer_config(arguments, peer=peer) for peer in arguments.peer]
        configs += [make_peer_config(arguments, interface=name) for name in arguments.interface]
        base = read_path({"community": arguments.community})  # the path attributes that all routes have
        # Refuse a mistake in a route before anything starts.  This is a dry run, with a throwaway table of
        # routes, no disable file, and no checks started.
        Routes([AdjRibOut()], base, arguments.check, "", lambda _: None).read_options(arguments.prefix)
        report = Report(as_json=arguments.json)
        if not arguments.router_id:
            configs = _wait_for_router_ids(configs, report)
    except (UsageError, OSError) as problem:
        print(f"announce: {hide_credentials(str(problem))}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 0
    try:
        return anyio.run(partial(_announce, configs, report, base, arguments))
    except* OSError as problems:
        for cause in _leaves(problems):
            print(f"announce: {cause}", file=sys.stderr)
    return 1


def _leaves(group: BaseExceptionGroup[BaseException]) -> Iterator[BaseException]:
    for problem in group.exceptions:
        if isinstance(problem, BaseExceptionGroup):
            yield from _leaves(problem)
        else:
            yield problem


class _Peer:
    """A router: the BGP session with it and, with a profile, BFD."""

    def __init__(self, config: PeerConfig, report: Report, bfd: BfdDriver, profile: Profile | None) -> None:
        self.config = config
        self.session = Session(config, rng=random.SystemRandom())
        self.driver = Driver(self.session, self._changed, self.report_synced, self._on_router_found)
        self.bfd: Running | None = None
        self._bfd_address: str | None = None
        self.profile = profile
        self._report, self._bfd_driver = report, bfd

    def _changed(self, change: Changed) -> None:
        self._report("state", peer=self.config.name, old=change.old.name, new=change.new.name, why=change.why)

    def report_synced(self) -> None:
        withheld = self.session.withheld()  # why some routes are not sent, such as a missing family; or ""
        why = {"why": withheld} if withheld else {}
        self._report("synced", peer=self.config.name, prefixes=len(self.session.rib.sent), **why)

    def _on_router_found(self) -> None:
        """Start BFD with an unnumbered peer.  The router may refuse the BGP session until BFD is up."""
        address = self.driver.peer_address
        if address is not None and address != self._bfd_address:
            self.start_bfd(address)

    def start_bfd(self, address: str) -> None:
        """Start BFD if it is wanted.  `address` is that of the router, also if the peer is unnumbered."""
        config = self.config
        if self.profile is None:
            return
        if self.bfd is not None:
            self._bfd_driver.remove(self.bfd)
        where = BfdPeer(address, config.source, config.device, config.multihop)
        self._bfd_address = canonical(address, config.scope)
        self.bfd = self._bfd_driver.add(where, self.profile, self._bfd_changed)

    async def start_bfd_when_possible(self) -> None:
        """Start BFD as soon as this host has the interface, the address and the route for it."""
        reported = None
        while self.bfd is None:
            try:
                self.start_bfd(self.config.peer)
            except OSError as problem:
                if problem.errno not in NO_NETWORK:
                    raise
                if problem.errno != reported:
                    self._report("bfd_not_up", peer=self.config.name, why=problem.strerror)
                reported = problem.errno
                await anyio.sleep(NETWORK_INTERVAL)

    def _bfd_changed(self, change: BfdChanged) -> None:
        report_change(self._report, self.config.name, change)
        if change.path_failed:  # False if the router has stopped BFD on purpose
            self.driver.bfd_down()  # closes the BGP connection, and tries again


async def _announce(
    configs: list[PeerConfig], report: Report, base: Path, arguments: argparse.Namespace
) -> int:
    peers: list[_Peer] = []

    def explained(running: Running) -> None:
        """Print why a BFD session is not up.  The driver calls this whenever the reason changes."""
        names = (peer.config.name for peer in peers if peer.bfd is running)
        report_problem(report, next(names, running.peer.address), running)

    bfd = BfdDriver(rng=random.SystemRandom(), explained=explained)
    peers += [_Peer(config, report, bfd, arguments.bfd) for config in configs]
    async with anyio.create_task_group() as tasks:
        if arguments.bfd is not None:
            await tasks.start(bfd.run)
            realtime.prioritize()  # real-time priority, and no automatic garbage collection, for BFD's timers
            tasks.start_soon(realtime.collect_garbage_periodically)
            for peer in peers:
                if peer.config.interface is None:
                    tasks.start_soon(peer.start_bfd_when_possible)
        if arguments.listen is not None:
            listener = Listener(port=arguments.listen)
            for peer in peers:
                listener.add(peer.driver)
            await tasks.start(listener.run)
        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            tasks.start_soon(_run_sessions, peers, report, base, arguments)
            await anext(signals)
            await _end_sessions(peers, signals, arguments)
            report("stopped", restart=arguments.restart)
        tasks.cancel_scope.cancel()
    return 0


async def _run_sessions(
    peers: list[_Peer], report: Report, base: Path, arguments: argparse.Namespace
) -> None:
    """Run the sessions, the health checks, and the commands from stdin."""

    def changed(service: Service) -> None:
        routes.export(service)  # announces or withdraws its routes
        for peer in peers:
            peer.driver.send_changes()

    watcher = Watcher(
        interval=arguments.check_interval,
        rise=arguments.rise,
        fall=arguments.fall,
        graceful=arguments.graceful_shutdown,
        report=report,
        changed=changed,
    )
    async with anyio.create_task_group() as tasks:

        def start_checks(service: Service) -> None:
            tasks.start_soon(watcher.watch, service)

        ribs = [peer.session.rib for peer in peers]
        routes = Routes(ribs, base, arguments.check, arguments.disable_file, start_checks)
        routes.read_options(arguments.prefix)
        # Wait for the first results, so that the first `synced` has the routes.  `TIMEOUT` counts intervals.
        with anyio.move_on_after(arguments.check_interval * TIMEOUT):
            await watcher.wait_decided(routes.services)
        for peer in peers:
            # With graceful restart, hold the end-of-RIB back until `complete` below.
            peer.session.rib.is_complete = arguments.graceful_restart is None
            tasks.start_soon(peer.driver.run)
        # This scope ends when stdin ends or pauses.  Then the first routes count as complete.
        first_input = anyio.CancelScope()

        def expect_input_within(seconds: float) -> None:
            first_input.deadline = anyio.current_time() + seconds

        # At the end-of-RIB, routers with graceful restart remove the routes that were not sent again.
        with anyio.move_on_after(arguments.graceful_restart or math.inf):
            if not arguments.prefix:
                tasks.start_soon(_read_lines, peers, report, routes, expect_input_within)
                with first_input:
                    await anyio.sleep_forever()
            await watcher.wait_decided(routes.services)
        for peer in peers:
            if not peer.session.rib.is_complete:
                peer.driver.complete()


async def _end_sessions(
    peers: list[_Peer], signals: AsyncIterator[int], arguments: argparse.Namespace
) -> None:
    """Withdraw all routes and end the sessions.

    A second signal ends the graceful shutdown early.  The routes are withdrawn even then.
    """
    # None closes the connections without a NOTIFICATION, so that routers keep the routes.
    cease = None if arguments.restart else Cease.ADMIN_SHUTDOWN

    async def stop(graceful: float) -> None:
        graceful = max(graceful, SOON)
        async with anyio.create_task_group() as stopping:
            for peer in peers:
                stopping.start_soon(partial(peer.driver.stop, cease, "announcer stopped", graceful=graceful))

    async def hurry() -> None:
        await anext(signals)
        await stop(0)

    with anyio.move_on_after(arguments.graceful_shutdown + STOP_TIMEOUT):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(hurry)
            await stop(arguments.graceful_shutdown)
            tasks.cancel_scope.cancel()


async def _read_stdin() -> AsyncIterator[str]:
    """Yield what arrives on stdin, and a newline at its end, which the last line may lack."""
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    while sys.stdin is not None:  # otherwise the descriptor 0 belongs to something else
        with suppress(OSError):  # regular files are always readable, and the kernel refuses to watch them
            await anyio.wait_readable(0)
        await anyio.lowlevel.checkpoint()
        try:
            data = os.read(0, READ)
        except OSError:
            return
        yield decoder.decode(data) if data else decoder.decode(b"", final=True) + "\n"
        if not data:
            return


async def _read_lines(
    peers: list[_Peer],
    report: Report,
    routes: Routes,
    expect_input_within: Callable[[float], None] = lambda _: None,
) -> None:
    """Apply the lines on stdin.  `expect_input_within` gets the seconds to wait for further routes."""
    rest = ""
    async for data in _read_stdin():
        # After `cat a b`, a byte order mark can be in the middle of the input.
        *lines, rest = LINE_END.split((rest + data).replace("\ufeff", ""))
        if len(rest) > MAX_LINE:
            report("bad_line", why=f"longer than {MAX_LINE} bytes")
            rest = ""
        for line in lines:
            try:
                routes.read_line(line)
            except UsageError as problem:
                report("bad_line", why=hide_credentials(str(problem)))
        if any(line.partition("#")[0].strip() for line in lines):
            expect_input_within(INPUT_PAUSE)
        # A long garbage collection delays the BFD packets, also those to a router that is found later.
        if any(peer.profile for peer in peers):
            gc.freeze()  # the garbage collector skips the routes from now on, and is faster
        for peer in peers:
            if peer.session.synced:
                peer.report_synced()  # even without a change, because programs may wait for the event
            peer.driver.send_changes()
    expect_input_within(0)


def _wait_for_router_ids(configs: list[PeerConfig], report: Report) -> list[PeerConfig]:
    """Wait until the network is up, and return the settings with their default router IDs.

    A router that cannot be reached yet gets the ID of another session, so that it does not delay that one.
    """
    if not any(router_ids := [_router_id(config) for config in configs]):
        report("waiting", why="no IPv4 address towards a router yet; --router-id starts without one")
    while not any(router_ids):
        time.sleep(NETWORK_INTERVAL)
        router_ids = [_router_id(config) for config in configs]
    first = next(filter(None, router_ids))
    return [replace(config, router_id=own or first) for config, own in zip(configs, router_ids, strict=True)]


def _router_id(config: PeerConfig) -> str:
    """Return the default router ID: this host's IPv4 address in the session, or "" if it has none yet.

    If the peer has no IPv4 address, return any of this host that has global scope (`universal`).
    """
    if not config.peer or ":" in config.peer:
        for address in addresses.addresses():
            if address.ip.version == 4 and address.universal:
                return str(address.ip)
        return ""
    with suppress(OSError):
        return config.source or addresses.source_address(config.peer, config.port, config.device or "")
    return ""
