"""Converts messages to text or JSON, with the field names that hashicorp/memberlist uses."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Mapping
from typing import Any, Final, TypeAlias

from memberlist.wire import codec
from memberlist.wire.gomsgpack import StructCodec
from memberlist.wire.messages import (
    Ack,
    Alive,
    Dead,
    Error,
    IndirectPing,
    Nack,
    PacketMessage,
    Ping,
    PushPull,
    StreamMessage,
    Suspect,
    User,
)

Description: TypeAlias = dict[str, Any]
"""A message as a JSON object.  Bytes are hexadecimal text."""

_LAYOUTS: Final[Mapping[type, tuple[str, StructCodec[Any]]]] = {
    Ping: ("ping", codec.PING),
    IndirectPing: ("indirectPing", codec.INDIRECT_PING),
    Ack: ("ackResp", codec.ACK),
    Nack: ("nackResp", codec.NACK),
    Suspect: ("suspect", codec.SUSPECT),
    Alive: ("alive", codec.ALIVE),
    Dead: ("dead", codec.DEAD),
    Error: ("err", codec.ERROR),
}
"""For each type of message, its name in hashicorp/memberlist and its codec."""
_ADDRESSES: Final = ("Addr", "SourceAddr", "Target")
_STATES: Final = ("alive", "suspect", "dead", "left")
_PLAIN: Final = re.compile(r"[\w.:/@+-]+", re.ASCII)


def describe(message: PacketMessage | StreamMessage, *, on_stream: bool = False) -> Description:
    """Return the message as a JSON object.

    Set `on_stream` if it was sent over TCP.  User messages have a header there.
    """
    match message:
        case User(payload):
            header = {"header": {"UserMsgLen": len(payload)}} if on_stream else {}
            return {"type": "user", **header, "payload": payload.hex()}
        case PushPull(join, nodes, user_state):
            return {
                "type": "pushPull",
                "header": {"Join": join, "Nodes": len(nodes), "UserStateLen": len(user_state)},
                "nodes": [_fields(codec.NODE_STATE, node) for node in nodes],
                "user_state": user_state.hex(),
            }
    name, layout = _LAYOUTS[type(message)]
    return {"type": name, **_fields(layout, message)}


def _fields(layout: StructCodec[Any], message: object) -> Description:
    fields = layout.describe(message)
    return {name: value.hex() if isinstance(value, bytes) else value for name, value in fields.items()}


def render(description: Description) -> str:
    """Return a message on one line, with readable addresses, versions and states."""
    words = [description["type"]]
    words += _render_fields({**description, **description.get("header", {})})
    for node in description.get("nodes", ()):
        words += ["{", *_render_fields(node), "}"]
    return " ".join(words)


def _render_fields(fields: Description) -> list[str]:
    skipped = ("type", "header", "nodes")
    return [f"{name}={_render_value(name, value)}" for name, value in fields.items() if name not in skipped]


def _render_value(name: str, value: object) -> str:
    if value is None:
        return "nil"
    if isinstance(value, bool):
        return "true" if value else "false"
    # The value is hexadecimal: 8 digits for IPv4, 32 for IPv6.
    if name in _ADDRESSES and isinstance(value, str) and len(value) in (8, 32):
        return str(ipaddress.ip_address(bytes.fromhex(value)))
    # Six bytes: the lowest, highest and current version of the protocol, and the same for the application.
    if name == "Vsn" and isinstance(value, str) and len(value) >= 12:
        versions = bytes.fromhex(value)
        return "protocol:{}-{}:{},delegate:{}-{}:{}".format(*versions[:6])
    if name == "State" and isinstance(value, int) and 0 <= value < len(_STATES):
        return _STATES[value]
    text = str(value)
    # Quote unusual characters.  A hostile name could contain control codes for the terminal.
    return text if _PLAIN.fullmatch(text) else json.dumps(text)
