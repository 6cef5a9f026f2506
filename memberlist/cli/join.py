"""`python -m memberlist join`: runs a member and prints its events.

An *incarnation* is a counter that only the member itself raises; the higher one wins, so the member *refutes*
a suspicion by raising it.  `--watch` enables the fast failure detector, which reports `silent`, `unreachable`
and `reachable`.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import socket
import sys
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Final

import anyio

from memberlist import (
    Config,
    ConfigError,
    Conflict,
    Died,
    Event,
    Joined,
    JoinError,
    Lagged,
    Left,
    Member,
    MemberlistError,
    Node,
    Reachable,
    Refuted,
    Silent,
    Suspected,
    Timeout,
    Unreachable,
    Updated,
    UserMessage,
    open_member,
)
from memberlist.cli.options import add_secrets, keyring, parse_address, read_keys
from memberlist.config import DEFAULT_PORT
from memberlist.driver.addresses import parse_join

PROFILES: Final[dict[str, Callable[..., Config]]] = {
    "lan": Config.lan,
    "wan": Config.wan,
    "local": Config.local,
}
NAMES: Final[dict[type[Event], str]] = {
    Joined: "join",
    Refuted: "alive",
    Suspected: "suspect",
    Died: "dead",
    Left: "left",
    Silent: "silent",
    Unreachable: "unreachable",
    Reachable: "reachable",
    Updated: "update",
    Conflict: "conflict",
    UserMessage: "user",
}
"""The name of each event in the output.  The only other event is `Lagged`, for dropped events."""


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "join",
        help="run a member and print its events",
        description="Join a cluster as a full member and print its members and events.  SIGTERM makes the"
        " member leave, SIGHUP makes it read --secret-file again.",
    )
    parser.add_argument("--name", default=socket.gethostname(), help="default: the host's name")
    parser.add_argument("--bind", default="0.0.0.0:7946", metavar="HOST:PORT")
    parser.add_argument("--advertise", metavar="HOST:PORT", help="address that other members send to")
    parser.add_argument(
        "--join",
        action="extend",
        nargs="+",
        default=[],
        metavar="HOST:PORT",
        help="members of the cluster to join; can be repeated",
    )
    add_secrets(parser)
    parser.add_argument("--profile", choices=PROFILES, default="lan")
    parser.add_argument("--watch", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument(
        "--observe", action="store_true", help="only show the cluster: never suspect a member"
    )
    parser.add_argument("--json", action="store_true", help="one JSON object a line")
    parser.set_defaults(run=run)


def run(args: argparse.Namespace) -> int:
    """Run the member until a signal comes.

    Return 0, or 2 if an argument is invalid or the address cannot be bound.
    """
    try:
        for text in args.join:
            parse_join(text, DEFAULT_PORT)  # raises JoinError for an invalid address
        config = PROFILES[args.profile](
            name=args.name,
            bind=parse_address(args.bind, "--bind"),
            advertise=parse_address(args.advertise, "--advertise") if args.advertise else None,
            keyring=keyring(args),
            label=args.label,
            watch=args.watch,
            observe=args.observe,
        )
        reload = partial(_reload, config, args) if config.keyring is not None else None
        anyio.run(_run_member, config, args.join, args.json, reload)
    except (MemberlistError, OSError) as problem:
        print(f"memberlist join: {problem}", file=sys.stderr)
        return 2
    return 0


def _reload(config: Config, args: argparse.Namespace) -> None:
    """Read `--secret-file` again, and replace the keys.  After an error, the old keys stay."""
    assert config.keyring is not None
    try:
        config.keyring.replace(read_keys(args))
    except ConfigError as problem:
        print(f"memberlist join: {problem}; the keys stay as they were", file=sys.stderr, flush=True)
    else:
        print(f"memberlist join: {len(config.keyring)} keys read", file=sys.stderr, flush=True)


async def _run_member(
    config: Config, seeds: list[str], as_json: bool, reload: Callable[[], None] | None
) -> None:
    ended = anyio.Event()

    def report(event: Event) -> None:
        try:
            show(event, as_json=as_json)
        except BrokenPipeError:  # the program that reads our output has ended: leave the cluster
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            ended.set()

    async def handle_signals(signals: AsyncIterator[signal.Signals]) -> None:
        async for number in signals:
            if number != signal.SIGHUP or reload is None:
                break
            reload()
        ended.set()

    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        async with open_member(config) as member, anyio.create_task_group() as tasks:
            member.observe(report)
            for node in member.members():
                report(Joined(node))
            tasks.start_soon(handle_signals, signals)
            if seeds:
                tasks.start_soon(_join, member, seeds)
            await ended.wait()
            tasks.cancel_scope.cancel()
            with anyio.CancelScope(shield=True):
                try:
                    await member.leave()
                except Timeout as problem:
                    print(f"memberlist join: leaving: {problem}", file=sys.stderr)


async def _join(member: Member, seeds: list[str]) -> None:
    """Join the cluster.  Print an error if this fails; `Member.join` continues to try in the background."""
    try:
        if await member.join(seeds):
            return
        problem = "only this member itself answered"
    except JoinError as failure:
        problem = printable(str(failure))
    print(f"memberlist join: {problem}; it is tried again until it succeeds", file=sys.stderr, flush=True)


def describe(event: Event) -> dict[str, Any]:
    """Return the event as a JSON object."""
    fields: dict[str, Any] = {"t": round(time.time(), 6), "event": NAMES.get(type(event), "lagged")}
    match event:
        case UserMessage():
            fields["payload"] = event.payload.hex()
        case Lagged():
            fields["count"] = event.count
        case _:
            fields |= of_node(event.node)
    match event:
        case Suspected():
            fields["by"] = event.by
        case Conflict():
            fields |= {"other_addr": event.other_address, "other_port": event.other_port}
    return fields


def of_node(node: Node) -> dict[str, Any]:
    return {
        # A name may contain bytes that are not UTF-8.
        "name": node.name.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace"),
        "addr": node.address,
        "port": node.port,
        "incarnation": node.incarnation,
        "state": node.state.name.lower(),
        "reachable": node.reachable,
        "meta": None if node.meta is None else node.meta.hex(),
    }


def show(event: Event, *, as_json: bool) -> None:
    fields = describe(event)
    if as_json:
        print(json.dumps(fields), flush=True)
        return
    # [1:] drops the 0 before the decimal point of the fraction.
    at = time.strftime("%H:%M:%S", time.localtime(fields["t"])) + f"{fields['t'] % 1:.3f}"[1:]
    if "name" not in fields:
        print(f"{at} {fields['event']:<12}{fields.get('payload', fields.get('count'))}", flush=True)
        return
    where = f"[{fields['addr']}]" if ":" in fields["addr"] else fields["addr"]
    extra = f" by {fields['by']}" if "by" in fields else ""
    if "other_addr" in fields:
        extra = f" also at {fields['other_addr']} port {fields['other_port']}: one of them needs another name"
    line = f"{at} {fields['event']:<12}{printable(fields['name'])} {where}:{fields['port']}"
    print(f"{line} incarnation {fields['incarnation']} {fields['state']}{extra}", flush=True)


def printable(text: str) -> str:
    """Replace control characters, because a hostile member could send them in its name."""
    return "".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in text)
