"""`crier decode`: explains the ARP and NDP frames of a capture, and shows gossip packets.

It extends the subcommand `decode` of the gossip library `memberlist`, which handles all input but captures.
"""

from __future__ import annotations

import argparse
import dataclasses
import io
import math
import sys
from typing import Final

from crier_cli.common.exit_status import Exit
from crier_cli.common.output import Output
from crier_cli.wire import dissect
from crier_cli.wire.history import CaptureHistory
from crier_cli.wire.report import Report, count
from memberlist.cli import decode, pcap
from memberlist.cli.parser import Parser
from memberlist.config import DEFAULT_PORT
from memberlist.wire.packet import Wire

_PORT_BYTES: Final = tuple(port.to_bytes(2) for port in (DEFAULT_PORT, *dissect.VXLAN_PORTS))
DESCRIPTION: Final = """\
Explain the ARP and NDP frames of a capture: who answered for which address, when that changed, unanswered
requests, and two hosts at once (exit status 1).  Show gossip packets, too.  With a key, --port or --label,
show only gossip.
"""


def main(argv: list[str]) -> int:
    options = _make_parsers()[0].parse_args(["decode", *argv])
    options.program = "crier decode"
    return decode.run(options, _show_capture)


def make_parser() -> argparse.ArgumentParser:
    return _make_parsers()[1]


def _make_parsers() -> tuple[argparse.ArgumentParser, argparse.ArgumentParser]:
    """Return the parser of `crier`, and that of `decode`, which the library adds to it."""
    parser: argparse.ArgumentParser = Parser(prog="crier")
    subparsers = parser.add_subparsers(required=True)
    decode.add_parser(subparsers)
    subparsers.choices["decode"].description = DESCRIPTION
    return parser, subparsers.choices["decode"]


def _show_capture(file: io.BufferedReader, wire: Wire, options: argparse.Namespace) -> int:
    if options.port is not None:
        return decode.show_capture(file, wire, options)
    if wire.keyring is not None or options.label is not None:
        return _show_only_gossip(file, wire, options)
    reader = _CaptureReader(wire, options)
    try:
        for frame in pcap.read_frames(file):
            reader.add(frame)
    except pcap.PcapError, KeyboardInterrupt:  # a truncated file, or the end of `tcpdump -w - |`
        if reader.has_neighbor_frames:
            reader.finish()
        raise
    return reader.finish()


def _show_only_gossip(file: io.BufferedReader, wire: Wire, options: argparse.Namespace) -> int:
    """Print the datagrams that have the gossip port, the key or a label.  Return the exit status."""
    status, has_gossip = 0, False
    for datagram in pcap.read(file):
        result = decode.decode_datagram(datagram, wire, any_label=options.label is None)
        if _has_gossip_port(datagram) or {"encrypt", "label"}.intersection(result.get("layers", ())):
            has_gossip = True
            status |= decode.show([result], as_json=options.json)
    if not has_gossip:
        _print_note(options, f"no packet has port {DEFAULT_PORT}, or this key or label; try --port")
    return status


def _find_gossip_or_vxlan(frame: pcap.Frame) -> pcap.Datagram | None:
    """Return a frame's datagram if it may have such a port.  Most frames are not even parsed."""
    head = frame.data[: dissect.MAX_FRAME_SIZE]
    return next(pcap.extract_datagrams([frame]), None) if any(port in head for port in _PORT_BYTES) else None


def _has_gossip_port(datagram: pcap.Datagram) -> bool:
    return DEFAULT_PORT in (datagram.source_port, datagram.destination_port)


def _print_note(options: argparse.Namespace, note: str) -> None:
    Output(sys.stderr).say(f"{options.program}: {options.file or 'stdin'}: {note}")


class _CaptureReader:
    """Prints unencrypted gossip as it comes, and the history of the addresses at the end."""

    def __init__(self, wire: Wire, options: argparse.Namespace) -> None:
        self.has_neighbor_frames = False
        self._wire = wire
        self._options = options
        self._history = CaptureHistory()
        self._start, self._end = math.inf, 0.0
        self._shown_gossip = self._unreadable_gossip = 0
        self._lacks_vlan_tags = False
        self._other_packets = self._invalid_frames = self._foreign_frames = 0

    def add(self, frame: pcap.Frame) -> None:
        self._start, self._end = min(self._start, frame.time), max(self._end, frame.time)
        if frame.link not in pcap.LINKS:
            self._foreign_frames += 1
        elif dissect.is_neighbor_frame(frame):
            self._add_neighbor_frame(frame)
        elif (datagram := _find_gossip_or_vxlan(frame)) is None:
            self._other_packets += 1
        elif tunneled := dissect.unwrap_vxlan(datagram):
            self._add_neighbor_frame(*tunneled)
        elif _has_gossip_port(datagram):
            self._add_gossip(datagram)
        else:
            self._other_packets += 1

    def _add_neighbor_frame(self, frame: pcap.Frame, vni: int | None = None) -> None:
        self.has_neighbor_frames = True
        self._lacks_vlan_tags |= frame.link == pcap.SLL2
        if sighting := dissect.dissect(frame, vni):
            self._history.add(sighting)
        else:
            self._invalid_frames += 1

    def _add_gossip(self, datagram: pcap.Datagram) -> None:
        result = decode.decode_datagram(datagram, self._wire)
        if "error" in result:
            self._unreadable_gossip += 1
        else:
            self._shown_gossip += 1
            decode.show([result], as_json=self._options.json)

    def finish(self) -> int:
        """Print the history and what was left out.  Return the exit status."""
        histories = self._history.finish(self._end)
        out = Output(sys.stdout)
        if self._options.json:
            for history in histories:
                out.print_document(dataclasses.asdict(history))
        elif histories:
            report = Report(self._start, self._end, self._history.host_addresses)
            out.write("".join(f"{line}\n" for line in report.render(histories, self._history.frames)))
        has_conflict = any(history.conflicts for history in histories)
        self._print_omissions(has_conflict=has_conflict)
        if histories:
            return Exit.WRONG if has_conflict else Exit.OK
        if not self._shown_gossip and (self.has_neighbor_frames or self._foreign_frames):
            return Exit.USAGE
        return Exit.WRONG if self._unreadable_gossip else Exit.OK

    def _print_omissions(self, *, has_conflict: bool) -> None:
        skipped = (
            (self._other_packets, "other packet", "not ARP, NDP or gossip, or in a tunnel other than VXLAN"),
            (self._unreadable_gossip, "gossip packet", "encrypted or damaged; give the cluster's key"),
            (
                self._invalid_frames,
                "ARP or NDP frame",
                "cut off or invalid; capture with a snaplen of 128 or more",
            ),
            (self._foreign_frames, "frame", "the link type is not Ethernet, raw IP or Linux cooked"),
            (self._history.frames_over_limit, "frame", "too many addresses; filter the capture with tcpdump"),
        )
        notes = [f"skipped {count(number, noun)}: {reason}" for number, noun, reason in skipped if number]
        if has_conflict and self._lacks_vlan_tags:
            notes.append(
                "`tcpdump -i any` omits VLAN tags; on a trunk, confirm the conflict with -i INTERFACE"
            )
        if not (self.has_neighbor_frames or self._shown_gossip or self._unreadable_gossip):
            notes.append(
                f"no ARP or NDP frames, and no gossip on port {DEFAULT_PORT}; --port selects another"
            )
        for note in notes:
            _print_note(self._options, note)
