"""`python -m memberlist decode`: shows the messages in captured packets or streams.

The *label* is the name of the cluster, in front of each packet.  A packet's *layers* are its wrappers: label,
encryption, checksum, compression, and compound (several messages).  `Wire` has the keys and the label with
which to open them.
"""

from __future__ import annotations

import argparse
import dataclasses
import io
import json
import sys
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from typing import Final

from memberlist.cli import hexdump, options, pcap
from memberlist.cli.describe import Description, describe, render
from memberlist.errors import ConfigError, DecodeError, MemberlistError
from memberlist.wire.gomsgpack import measure
from memberlist.wire.keyring import OVERHEAD, TAG_SIZE, Keyring
from memberlist.wire.messages import MessageType
from memberlist.wire.packet import Wire, split_label
from memberlist.wire.stream import Reader

EPILOG: Final = """\
FILE is a capture (pcap or pcapng), or a text with packets.  Without FILE, the command reads standard input.

In a text, each line has a packet in hexadecimal.  Dumps of Wireshark, tcpdump -x and xxd are read,
too, with or without the headers of Ethernet, IP and UDP.  With --stream, a packet is all that one side of a
TCP connection has sent.

For a MetalLB cluster, write the speakers' secret into a file, and add --secret-file FILE --metallb-key.

Keys are hexadecimal or base64.  If a key is valid in both formats, both are tried.

Exit status: 0 if all packets were decoded, 1 if some were not, 2 if the input could not be read.
"""


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "decode",
        help="show the messages in captured packets",
        description="Decode packets of hashicorp/memberlist.",
        epilog=EPILOG,
    )
    parser.add_argument("file", metavar="FILE", nargs="?", help="a file, or hex digits; default: stdin")
    parser.add_argument("--stream", action="store_true", help="the input has TCP streams, one on each line")
    parser.add_argument("--json", action="store_true", help="one JSON object for each input")
    parser.add_argument("--port", type=int, help="show only packets from or to this port of a capture")
    parser.add_argument("--label", help="refuse packets with another label; default: accept all labels")
    parser.add_argument(
        "--key",
        action="append",
        default=[],
        metavar="KEY",
        help="16, 24 or 32 bytes as hex or base64; can be repeated",
    )
    options.add_keys(parser)
    parser.set_defaults(run=run, program="memberlist decode")


def show_capture(file: io.BufferedReader, wire: Wire, args: argparse.Namespace) -> int:
    """Print each UDP datagram of a capture, and return the exit status.  Raises PcapError."""
    return show(_from_pcap(pcap.read(file), wire, args), as_json=args.json)


def run(
    args: argparse.Namespace,
    handle_capture: Callable[[io.BufferedReader, Wire, argparse.Namespace], int] = show_capture,
) -> int:
    """Run the command.  Return its exit status (see `EPILOG`)."""
    source = args.file or "stdin"
    try:
        if args.stream and args.file:
            raise ConfigError("--stream: streams are read from standard input, not from a pcap file")
        # `verify_incoming=False` accepts unencrypted packets, too.
        wire = Wire(_keyring(args), args.label or "", verify_incoming=False)
        with hexdump.open_input(args.file) as file:
            if not pcap.is_capture(file):
                return show(_from_text(file, wire, args), as_json=args.json)
            return handle_capture(file, wire, args)
    except BrokenPipeError:
        raise  # `main` handles it: the program that reads our output has ended, which is not an error
    except (OSError, pcap.PcapError) as problem:
        why = problem.strerror if isinstance(problem, OSError) else problem
        print(f"{args.program}: {source}: {why}", file=sys.stderr)
    except MemberlistError as problem:
        print(f"{args.program}: {problem}", file=sys.stderr)
    return 2


def _keyring(args: argparse.Namespace) -> Keyring | None:
    """Return a keyring with all keys.  If a text is valid hexadecimal and valid base64, it has both keys."""
    keys = [key for text in args.key for key in options.from_text(text)]
    for readings in options.from_file(args.secret_file, metallb=args.metallb_key):
        keys += readings
    return Keyring(keys) if keys else None


# --- one input, one result --------------------------------------------------------------------------------


def _from_text(file: io.BufferedReader, wire: Wire, args: argparse.Namespace) -> Iterator[Description]:
    """Decode the packets in a hex dump.  Raises PcapError if FILE is no dump, ConfigError with `--port`."""
    if args.port is not None:
        raise ConfigError("--port: only a pcap file has ports")
    any_label = args.label is None

    def decode(data: bytes) -> Description:
        if args.stream:
            return decode_stream(data, wire, any_label=any_label)
        # A dump may include the headers of Ethernet, IP and UDP.
        datagram = pcap.find_datagram(data, pcap.UDP)
        return decode_packet(datagram.payload if datagram else data, wire, any_label=any_label)

    for packet_or_error in hexdump.read(file, has_name=args.file not in (None, "-")):
        yield {"error": packet_or_error} if isinstance(packet_or_error, str) else decode(packet_or_error)


def _from_pcap(
    datagrams: Iterable[pcap.Datagram], wire: Wire, args: argparse.Namespace
) -> Iterator[Description]:
    shown = 0
    for datagram in datagrams:
        if args.port is not None and args.port not in (datagram.source_port, datagram.destination_port):
            continue
        shown += 1
        yield decode_datagram(datagram, wire, any_label=args.label is None)
    if not shown:
        port = f" from or to port {args.port}" if args.port is not None else ""
        print(f"{args.program}: {args.file or 'stdin'}: no UDP datagrams{port}", file=sys.stderr)


def decode_datagram(datagram: pcap.Datagram, wire: Wire, *, any_label: bool = True) -> Description:
    """Do the same as `decode_packet` for a captured datagram, and add its time and addresses."""
    where = {"time": datagram.time, "from": datagram.source, "to": datagram.destination}
    if datagram.problem:
        return {**where, "error": datagram.problem}
    return {**where, **decode_packet(datagram.payload, wire, any_label=any_label)}


def decode_packet(data: bytes, wire: Wire, *, any_label: bool = True) -> Description:
    """Decode a packet for the output.

    The result has the keys `layers` and `messages`, and `problems` if some messages were invalid.  If nothing
    could be decoded, it has only the key `error`.  With `any_label`, accept every label.
    """
    try:
        opened = (_labelled(wire, data) if any_label else wire).examine(data)
    except MemberlistError as problem:
        hint = _unknown_key_hint(data, wire, failed=True)
        return {"error": f"{problem} ({hint})" if hint else str(problem)}
    if "encrypt" not in opened.layers and (hint := _unknown_key_hint(data, wire, failed=False)):
        return {"error": hint}
    if opened.problems and not opened.messages:
        return {"error": opened.problems[0]}
    problems = {"problems": opened.problems} if opened.problems else {}
    messages = [describe(message) for message in opened.messages]
    return {"layers": opened.layers, "messages": messages, **problems}


def decode_stream(data: bytes, wire: Wire, *, any_label: bool = True) -> Description:
    """Do the same as `decode_packet` for all bytes that one side of a TCP connection has sent."""
    try:
        # Only the side that has opened the connection sends a label, so read such bytes as the side that has
        # `accepted` it.  Bytes without a label are read as the reply.
        dialled = data[:1] == bytes((MessageType.LABEL,))
        reader = Reader(_labelled(wire, data) if any_label else wire, accepted=dialled)
        message = reader.feed(data)
    except MemberlistError as problem:
        return {"error": str(problem)}
    if message is None:
        return {"error": "cut off: the message is not whole"}
    return {"layers": reader.layers, "messages": [describe(message, on_stream=True)]}


def _unknown_key_hint(data: bytes, wire: Wire, *, failed: bool) -> str:
    """Return a hint if the packet is probably encrypted with an unknown key, else an empty text.

    `failed` is True if the packet could not be decoded.
    """
    # The first byte of an encrypted packet can also mean a ping, and the next ones can look like its
    # content. But a real ping ends there, and an encrypted packet is longer.
    try:
        _, data = split_label(data)
        # 0 and 1 are the versions of the encryption.  `OVERHEAD[1]` is the least that it adds.
        if data[:1] not in (b"\x00", b"\x01") or len(data) < OVERHEAD[1]:
            return ""
        # `measure` returns where the ping ends.  An encrypted packet has at least its tag after that.
        if not failed and len(data) - (measure(data, 1) or 0) < TAG_SIZE:
            return ""
    except DecodeError:
        return ""
    return "encrypted with another key?" if wire.keyring else "encrypted? then give the cluster's key"


def _labelled(wire: Wire, data: bytes) -> Wire:
    """Return a `Wire` that expects the label which this packet has."""
    label, _ = split_label(data)
    return dataclasses.replace(wire, label=label.decode("utf-8", "surrogateescape")) if label else wire


def show(results: Iterable[Description], *, as_json: bool) -> int:
    """Print the results.  Return 1 if one of them is an error, else 0."""
    status = 0
    for result in results:
        status |= "error" in result
        print(json.dumps(result) if as_json else _line(result), flush=True)
    return status


def _line(result: Description) -> str:
    words = []
    if "time" in result:
        time = datetime.fromtimestamp(result["time"], UTC).strftime("%H:%M:%S.%f")
        words.append(f"{time} {result['from']} > {result['to']}:")
    if "error" in result:
        return " ".join([*words, "error:", result["error"]])
    if result["layers"]:
        words.append(f"[{' '.join(result['layers'])}]")
    words.append("; ".join(render(message) for message in result["messages"]) or "no message")
    words += [f"({problem})" for problem in result.get("problems", ())]
    return " ".join(words)
