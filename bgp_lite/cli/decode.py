"""`python -m bgp_lite decode`: prints the BGP messages in hex digits or in a packet capture."""

from __future__ import annotations

import argparse
import io
import json
import struct
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Any, Final

from bgp_lite.cli import hexdump, path_ids, pcap, streams
from bgp_lite.diagnosis import describe
from bgp_lite.errors import PeerError
from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import WELL_KNOWN, Attribute
from bgp_lite.wire.codec import MARKER, MAX_EXTENDED, Framer, decode
from bgp_lite.wire.messages import (
    Capabilities,
    Keepalive,
    Message,
    Notification,
    Open,
    RawAttribute,
    RouteRefresh,
    Update,
)

BGP_PORT: Final = 179
EPILOG: Final = """\
FILE is a capture (pcap or pcapng), or a text with messages.  Without FILE, the command reads standard input.

In a text, each line has complete messages in hexadecimal.  Dumps of Wireshark, tcpdump -x and xxd
are read, too, with or without the headers of Ethernet, IP and TCP.

Exit status: 0 if all messages were decoded, 1 if some were not, 2 if the input could not be read.
"""
_NAMES: Final = {value: name for name, value in WELL_KNOWN.items()}
_ORIGIN: Final = ("IGP", "EGP", "INCOMPLETE")


def add_parser(verbs: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = verbs.add_parser(
        "decode",
        help="show messages from hex digits or a packet capture",
        description="Decode BGP messages.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("input", nargs="?", metavar="FILE|HEX", help="a file, or hex digits; default: stdin")
    parser.add_argument("--port", type=int, default=BGP_PORT, help="TCP port of BGP in the capture (179)")
    parser.add_argument("--json", action="store_true", help="one JSON object a line")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run the command.  Return its exit status (see `EPILOG`)."""
    given: str | None = arguments.input
    try:
        with hexdump.open_input(given) as file:
            if pcap.is_capture(file):
                return _show(_from_capture(file, arguments.port), arguments.json)
            return _show(_from_text(file, has_name=given not in (None, "-")), arguments.json)
    except BrokenPipeError:
        raise
    except (OSError, pcap.PcapError) as problem:
        why = problem.strerror if isinstance(problem, OSError) else problem
        print(f"decode: {given or 'stdin'}: {why}", file=sys.stderr)
        return 2


def _show(described: Iterator[dict[str, Any]], as_json: bool) -> int:
    """Print the messages.  Return 1 if one of them is an error, else 0."""
    status = 0
    for message in described:
        status |= "error" in message
        print(json.dumps(message) if as_json else _line(message), flush=True)
    return status


def _line(message: dict[str, Any]) -> str:
    where = ""
    if "time" in message:
        time = datetime.fromtimestamp(message.pop("time"), UTC).strftime("%H:%M:%S.%f")
        where = f"{time} {message.pop('flow')}: "
    head = f"error: {message.pop('error')}" if "error" in message else message.pop("type")
    fields = "  ".join(f"{name}={value}" for name, value in message.items())
    return f"{where}{head} {fields}".rstrip()


def _from_text(file: io.BufferedReader, *, has_name: bool) -> Iterator[dict[str, Any]]:
    def decode(data: bytes) -> list[dict[str, Any]]:
        # Bytes that do not begin with BGP's marker may be a whole packet, with its IP and TCP headers.
        segment = None if data.startswith(MARKER) else pcap.find_datagram(data, pcap.TCP)
        return list(messages(segment.payload if segment else data))

    for packet_or_error in hexdump.read(file, has_name=has_name):
        if isinstance(packet_or_error, str):
            yield {"error": packet_or_error}
        else:
            yield from decode(packet_or_error)


def messages(data: bytes) -> Iterator[dict[str, Any]]:
    """Yield a description of each message in `data`.  The last one describes an error, if there is one."""
    framer = Framer()
    framer.max_message = MAX_EXTENDED
    framer.feed(data)
    used = 0
    try:
        while (frame := framer.next_frame()) is not None:
            # A frame is the type and the body.  The header has 19 bytes.
            used += 19 + len(frame[1])
            # `decode_either` guesses whether the prefixes have ADD-PATH identifiers.
            yield explain(decode(*frame, path_ids.decode_either))
    except PeerError as problem:
        yield _describe_error(problem)
        return
    if used < len(data):
        yield {"error": f"{len(data) - used} bytes of an unfinished message"}


def _describe_error(problem: PeerError) -> dict[str, Any]:
    return {"error": str(problem), "notification": f"{int(problem.code)}/{problem.subcode}"}


def explain(message: Message) -> dict[str, Any]:
    """Return a message as a JSON object."""
    match message:
        case Open():
            return _explain_open(message)
        case Update():
            return _explain_update(message)
        case Notification():
            return {
                "type": "notification",
                "code": message.code,
                "subcode": message.subcode,
                "meaning": describe(message),
                "data": message.data.hex(),
            }
        case Keepalive():
            return {"type": "keepalive"}
        case RouteRefresh():
            return {
                "type": "route_refresh",
                "afi": message.afi,
                "safi": message.safi,
                "subtype": message.subtype,
            }


def _explain_open(message: Open) -> dict[str, Any]:
    capabilities = message.capabilities
    restart = capabilities.graceful_restart
    return {
        "type": "open",
        "as": message.real_asn,
        "hold_time": message.hold_time,
        "router_id": str(ip_address(message.router_id.to_bytes(4, "big"))),
        "families": [family.name.lower() for family in sorted(capabilities.families)],
        "route_refresh": capabilities.route_refresh,
        "extended_message": capabilities.extended_message,
        "extended_next_hop": capabilities.extended_next_hop,
        "graceful_restart": restart.restart_time if restart else None,
        "restarting": bool(restart and restart.restarting),
        "hostname": capabilities.hostname,
        "sends_path_ids": [family.name.lower() for family in sorted(capabilities.sends_path_ids)],
        "receives_path_ids": [family.name.lower() for family in sorted(capabilities.receives_path_ids)],
    }


def _explain_update(message: Update) -> dict[str, Any]:
    described: dict[str, Any] = {"type": "update"}
    if message.end_of_rib is not None:
        described["end_of_rib"] = message.end_of_rib.name.lower()
    described.update(_prefixes("withdrawn", message.withdrawn))
    described.update(_prefixes("announced", message.announced))
    if message.next_hop:
        hops = [message.next_hop[at : at + 16] for at in range(0, len(message.next_hop), 16)]
        described["next_hop"] = [_address(hop) for hop in hops]
    for attribute in message.attributes:
        described.update(_attribute(attribute))
    return described


def _prefixes(name: str, prefixes: tuple[Prefix, ...]) -> dict[str, Any]:
    described: dict[str, Any] = {name: [str(prefix) for prefix in prefixes]} if prefixes else {}
    if any(isinstance(prefix, path_ids.PathPrefix) for prefix in prefixes):
        described[f"{name}_path_ids"] = [getattr(prefix, "path_id", None) for prefix in prefixes]
    return described


def _attribute(attribute: RawAttribute) -> dict[str, Any]:
    value = attribute.value
    match attribute.type:
        case Attribute.ORIGIN if value and value[0] < len(_ORIGIN):
            return {"origin": _ORIGIN[value[0]]}
        case Attribute.AS_PATH | Attribute.AS4_PATH:
            name = "as_path" if attribute.type == Attribute.AS_PATH else "as4_path"
            return {name: _as_path(value, wide=attribute.type == Attribute.AS4_PATH)}
        case Attribute.NEXT_HOP if len(value) == 4:
            return {"next_hop": [_address(value)]}
        case Attribute.LOCAL_PREF if len(value) == 4:
            return {"local_pref": int.from_bytes(value, "big")}
        case Attribute.COMMUNITIES if len(value) % 4 == 0:
            numbers = struct.unpack(f"!{len(value) // 4}I", value)
            return {"communities": [_NAMES.get(n, f"{n >> 16}:{n & 0xFFFF}") for n in numbers]}
        case Attribute.LARGE_COMMUNITIES if len(value) % 12 == 0:
            triples = struct.iter_unpack("!III", value)
            return {"large_communities": [":".join(map(str, triple)) for triple in triples]}
        case kind:
            return {f"attribute_{kind}": value.hex()}


def _as_path(value: bytes, *, wide: bool) -> list[int] | str:
    """Return the AS numbers of all segments of an AS_PATH, also of an AS_SET, or hex digits if it is invalid.

    With `wide`, AS numbers have four bytes.  Otherwise the size is unknown, because it was negotiated in
    OPEN messages that the capture may not contain.  Then try four bytes, and after that two.
    """
    for size in (4,) if wide else (4, 2):
        path: list[int] = []
        at = 0
        while at + 2 <= len(value):
            # Each segment has its type, the count of its AS numbers, and these numbers.
            end = at + 2 + value[at + 1] * size
            path += (int.from_bytes(value[i : i + size], "big") for i in range(at + 2, end, size))
            at = end
        if at == len(value):
            return path
    return value.hex()


def _address(packed: bytes) -> str:
    return str(ip_address(packed)) if len(packed) in (4, 16) else packed.hex()


def _from_capture(file: io.BufferedReader, port: int) -> Iterator[dict[str, Any]]:
    opens: dict[str, Capabilities] = {}
    """The capabilities in the last OPEN of each flow."""
    captured = None
    for captured in streams.find_messages(pcap.read(file, pcap.TCP), port):
        where = {"flow": captured.flow, "time": captured.time}
        # `frame` is a message's type and body, a `PeerError` for an invalid header, or a text about a gap.
        if isinstance(captured.frame, str):
            yield {**where, "error": captured.frame}
            continue
        # The opposite direction.  Both OPENs together say whether prefixes have ADD-PATH identifiers.
        reverse_flow = " > ".join(reversed(captured.flow.split(" > ")))
        try:
            if isinstance(captured.frame, PeerError):
                raise captured.frame
            decode_prefixes = path_ids.decoder(opens.get(captured.flow), opens.get(reverse_flow))
            message = decode(*captured.frame, decode_prefixes)
        except PeerError as problem:
            yield {**where, **_describe_error(problem)}
            continue
        if isinstance(message, Open):
            opens[captured.flow] = message.capabilities
        yield {**where, **explain(message)}
    if captured is None:
        print(f"decode: no BGP messages from or to TCP port {port}; see --port", file=sys.stderr)
