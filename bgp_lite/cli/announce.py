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
import socket
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path as FilePath
from typing import Final

import anyio
import anyio.lowlevel

from bgp_lite.adj_rib_out import AdjRibOut
from bgp_lite.bfd.driver import Driver as BfdDriver
from bgp_lite.bfd.driver import Peer as BfdPeer
from bgp_lite.bfd.driver import Running
from bgp_lite.bfd.session import Changed as BfdChanged
from bgp_lite.bfd.session import Profile
from bgp_lite.cli.health import Watcher
from bgp_lite.cli.report import Report, report_change, report_problem
from bgp_lite.cli.routes import Routes, Service, read_check, read_path
from bgp_lite.cli.text import LINE_END, encoding, read_password
from bgp_lite.config import PeerAs, PeerConfig
from bgp_lite.driver.listener import Listener
from bgp_lite.driver.peer import Driver, canonical
from bgp_lite.errors import Cease, UsageError
from bgp_lite.host import addresses, realtime
from bgp_lite.host.health_checks import TIMEOUT, hide_credentials
from bgp_lite.prefix import Family, parse_prefix
from bgp_lite.session import Changed, Session
from bgp_lite.wire.attributes import Path

MAX_LINE: Final = 4096
READ: Final = 1 << 16
STOP_TIMEOUT: Final = 2.5
"""Longest time in seconds for sending the last messages and closing the sessions."""
SOON: Final = 0.001
"""Value for `Driver.stop(graceful=...)` if no graceful shutdown is wanted.  With 0, the routes would not be
withdrawn."""
MAX_GRACEFUL: Final = 600
MAX_CHECK_INTERVAL: Final = 3600
RESTART_TIME: Final = 120
"""Default restart time in seconds.  Routers have the same default."""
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
    add = parser.add_argument
    add("--peer", action="append", default=[], metavar="ADDR", help="router; repeatable")
    add("--interface", action="append", default=[], metavar="NAME", help="unnumbered: the router there")
    prefix = "prefix to announce, with its options in the same argument; repeatable; stdin is not read then"
    add("--prefix", action="append", default=[], metavar="'PREFIX [OPTION=VALUE]...'", help=prefix)
    add("--check", metavar="CHECK", help="announce only while this succeeds; for routes without check=")
    interval = "seconds between two checks, 0.1..3600 (1)"
    add("--check-interval", type=float, default=1.0, metavar="S", help=interval)
    rise = "successes after which a failed service works again (3)"
    add("--rise", type=int, default=3, metavar="N", help=rise)
    add("--fall", type=int, default=2, metavar="N", help="failures after which routes are withdrawn (2)")
    disable = "withdraw while this file exists; for routes without disable-file="
    add("--disable-file", default="", metavar="FILE", help=disable)
    add("--peer-as", type=_peer_as, required=True, metavar="N|internal|external")
    add("--local-as", type=int, required=True, metavar="N")
    add("--router-id", metavar="IPV4", help="default: this host's IPv4 address towards the peer")
    add("--port", type=int, default=179)
    add("--source", metavar="ADDR")
    add("--device", metavar="NAME", help="interface or VRF")
    add("--password-file", type=FilePath, metavar="FILE", help="TCP MD5 key, on a line of its own")
    add("--hold", type=int, default=90, metavar="S", help="hold time, 0 or 3..65535 (90)")
    add("--keepalive", type=int, metavar="S", help="default and maximum: a third of the hold time")
    add("--connect-time", type=float, default=30, metavar="S", help="longest pause between attempts (30)")
    add("--listen", type=int, metavar="PORT", help="also accept connections from the routers")
    add("--passive", action="store_true", help="with --listen: never connect")
    add("--multihop", action="store_true", help="the routers may be more than one hop away")
    add("--ttl-security", action="store_true", help="drop packets from more than one hop away")
    add("--bfd", type=_bfd, metavar="MSxN", help="interval in ms and multiplier, such as 50x3")
    ttl = "lowest accepted TTL of BFD packets with --multihop, 1..254 (254); BIRD sends 64"
    add("--minimum-ttl", type=int, metavar="N", help=ttl)
    restart = f"seconds for which routers keep the routes, 1..4095 ({RESTART_TIME})"
    add("--graceful-restart", type=int, nargs="?", const=RESTART_TIME, metavar="S", help=restart)
    shutdown = "seconds between asking routers to prefer other paths and withdrawing, 0..600 (1)"
    add("--graceful-shutdown", type=float, default=1.0, metavar="S", help=shutdown)
    add(
        "--restart", action="store_true", help="this start is a restart, and this end will be followed by one"
    )
    add("--next-hop", action="append", default=[], metavar="ADDR", help="at most one for each family")
    add("--community", action="append", default=[], metavar="C", help="on every prefix")
    add("--json", action="store_true", help="one JSON object a line")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    try:
        _validate_flags(arguments)
        configs = [_config(arguments, peer=peer) for peer in arguments.peer]
        configs += [_config(arguments, interface=name) for name in arguments.interface]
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

        def start(service: Service) -> None:
            tasks.start_soon(watcher.watch, service)

        ribs = [peer.session.rib for peer in peers]
        routes = Routes(ribs, base, arguments.check, arguments.disable_file, start)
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
        async with anyio.create_task_group() as stopping:
            for peer in peers:
                stopping.start_soon(
                    partial(peer.driver.stop, cease, "announcer stopped", graceful=max(graceful, SOON))
                )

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
    decoder = None
    while sys.stdin is not None:  # otherwise the descriptor 0 belongs to something else
        with suppress(OSError):  # regular files are always readable, and the kernel refuses to watch them
            await anyio.wait_readable(0)
        await anyio.lowlevel.checkpoint()
        try:
            data = os.read(0, READ)
        except OSError:
            return
        decoder = decoder or codecs.getincrementaldecoder(encoding(data))("replace")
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


def _validate_flags(arguments: argparse.Namespace) -> None:
    """Raise UsageError for invalid flags, and warn of useless ones.  Also complete `arguments`."""
    if not arguments.peer and not arguments.interface:
        raise UsageError("--peer or --interface: at least one is needed")
    for flag in ("peer", "interface"):
        given = getattr(arguments, flag)
        for name in given:
            if given.count(name) > 1:
                raise UsageError(f"--{flag} {name}: given twice")
    if arguments.listen is not None and not 1 <= arguments.listen <= 65535:
        raise UsageError(f"--listen {arguments.listen}: must be 1..65535")
    if arguments.listen is not None and arguments.interface:
        raise UsageError("--listen: contradicts --interface")
    if arguments.passive and arguments.listen is None:
        raise UsageError("--passive: needs --listen")
    _validate_health_flags(arguments)
    for warning in _find_without_effect(arguments):
        print(f"announce: warning: {warning}", file=sys.stderr)
    if arguments.bfd is not None and arguments.minimum_ttl is not None:
        arguments.bfd = replace(arguments.bfd, minimum_ttl=arguments.minimum_ttl)
    if not 0 <= arguments.graceful_shutdown <= MAX_GRACEFUL:
        raise UsageError(f"--graceful-shutdown {arguments.graceful_shutdown}: must be 0..{MAX_GRACEFUL}")


def _find_without_effect(arguments: argparse.Namespace) -> Iterator[str]:
    """Yield a warning for each flag that was given, but has no effect with the other flags."""
    options = " ".join(arguments.prefix)
    lacks_check = not arguments.check and "check=" not in options
    lacks_file = not arguments.disable_file and "disable-file=" not in options
    no_check = "without --check" if arguments.prefix else "without --check, except on routes with check="
    conditions = (
        ("minimum_ttl", not arguments.bfd, "without --bfd; to protect BGP, use --ttl-security"),
        ("minimum_ttl", arguments.bfd and not arguments.multihop, "without --multihop"),
        ("rise", lacks_check, no_check),
        ("fall", lacks_check, no_check),
        ("check_interval", lacks_check and lacks_file, no_check),
        ("keepalive", arguments.hold == 0, "with --hold 0"),
    )
    for flag, is_useless, why in conditions:
        # `given` has the options that the command line names, so that defaults cause no warning.
        if is_useless and flag in getattr(arguments, "given", ()):
            yield f"--{flag.replace('_', '-')} has no effect {why}"
    if arguments.restart and arguments.graceful_restart is None:
        yield "--restart keeps no routes without --graceful-restart"


def _validate_health_flags(arguments: argparse.Namespace) -> None:
    if arguments.check == "":
        print(
            "announce: warning: --check is empty, so routes stay although the service fails", file=sys.stderr
        )
    arguments.check = arguments.check or ""
    if arguments.check:
        read_check(arguments.check)
    if not 0.1 <= arguments.check_interval <= MAX_CHECK_INTERVAL:
        raise UsageError(f"--check-interval {arguments.check_interval}: must be 0.1..{MAX_CHECK_INTERVAL}")
    for flag in ("rise", "fall"):
        if getattr(arguments, flag) < 1:
            raise UsageError(f"--{flag} {getattr(arguments, flag)}: must be 1 or more")


def _config(arguments: argparse.Namespace, *, peer: str = "", interface: str | None = None) -> PeerConfig:
    next_hops: dict[Family, bytes] = {}
    for text in arguments.next_hop:
        prefix = parse_prefix(text)
        if prefix.length != prefix.family.bits:
            raise UsageError(f"--next-hop {text}: must be an address")
        # The first byte of an NLRI is the prefix length, and the rest is the address.
        next_hops[prefix.family] = prefix.nlri[1:]
    return PeerConfig(
        peer=peer,
        interface=interface,
        port=arguments.port,
        local_as=arguments.local_as,
        peer_as=arguments.peer_as,
        router_id=arguments.router_id or "0.0.0.1",  # until `_wait_for_router_ids`
        source=arguments.source,
        device=arguments.device,
        hold_time=arguments.hold,
        keepalive_time=arguments.keepalive,
        connect_time=arguments.connect_time,
        passive=arguments.passive,
        next_hops=next_hops,
        password=arguments.password_file and read_password(arguments.password_file),
        multihop=arguments.multihop,
        ttl_security=arguments.ttl_security,
        restart_time=arguments.graceful_restart,
        restarted=arguments.restart,
        hostname=socket.gethostname(),
    )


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


def _peer_as(text: str) -> PeerAs:
    match text:
        case "internal":
            return "internal"
        case "external":
            return "external"
    if not (text.isascii() and text.isdigit()):
        raise argparse.ArgumentTypeError(f"{text!r} is neither an AS number nor internal nor external")
    return int(text)


def _bfd(text: str) -> Profile:
    interval, x, multiplier = text.partition("x")
    if not x or not interval.isdigit() or not multiplier.isdigit():
        raise argparse.ArgumentTypeError(f"{text!r}: expected MSxN, such as 50x3")
    seconds = int(interval) / 1000
    try:
        return Profile(transmit_interval=seconds, receive_interval=seconds, detect_multiplier=int(multiplier))
    except ValueError as problem:
        raise argparse.ArgumentTypeError(f"{text!r}: {problem}") from None
