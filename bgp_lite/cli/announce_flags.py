"""Defines and validates the command line of `python -m bgp_lite announce`."""

from __future__ import annotations

import argparse
import socket
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path as FilePath
from typing import Final

from bgp_lite.bfd.session import Profile
from bgp_lite.cli.routes import read_check
from bgp_lite.cli.text import read_password
from bgp_lite.config import PeerAs, PeerConfig
from bgp_lite.errors import UsageError
from bgp_lite.prefix import Family, parse_prefix

MAX_GRACEFUL: Final = 600
MAX_CHECK_INTERVAL: Final = 3600
RESTART_TIME: Final = 120
"""Default restart time in seconds.  Routers have the same default."""


def add_flags(parser: argparse.ArgumentParser) -> None:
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
    restarted = "this start is a restart, and this end will be followed by one"
    add("--restart", action="store_true", help=restarted)
    add("--next-hop", action="append", default=[], metavar="ADDR", help="at most one for each family")
    add("--community", action="append", default=[], metavar="C", help="on every prefix")
    add("--json", action="store_true", help="one JSON object a line")


def validate_flags(arguments: argparse.Namespace) -> None:
    """Raise UsageError for invalid flags, and warn of useless ones.  Also complete `arguments`."""
    _validate_peer_flags(arguments)
    _validate_health_flags(arguments)
    for warning in _find_without_effect(arguments):
        print(f"announce: warning: {warning}", file=sys.stderr)
    if arguments.bfd is not None and arguments.minimum_ttl is not None:
        arguments.bfd = replace(arguments.bfd, minimum_ttl=arguments.minimum_ttl)
    if not 0 <= arguments.graceful_shutdown <= MAX_GRACEFUL:
        raise UsageError(f"--graceful-shutdown {arguments.graceful_shutdown}: must be 0..{MAX_GRACEFUL}")


def _validate_peer_flags(arguments: argparse.Namespace) -> None:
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


def _validate_health_flags(arguments: argparse.Namespace) -> None:
    if arguments.check == "":
        warning = "--check is empty, so routes stay although the service fails"
        print(f"announce: warning: {warning}", file=sys.stderr)
    arguments.check = arguments.check or ""
    if arguments.check:
        read_check(arguments.check)
    if not 0.1 <= arguments.check_interval <= MAX_CHECK_INTERVAL:
        raise UsageError(f"--check-interval {arguments.check_interval}: must be 0.1..{MAX_CHECK_INTERVAL}")
    for flag in ("rise", "fall"):
        if getattr(arguments, flag) < 1:
            raise UsageError(f"--{flag} {getattr(arguments, flag)}: must be 1 or more")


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


def make_peer_config(
    arguments: argparse.Namespace, *, peer: str = "", interface: str | None = None
) -> PeerConfig:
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
        router_id=arguments.router_id or "0.0.0.1",  # a placeholder until the host has an address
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
