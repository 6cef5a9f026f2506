"""Reads packets from text: one on each line in hexadecimal, or a dump of Wireshark, `tcpdump -x` or xxd.

    0b81a553
    0000   0b 81 a5 53   ...S
    0x0000:  0b81 a553

The commands of two independent libraries share this file: `bgp_lite/cli/hexdump.py` is a symbolic link to
`memberlist/cli/hexdump.py`.
"""

from __future__ import annotations

import io
import os
import re
import sys
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from .pcap import PcapError

MAX_LINE: Final = 1 << 20
"""Limit in bytes for a line, and for the packet of a dump."""
NOT_HEX: Final = "not hexadecimal"
_HEAD: Final = 4096
"""Number of bytes at the beginning of a file that show its format."""
_DUMP_LINE: Final = re.compile(
    r"(?:0x)?([0-9a-f]{4,8})(?:: |  ) *((?:[0-9a-f]{2} {0,2}){1,16})", re.IGNORECASE
)
"""An offset and up to 16 bytes.  The column of characters after a shorter line is further away."""
_SUMMARY: Final = re.compile(r"^\d\d:\d\d:\d\d\.\d+ |\b(?:ARP,|IP6? \S+ >|ethertype) ")
"""Matches the line in which tcpdump describes a packet."""
_ONLY_SUMMARIES: Final = "this is tcpdump's text, which lacks the packets; capture with `tcpdump -w FILE`"


def open_input(given: str | None) -> io.BufferedReader:
    """Open a file, or standard input if `given` is None or `-`.  `given` can also be hexadecimal digits.

    Raises OSError if the file cannot be opened.
    """
    if given in (None, "-"):
        binary: io.BufferedReader | None = getattr(sys.stdin, "buffer", None)
        return binary or _buffered(sys.stdin.read())
    assert given is not None
    if _parse_digits(given) and not os.path.exists(given):  # `Path.exists` raises for a long name
        return _buffered(given)
    return Path(given).open("rb")


def _buffered(text: str) -> io.BufferedReader:
    return io.BufferedReader(io.BytesIO(text.encode("utf-8", "replace")))


def read(file: io.BufferedReader, *, has_name: bool = False) -> Iterator[bytes | str]:
    """Yield the bytes of each packet in a text, or the reason why a part of the text is no packet.

    `has_name` is True if the user has named the file.  Then raises PcapError if its beginning has no packet,
    because it is probably the wrong file.  Also raises PcapError for tcpdump's text without dumps.
    """
    head = list(map(_decode, file.peek(_HEAD)[:_HEAD].splitlines()))
    if has_name and not any(_DUMP_LINE.match(line) or _parse_digits(line[:8]) for line in head):
        if any(map(_SUMMARY.search, head)):
            raise PcapError(_ONLY_SUMMARIES)
        kind = "neither a capture (pcap, pcapng) nor hexadecimal text in UTF-8" if head else "empty"
        raise PcapError(f"the file is {kind}")
    lines = (line for part in iter(partial(file.readline, MAX_LINE), b"") for line in part.splitlines())
    return _read_packets(filter(None, map(_decode, lines)))


def _decode(line: bytes) -> str:
    return line.decode("utf-8-sig", "replace").strip()


def _parse_digits(text: str) -> bytes:
    """Return the bytes of a line like `0b81`, `0b 81` or `0b:81`; none for other text."""
    try:
        return bytes.fromhex(text.replace(":", " "))
    except ValueError:
        return b""


def _read_packets(lines: Iterable[str]) -> Iterator[bytes | str]:
    """Yield packets and errors.  In a text with dumps, all other lines count as their titles."""
    dump, has_dumps = bytearray(), False
    titles = summaries = 0
    for line in lines:
        row = _DUMP_LINE.match(line)
        offset = int(row[1], 16) if row else 0
        if dump and (offset != len(dump) or offset >= MAX_LINE):
            yield bytes(dump)
            dump.clear()
        if row and offset == len(dump):
            dump += bytes.fromhex(row[2])
            has_dumps = True
        elif row:
            yield f"bytes are missing before offset {row[1]}"
        elif not has_dumps and (packet := _parse_digits(line)):
            yield from [NOT_HEX] * titles
            yield packet
            titles = summaries = 0
        else:
            titles += 1
            summaries += bool(_SUMMARY.search(line))
            if summaries > 1 and not has_dumps:
                break  # no dump has followed the first one, and a pipe may never end
    if dump:
        yield bytes(dump)
    if summaries and not has_dumps:
        raise PcapError(_ONLY_SUMMARIES)
    yield from [NOT_HEX] * (0 if has_dumps else titles)
