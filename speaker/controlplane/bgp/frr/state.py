"""Decodes the sessions' state from the JSON of FRR's show commands, which `FrrBackend` polls."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import Any, Final

import msgspec

from bgp_lite.diagnosis import notification_received
from bgp_lite.errors import Explanation
from bgp_lite.wire.messages import Notification

SHOW_NEIGHBORS: Final = "show bgp vrf all neighbors json"
SHOW_BFD: Final = "show bfd vrf {} peers json"
SHOW_BFD_COUNTERS: Final = "show bfd vrf {} peers counters json"

Key = tuple[str, str]
"""Identifies a session: the VRF ("" for the default one), and the neighbor's address or interface."""

_STATS: Final = {
    "updatesSent": "updates_total",
    "updatesRecv": "updates_total_received",
    "opensSent": "opens_sent",
    "opensRecv": "opens_received",
    "notificationsSent": "notifications_sent",
    "keepalivesSent": "keepalives_sent",
    "keepalivesRecv": "keepalives_received",
    "routeRefreshSent": "route_refresh_sent",
    "totalSent": "total_sent",
    "totalRecv": "total_received",
}
"""For each of FRR's counters, the last part of the name of MetalLB's metric; `_BFD_COUNTERS` is the same."""
_BFD_COUNTERS: Final = {
    "control-packet-input": "control_packet_input",
    "control-packet-output": "control_packet_output",
    "echo-packet-input": "echo_packet_input",
    "echo-packet-output": "echo_packet_output",
    "session-up": "session_up_events",
    "session-down": "session_down_events",
    "zebra-notifications": "zebra_notifications",
}
BFD_STATES: Final = {"up": "Up", "down": "Down", "init": "Init", "shutdown": "AdminDown"}
STATES: Final = ("Idle", "Connect", "Active", "OpenSent", "OpenConfirm", "Established")
_NEVER_UP: Final = ("Waiting for peer OPEN", "No AFI/SAFI activated for peer")
"""FRR's reasons for a session that was never established."""
_RECEIVED: Final = "BGP Notification received"
_HEX_CODE: Final = re.compile(r"[0-9A-Fa-f]{4}")
_MAX_TEXT: Final = 256


class BadState(Exception):
    """The output of a show command is invalid.  The decoders in this module raise no other exception."""


@dataclass(frozen=True, slots=True)
class NeighborState:
    """The state of a BGP session."""

    state: str
    established_at: float | None
    """Unix time at which the session was established; None if it is not established."""
    error: Explanation | str
    """Why the session last ended or does not start; "" if there is no reason."""
    sent: int
    """Number of prefixes that were announced to the router."""
    versions: tuple[int, ...] = (4, 6)
    """The IP versions whose routes the router accepts in this session."""
    counters: Mapping[str, int] = field(default_factory=lambda: MappingProxyType({}))


@dataclass(frozen=True, slots=True)
class BfdState:
    """The state of a BFD session."""

    state: str
    counters: Mapping[str, int] = field(default_factory=lambda: MappingProxyType({}))
    peer_detection_time: float = 0.0
    """Seconds of silence after which the router ends the session; 0 if that is unknown."""


def decode_neighbors(text: str) -> dict[Key, NeighborState]:
    """Decode the output of `SHOW_NEIGHBORS`.  Raises BadState."""
    states: dict[Key, NeighborState] = {}
    for vrf, neighbors in _object(_json(text)).items():
        for name, neighbor in _object(neighbors).items():
            if isinstance(neighbor, dict):  # skip vrfId and vrfName
                states["" if vrf == "default" else vrf, name] = _decode_neighbor(neighbor)
    return states


def decode_bfd(peers: str, counters: str) -> dict[str, BfdState]:
    """Decode the output of `SHOW_BFD` and `SHOW_BFD_COUNTERS`, by address.  Raises BadState."""
    counts: dict[tuple[str, str], dict[str, int]] = {}  # routers on two links may both be fe80::1
    for entry in _list(_json(counters)):
        session = _object(entry)
        counts[_text(session, "peer"), _text(session, "interface")] = {
            name: _number(session, key) for key, name in _BFD_COUNTERS.items() if key in session
        }
    states: dict[str, BfdState] = {}
    for entry in _list(_json(peers)):
        session = _object(entry)
        address, interface = _text(session, "peer"), _text(session, "interface")
        state = BFD_STATES.get(_text(session, "status"), "Down")
        interval = max(_number(session, "transmit-interval"), _number(session, "remote-receive-interval"))
        detection_time = interval * _number(session, "detect-multiplier") / 1000 if state == "Up" else 0.0
        states[address] = BfdState(state, counts.get((address, interface), {}), detection_time)
        if interface:
            # An unnumbered peer is known by its interface, so that is a key, too.
            states.setdefault(interface, states[address])
    return states


def _decode_neighbor(fields: Mapping[str, Any]) -> NeighborState:
    stats = _object(fields.get("messageStats", {}))
    families = _object(fields.get("addressFamilyInfo", {})).values()
    state = _text(fields, "bgpState")
    epoch = _number(fields, "bgpTimerUpEstablishedEpoch")
    return NeighborState(
        state=state if state in STATES else "Idle",  # FRR also has Clearing and Deleted
        established_at=float(epoch) if state == "Established" and epoch else None,
        error=_error(fields),
        sent=sum(_number(_object(family), "sentPrefixCounter") for family in families),
        versions=_versions(fields) if state == "Established" else (4, 6),
        counters={name: _number(stats, key) for key, name in _STATS.items()},
    )


def _versions(fields: Mapping[str, Any]) -> tuple[int, ...]:
    """Return the IP versions whose address families both ends have activated."""
    families = _object(_object(fields.get("neighborCapabilities", {})).get("multiprotocolExtensions", {}))
    names = {4: "ipv4Unicast", 6: "ipv6Unicast"}
    return tuple(
        version
        for version, name in names.items()
        if _object(families.get(name, {})).get("advertisedAndReceived") is True
        or (version == 4 and not families)  # a router without this capability speaks IPv4 only
    )


def _error(fields: Mapping[str, Any]) -> Explanation | str:
    """Return why the session last ended or does not start, with an explanation of a router's NOTIFICATION."""
    why = _text(fields, "lastResetDueTo")
    # FRR shows a reason even for a session that never went down.  Ignore it if it is only such a default, or
    # if the session is up.
    if not _number(fields, "connectionsDropped") and (
        why in _NEVER_UP or fields.get("bgpState") == "Established"
    ):
        why = ""
    code = _text(fields, "lastErrorCodeSubcode")
    if why == _RECEIVED and _HEX_CODE.fullmatch(code):
        # Two bytes: the error code and the subcode.
        notification = Notification(*bytes.fromhex(code))
        local = _text(fields, "hostLocal") or "this node"
        explained = notification_received(notification, asn=_number(fields, "localAs"), local=local)
        parts = [explained.problem, _text(fields, "lastShutdownDescription")]
        return replace(explained, problem=": ".join(filter(None, parts)))
    parts = [why, _text(fields, "lastNotificationReason"), _text(fields, "lastShutdownDescription")]
    return ": ".join(part for part in parts if part)[:_MAX_TEXT]


def _json(text: str) -> Any:
    try:
        return msgspec.json.decode(text or "{}")
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as problem:
        raise BadState(f"no JSON: {problem}") from None


def _object(value: Any) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise BadState("not an object where one is expected")
    return value


def _list(value: Any) -> list[Any]:
    if value == {}:
        return []  # `_json` returns {} for an empty output
    if not isinstance(value, list):
        raise BadState("not a list where one is expected")
    return value


def _text(fields: Mapping[str, Any], key: str) -> str:
    """Return a text without control characters, because parts of it come from the router."""
    value = fields.get(key, "")
    if not isinstance(value, str):
        raise BadState(f"{key} is no text")
    return "".join(letter if letter.isprintable() else " " for letter in value[:_MAX_TEXT]).strip()


def _number(fields: Mapping[str, Any], key: str) -> int:
    value = fields.get(key, 0)
    if not isinstance(value, int) or isinstance(value, bool) or not -(1 << 63) <= value < 1 << 64:
        raise BadState(f"{key} is no whole number")
    return value
