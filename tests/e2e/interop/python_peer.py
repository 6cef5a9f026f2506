"""Runs a member of our library with the same commands, events and settings as the Go program.

The argument is the driver: trio, asyncio or blocking.
Commands and events are lines of JSON.  The settings have the names of hashicorp/memberlist's Config.
"""

from __future__ import annotations

import json
import os
import re
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

import anyio

from memberlist import Config, Delegate, Keyring, Member
from memberlist.events import (
    Conflict,
    Died,
    Event,
    Joined,
    Lagged,
    Left,
    Node,
    Reachable,
    Refuted,
    Silent,
    Suspected,
    Unreachable,
    Updated,
    UserMessage,
)
from tests.memberlist.drivers import open_member, run

Line: TypeAlias = dict[str, Any]

EVENTS: Final[dict[type[Any], str]] = {
    Joined: "join",
    Updated: "update",
    Died: "leave",  # Go's event delegate does not distinguish the two
    Left: "leave",
    Suspected: "suspect",
    Refuted: "refuted",
    Silent: "silent",
    Unreachable: "unreachable",
    Reachable: "reachable",
}

INVERTED: Final = {"DisableTcpPings": "tcp_pings"}
RENAMED: Final = {
    "EnableCompression": "compress",
    "GossipVerifyIncoming": "verify_incoming",
    "GossipVerifyOutgoing": "verify_outgoing",
    "AwarenessMaxMultiplier": "awareness_max",
    "TCPTimeout": "tcp_timeout",
    "UDPBufferSize": "udp_buffer_size",
}
UNITS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0}


_writing = threading.Lock()


def say(line: Line) -> None:
    data = json.dumps(line).encode() + b"\n"
    with _writing:  # the member may have a thread of its own
        while data:
            data = data[os.write(sys.stdout.fileno(), data) :]


def event(kind: str, **fields: Any) -> None:
    say({"event": kind, "at": time.time(), **fields})


def record(node: Node) -> Line:
    return {
        "name": node.name,
        "address": node.address,
        "port": node.port,
        "meta": (node.meta or b"").hex(),
        "state": int(node.state),
        "reachable": node.reachable,
        "incarnation": node.incarnation,
    }


def show(happened: Event) -> None:
    match happened:
        case UserMessage():
            pass  # the delegate reports it
        case Lagged(count):
            event("lagged", count=count)
        case Conflict(node, other_address, other_port):
            other = {"name": node.name, "address": other_address, "port": other_port}
            event("conflict", existing=record(node), other=other)
        case _:
            event(EVENTS[type(happened)], node=record(happened.node), how=type(happened).__name__)


class Application(Delegate):
    """A delegate that reports each call.  It returns the values that the start command has set."""

    def __init__(self, start: Line) -> None:
        self.meta = octets(start.get("meta"))
        self.state = octets(start.get("state")) or b""
        self.payload = octets(start.get("ack_payload"))
        self.refusal: str | None = start.get("refuse_merge")

    def node_meta(self, limit: int) -> bytes | None:
        return self.meta

    def notify_message(self, payload: bytes) -> None:
        event("user", payload=payload.hex())

    def local_state(self, join: bool) -> bytes:
        return self.state

    def merge_remote_state(self, state: bytes, join: bool) -> None:
        event("state", state=state.hex(), join=join)

    def refuse_merge(self, nodes: tuple[Node, ...]) -> str | None:
        event("merge", nodes=[record(node) for node in nodes])
        return self.refusal

    def ack_payload(self) -> bytes | None:
        return self.payload

    def ping_complete(self, node: Node, rtt: float, payload: bytes | None) -> None:
        event("ping", node=record(node), rtt=rtt, payload=(payload or b"").hex())


def octets(digits: str | None) -> bytes | None:
    return None if digits is None else bytes.fromhex(digits)


def seconds(text: str) -> float:
    """Read a duration in Go's format, with one unit."""
    found = re.fullmatch(r"([\d.]+)(ms|s|m)", text)
    if found is None:
        raise ValueError(f"{text!r} is no duration")
    return float(found[1]) * UNITS[found[2]]


def config_of(start: Line) -> Config:
    given = dict(start.get("settings", {}))
    settings: Line = {
        "bind": (given.pop("BindAddr"), given.pop("BindPort")),
        "watch": start.get("watch", False),
        "ping_hosts": start.get("ping_hosts", False),
    }
    versions = [given.pop(f"DelegateProtocol{which}", 0) for which in ("Min", "Max", "Version")]
    settings["delegate_version"] = tuple(versions)
    for name, value in given.items():
        if name in INVERTED:
            settings[INVERTED[name]] = not value
        else:
            ours = RENAMED.get(name) or re.sub(r"(?<!^)(?=[A-Z])", "_", name).lower()
            timed = ours.endswith(("_interval", "_timeout", "_time"))
            settings[ours] = seconds(value) if timed else value
    keys = [octets(key) for key in (start.get("secret_key"), *start.get("keys", ())) if key]
    if keys:
        settings["keyring"] = Keyring(key for key in keys if key)
    profile: Callable[..., Config] = getattr(Config, start.get("profile", "lan"))
    return profile(**settings)


class Commands:
    """The commands, one method each.  The other fields of the line are the arguments."""

    def __init__(self, member: Member, application: Application, keyring: Keyring | None) -> None:
        self.member, self.application, self.keyring = member, application, keyring

    async def join(self, addresses: list[str]) -> int:
        return await self.member.join(addresses)

    async def leave(self, timeout: str = "10s") -> None:
        await self.member.leave(seconds(timeout))

    async def members(self) -> list[Line]:
        return [record(node) for node in self.member.members()]

    async def stats(self) -> Line:
        member = self.member
        return {
            "health": member.health,
            "members": len(member.members()),
            "packets_dropped": member.statistics().packets_dropped,
            "late_max": member.statistics().late_max,
        }

    async def send(self, to: str, payload: str, reliable: bool = False) -> None:
        if reliable:
            await self.member.send_reliable(to, bytes.fromhex(payload))
        else:
            self.member.send(to, bytes.fromhex(payload))

    async def meta(self, meta: str, timeout: str = "10s") -> None:
        self.application.meta = octets(meta)
        await self.member.update(seconds(timeout))

    async def key(self, action: str, key: str) -> int:
        if self.keyring is None:
            raise ValueError("started without a key")
        {"add": self.keyring.add, "use": self.keyring.use, "remove": self.keyring.remove}[action](
            bytes.fromhex(key)
        )
        return len(self.keyring)


async def lines() -> Any:
    """Yield the lines of standard input."""
    buffer = bytearray()
    while True:
        await anyio.wait_readable(sys.stdin.fileno())
        if not (chunk := os.read(sys.stdin.fileno(), 65536)):
            return
        buffer += chunk
        *whole, rest = buffer.split(b"\n")
        buffer = bytearray(rest)
        for text in whole:
            yield json.loads(text)


async def answer(number: int, work: Awaitable[Any]) -> None:
    try:
        say({"id": number, "result": await work})
    except Exception as problem:  # noqa: BLE001 (whatever it is, the test wants to read it)
        say({"id": number, "error": f"{type(problem).__name__}: {problem}"})


async def main() -> None:
    event("ready", library="ours", pid=os.getpid())
    commands = lines()
    start = await anext(commands)
    application = Application(start)
    config = config_of(start)
    async with open_member(config, delegate=None if start.get("bare") else application) as member:
        member.observe(show)
        # Report this member, like the Go library, and those whose gossip has reached it before `observe`.
        for node in member.members():
            show(Joined(node))
        me = next(node for node in member.members() if node.name == config.name)
        say({"id": start["id"], "result": record(me)})
        verbs = Commands(member, application, config.keyring)
        async with anyio.create_task_group() as tasks:
            async for line in commands:
                number, verb = line.pop("id"), line.pop("command")
                tasks.start_soon(answer, number, getattr(verbs, verb)(**line))
            tasks.cancel_scope.cancel()


if __name__ == "__main__":
    run(sys.argv[1], main)
