"""Finds the BGP messages in the TCP segments of a capture.

It reassembles each direction of a connection, in spite of reordered, repeated and missing segments.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from bgp_lite.cli.pcap import Datagram
from bgp_lite.errors import PeerError
from bgp_lite.wire.codec import HEADER, MARKER, MAX_EXTENDED, Framer
from bgp_lite.wire.messages import Type

MAX_LATE: Final = 1 << 20
"""Bytes of a stream that wait for a missing segment.  After that, the stream continues without it."""

_OPEN: Final = bytes((Type.OPEN,))


class Found(NamedTuple):
    """A message in a capture, or the reason why a part of the stream is none."""

    flow: str
    """Source and destination, each with its port."""
    time: float
    """Seconds since 1970 at which the last byte was captured."""
    frame: tuple[Type, bytes] | PeerError | str  # type and body; an invalid header; or a text about a gap


@dataclass(slots=True)
class _Stream:
    """One direction of a TCP connection."""

    flow: str
    time: float = 0.0
    expected: int | None = None
    """The sequence number that comes next, or None before the first segment."""
    opened_at: int | None = None
    """The sequence number of the OPEN."""
    out_of_order: dict[int, bytes] = field(default_factory=dict)
    """Segments that were captured before an earlier one, by their sequence numbers."""
    data: bytearray = field(default_factory=bytearray)
    """The beginning of the next message."""
    in_message: bool = True
    """False after a gap, until the next message begins."""
    has_messages: bool = False

    def add(self, segment: Datagram) -> Iterator[Found]:
        self.time = segment.time
        # The last byte of a message's header is its type.
        is_open = segment.payload.startswith(MARKER) and segment.payload[HEADER - 1 : HEADER] == _OPEN
        if is_open and segment.sequence != self.opened_at:  # a new connection, perhaps between the same ports
            yield from self.end()
            self.expected = self.opened_at = segment.sequence
        if self.expected is None:
            self.expected = segment.sequence
            self.in_message = segment.payload.startswith(MARKER[: len(segment.payload)])
        if len(segment.payload) > len(self.out_of_order.get(segment.sequence, b"")):
            self.out_of_order[segment.sequence] = segment.payload
        self._join()
        if sum(map(len, self.out_of_order.values())) > MAX_LATE:
            yield from self._skip_gap()
        yield from self._messages()

    def end(self) -> Iterator[Found]:
        """Yield what is left when the stream has ended."""
        while self.out_of_order:
            yield from self._skip_gap()
            yield from self._messages()
        if self.data and self.in_message:
            yield self._found(f"{len(self.data)} bytes of an unfinished message")
        elif self.expected is not None and not self.has_messages:
            yield self._found("this stream has no BGP message")
        self.data.clear()
        self.in_message = True

    def _found(self, what: tuple[Type, bytes] | PeerError | str) -> Found:
        return Found(self.flow, self.time, what)

    def _join(self) -> None:
        """Append the segments that follow each other without a gap."""
        assert self.expected is not None
        for sequence in sorted(self.out_of_order, key=self._distance):
            distance = self._distance(sequence)
            if distance > 0:
                break
            # A negative distance is the number of bytes that were seen already.  Skip them.
            new = self.out_of_order.pop(sequence)[-distance:]
            self.data += new
            self.expected = (self.expected + len(new)) % 2**32

    def _distance(self, sequence: int) -> int:
        """Return the bytes missing before a segment; negative for an overlap.  Sequence numbers wrap."""
        assert self.expected is not None
        return (sequence - self.expected + 2**31) % 2**32 - 2**31

    def _skip_gap(self) -> Iterator[Found]:
        """Continue behind bytes that are not in the capture."""
        first = min(self.out_of_order, key=self._distance)
        yield self._found(f"{self._distance(first)} bytes are missing in the capture")
        self.data.clear()
        self.expected, self.in_message = first, False
        self._join()

    def _messages(self) -> Iterator[Found]:
        while self.data:
            if not self.in_message:
                start = self.data.find(MARKER)
                if start < 0:
                    # Keep the last 15 bytes, with which the next marker may begin.
                    del self.data[: 1 - len(MARKER)]
                    return
                del self.data[:start]
                self.in_message = True
            framer = Framer()
            framer.max_message = MAX_EXTENDED
            framer.feed(bytes(self.data[:MAX_EXTENDED]))
            try:
                frame = framer.next_frame()
            except PeerError as problem:
                yield self._found(problem)
                # Skip a byte of the bad header, and search for the next marker.
                del self.data[0]
                self.in_message = False
                continue
            if frame is None:
                return
            del self.data[: HEADER + len(frame[1])]
            self.has_messages = True
            yield self._found(frame)


def find_messages(segments: Iterable[Datagram], port: int) -> Iterator[Found]:
    """Yield the messages in a capture, in the order of their times.  `port`: the TCP port of BGP."""
    streams: dict[str, _Stream] = {}
    for segment in segments:
        if segment.payload and port in (segment.source_port, segment.destination_port):
            flow = f"{segment.source} > {segment.destination}"
            yield from streams.setdefault(flow, _Stream(flow)).add(segment)
    for stream in streams.values():
        yield from stream.end()
