"""`python -m memberlist members`: asks one member for its member list and prints it.

It uses a *push/pull*, memberlist's exchange of whole member lists over TCP, and sends an empty list itself.
A member's *incarnation* is the version number of its state.
"""

from __future__ import annotations

import argparse
import json
import sys
from typing import Any

import anyio

from memberlist.cli.join import printable
from memberlist.cli.options import add_secrets, keyring, parse_address
from memberlist.driver.addresses import resolve
from memberlist.driver.tcp import exchange
from memberlist.errors import ConfigError, DecodeError, JoinError, MemberlistError, reason
from memberlist.swim.entry import address_text
from memberlist.wire.messages import Error, PushNodeState, PushPull, State
from memberlist.wire.packet import Wire


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "members",
        help="print the member list of one member",
        description="Ask one member for its list over TCP, without joining the cluster.",
    )
    parser.add_argument("address", metavar="HOST[:PORT]")
    add_secrets(parser)
    parser.add_argument("--timeout", type=float, default=3.0, metavar="S", help="seconds; default: 3")
    parser.add_argument("--json", action="store_true", help="one JSON object a line")
    parser.set_defaults(run=run)


def run(args: argparse.Namespace) -> int:
    """Run the command.  Return 0, or 1 if the member sent no list, or 2 if an argument is invalid."""
    try:
        if not 0 < args.timeout <= 3600:
            raise ConfigError("--timeout: more than 0 and at most 3600 seconds")
        # `Wire` has the encryption keys and the label, the cluster's name in front of each message.
        wire = Wire(keyring(args), args.label)
        host, port = parse_address(args.address, "HOST")
    except (MemberlistError, OSError) as problem:
        print(f"memberlist members: {problem}", file=sys.stderr)
        return 2
    try:
        states = anyio.run(ask, host, port, wire, args.timeout)
    except (MemberlistError, OSError) as problem:
        print(f"memberlist members: {args.address}: {printable(reason(problem))}", file=sys.stderr)
        return 1
    for state in sorted(states, key=lambda state: state.name):
        print(json.dumps(describe(state)) if args.json else line(state))
    return 0


async def ask(host: str, port: int, wire: Wire, timeout: float) -> tuple[PushNodeState, ...]:
    """Ask a member for its member list.  Raises MemberlistError and OSError if it does not send one."""
    problem: Exception | None = None
    for to in await resolve(host, port):
        try:
            reply = await exchange(to, PushPull(join=False, nodes=()), wire, timeout=timeout)
        except (OSError, DecodeError) as failure:
            problem = failure
            continue
        match reply:
            case PushPull():
                return reply.nodes
            case Error():
                raise JoinError(f"remote error: {reply.error}")
        raise JoinError("the answer is no member list")
    raise problem or JoinError("no address")


def describe(state: PushNodeState) -> dict[str, Any]:
    """Return a member as a JSON object.  A hostile peer may send any bytes as a name, address or state."""
    try:
        addr = address_text(state.addr)
    except ValueError:
        addr = state.addr.hex()
    return {
        "name": state.name.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace"),
        "addr": addr,
        "port": state.port,
        "incarnation": state.incarnation,
        "state": State(state.state).name.lower() if state.state in tuple(State) else str(state.state),
        "versions": list(state.vsn),
        "meta": None if state.meta is None else state.meta.hex(),
    }


def line(state: PushNodeState) -> str:
    fields = describe(state)
    where = f"[{fields['addr']}]" if ":" in fields["addr"] else fields["addr"]
    name, state, incarnation = printable(fields["name"]), fields["state"], fields["incarnation"]
    return f"{name} {where}:{fields['port']} {state} incarnation {incarnation}"
