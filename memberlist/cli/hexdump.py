"""Reads packets from text, as people copy them: hexadecimal digits, or a dump of another program.

The `decode` commands accept all of these:

    0b81a553                                 one packet on each line; the broken lines of `xxd -p` are joined
    0000  0b 81 a5 53   ...S                 a dump with offsets: Wireshark, tcpdump, xxd, hexdump or od
    0x0b, 0x81, 0xa5, 0x53                   source text for C, as Wireshark copies it

The commands of two independent libraries share this file: `bgp_lite/cli/hexdump.py` is a symbolic link to
`memberlist/cli/hexdump.py`.
"""

from __future__ import annotations

import io
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from .pcap import PcapError

MAX_LINE: Final = 1 << 20
"""Limit for the length of a line in characters."""
MAX_LINES: Final = 1 << 16
"""Limit for the number of lines of one packet."""
_MAX_GROUPS: Final = 256
"""Largest number of bytes on a line of a dump, as in xxd."""
NOT_HEX: Final = "not hexadecimal"
_HEAD: Final = 4096
"""Number of bytes at the beginning of a file that show its format."""
_XXD_PLAIN: Final = 30
"""Bytes on each line of `xxd -p`."""
_MARGIN: Final = "\ufeff\u200b\u200e\u200f\u2060\xa0 \t\r\n\f\v\"'"
"""Characters around a line that mean nothing.  Web pages and editors add some of them."""

_BEGINS_WITH_HEX: Final = re.compile(r"^\W*(?:(?:0x|\\x)?[0-9A-Fa-f]{2,}[\s:.,_\\-]*){3}", re.MULTILINE)
"""Matches a line that begins with hexadecimal bytes, which shows that a file may have packets."""
_OFFSET: Final = re.compile(r"(?:0[xX])?([0-9A-Fa-f]{4,16})(:?)(\s+|$)")
"""The offset at the start of a dump's line.  The groups: its digits, a colon, and the space after it."""
_GROUP: Final = re.compile(r"((?:[0-9A-Fa-f]{2})+)(?:\s+|$)")
_SEPARATOR: Final = re.compile(r"[\s:.,_-]+")
_SOURCE: Final = re.compile(r"0[xX]([0-9A-Fa-f]{1,2})\b|\\x([0-9A-Fa-f]{2})")
"""One byte in source text for C."""
_SUMMARY: Final = re.compile(r"^\d\d:\d\d:\d\d\.\d+ |\b(?:ARP,|IP6? \S+ >|ethertype) ")
"""Matches the line in which tcpdump describes a packet."""
_ONLY_SUMMARIES: Final = "this is tcpdump's text, which lacks the packets; capture with `tcpdump -w FILE`"
_COMMENT: Final = re.compile(r"/\*.*?\*/")


def open_input(given: str | None) -> io.BufferedReader:
    """Open a file, or standard input if `given` is None or `-`.  `given` can also be hexadecimal digits.

    Raises OSError if the file cannot be opened.
    """
    if given in (None, "-"):
        binary: io.BufferedReader | None = getattr(sys.stdin, "buffer", None)
        return binary or _buffered(sys.stdin.read())
    assert given is not None
    if parse_digits(given) and not os.path.exists(given):  # `Path.exists` raises for a long name
        return _buffered(given)
    return Path(given).open("rb")


def _buffered(text: str) -> io.BufferedReader:
    return io.BufferedReader(io.BytesIO(text.encode("utf-8", "replace")))


def read(
    file: io.BufferedReader, is_whole: Callable[[bytes], bool], *, has_name: bool = False
) -> Iterator[bytes | str]:
    """Yield the bytes of each packet in a text, or the reason why a part of the text is no packet.

    `is_whole` returns whether some bytes are a complete packet.  `has_name` is True if the user has named the
    file.  Then raises PcapError if its beginning has no packet, because it is probably the wrong file.
    Also raises PcapError for tcpdump's text without dumps.
    """
    head = file.peek(_HEAD)[:_HEAD]
    if has_name and not _BEGINS_WITH_HEX.search(head.decode(_encoding(head), "replace")):
        kind = "neither a capture (pcap, pcapng) nor hexadecimal text" if head else "empty"
        raise PcapError(f"the file is {kind}")
    return _Reader(is_whole).read(_read_lines(file, _encoding(head)))


def _read_lines(file: io.BufferedReader, encoding: str) -> Iterator[str]:
    text = io.TextIOWrapper(file, encoding=encoding, errors="replace")
    try:
        while line := text.readline(MAX_LINE):
            yield line
    finally:
        if not file.closed:  # after an error, this generator can outlive the file
            text.detach()  # the caller closes the file


def _encoding(head: bytes) -> str:
    """Return the encoding of a text.  PowerShell writes UTF-16."""
    return "utf-16" if head[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8"


def parse_digits(text: str) -> bytes | None:
    """Return the bytes of a line like `0b81`, `0b:81`, `0x0b 0x81` or `0x0b81`; None for other text."""
    groups = [group.removeprefix("0x").removeprefix("0X") for group in _SEPARATOR.split(text) if group]
    if groups and max(map(len, groups)) <= 2:
        groups = [group.zfill(2) for group in groups]
    try:
        return b"".join(map(bytes.fromhex, groups)) or None
    except ValueError:
        return None


class _Dump:
    """A packet, as far as the lines of its dump were read."""

    def __init__(self, offset: str) -> None:
        self._first_offset = offset
        self._data = bytearray()
        self._is_swapped = False

    @property
    def is_full(self) -> bool:
        return len(self._data) >= MAX_LINE

    def continues_at(self, offset: str) -> bool:
        """Return whether the next line has this offset, which is hexadecimal or, from od, octal."""
        return len(self._data) in self._distances(offset)

    def _distances(self, offset: str) -> set[int]:
        may_be_octal = len(offset) == 7 and re.fullmatch("[0-7]+", offset + self._first_offset)
        bases = (16, 8) if may_be_octal else (16,)
        return {int(offset, base) - int(self._first_offset, base) for base in bases}

    def add(self, offset: str, columns: str) -> None:
        """Add the bytes of a line.  The columns after them show the same bytes as characters."""
        groups: list[str] = []
        ends = [0]
        while len(groups) < _MAX_GROUPS and (match := _GROUP.match(columns, ends[-1])):
            if groups and len(match[1]) > len(groups[0]):
                break
            groups.append(match[1])
            ends.append(match.end())
            if match[0].endswith(" " * 5):  # the padding of a short line; groups are at most 4 spaces apart
                break
        count = len(groups)
        columns = columns[: ends[-1] + 4 * _MAX_GROUPS]  # there are not more characters than bytes
        # The column of characters may itself look like digits.  Take the most groups after which the rest of
        # the line shows exactly their bytes.  If no number fits, take all groups.
        while count > 1 and not _shows(columns[ends[count] :], bytes.fromhex("".join(groups[:count]))):
            count -= 1
        if count <= 1:
            count = len(groups)
        self._data += bytes.fromhex("".join(groups[:count]))
        # hexdump and od -x have offsets of 7 digits, and print 16-bit words, usually little-endian.
        self._is_swapped = len(offset) == 7 and bool(groups) and len(groups[0]) == 4

    def end(self, offset: str = "") -> bytes:
        """Return the whole packet.  `offset`: that of its end, if the dump has it on a line of its own."""
        data = self._data
        if self._is_swapped:
            data[:-1:2], data[1::2] = data[1::2], data[:-1:2]  # an odd last byte stays
        if offset and len(data) - 1 in self._distances(offset):
            data.pop()  # hexdump fills the last word
        return bytes(data)


def _shows(text: str, data: bytes) -> bool:
    """Return whether a text is empty or shows these bytes as characters."""
    text = text.strip()
    if text.startswith("|") and text.endswith("|"):
        text = text[1:-1]
    text = "".join(text.split())
    if not text:
        return True
    # A dump shows a space as a dot, or as a space, which the text has lost above.
    return _matches(text, data.replace(b" ", b".")) or _matches(text, data.replace(b" ", b""))


def _matches(text: str, data: bytes) -> bool:
    """Return whether a text has one character for each byte, and the right one for each printable byte."""
    if len(text) != len(data):
        return False
    return all(shown == chr(byte) for shown, byte in zip(text, data, strict=True) if 0x20 < byte < 0x7F)


class _Reader:
    """Collects the lines of each packet."""

    def __init__(self, is_whole: Callable[[bytes], bool]) -> None:
        self._is_whole = is_whole
        self._dump: _Dump | None = None
        self._source = bytearray()
        """The bytes of a packet in source text, as far as it was read."""
        self._lines: list[bytes] = []
        """Lines of digits that may be parts of one packet."""
        self._non_hex_lines = 0
        """Number of preceding lines that are not hexadecimal.  They may be the title of a dump."""
        self._summaries = 0
        """Number of those lines that are tcpdump's."""
        self._has_titles = False
        """True once a dump or source text was seen.  Then other lines count as titles, and not as errors."""

    def read(self, lines: Iterable[str]) -> Iterator[bytes | str]:
        for line in lines:
            text = _COMMENT.sub("", line).strip(_MARGIN)
            if not _SEPARATOR.sub("", text):
                yield from self._end()
            elif match := self._match_offset(text):
                yield from self._read_dump(match[1], text[match.end() :])
            elif "\\x" in text or (_SOURCE.search(text) and ("," in text or self._source)):
                yield from self._read_source(text)
            elif (data := parse_digits(text)) is not None:
                yield from self._read_digits(data)
            elif text != "*" or self._dump is None:  # in a dump, `*` is a gap, which the next offset shows
                yield from self._end()
                self._non_hex_lines += 1
                self._summaries += bool(_SUMMARY.search(text))
                if self._summaries > 1 and not self._has_titles:
                    break  # no dump has followed the first one, and a pipe may never end
        if self._summaries and not self._has_titles:
            raise PcapError(_ONLY_SUMMARIES)
        yield from self._end()
        yield from self._errors()

    def _errors(self) -> Iterator[str]:
        """Yield an error for each line that is neither hexadecimal nor the title of a dump."""
        count, self._non_hex_lines = self._non_hex_lines, 0
        self._summaries = 0
        yield from [NOT_HEX] * (0 if self._has_titles else count)

    def _match_offset(self, text: str) -> re.Match[str] | None:
        """Return a match if the line belongs to a dump."""
        match = _OFFSET.match(text)
        if match is None or match[2]:
            return match
        if self._dump is not None and (self._dump.continues_at(match[1]) or match.end() == len(text)):
            return match
        group = _GROUP.match(text, match.end())
        # Without a colon, an offset looks like data.  It counts if it is 0 and has another width than the
        # next group, or if several spaces follow it.
        is_first = group is not None and int(match[1], 16) == 0 and len(group[1]) != len(match[1])
        return match if is_first or (group is not None and len(match[3]) > 1) else None

    def _read_dump(self, offset: str, columns: str) -> Iterator[bytes | str]:
        self._has_titles = True
        if not columns and self._dump is not None:
            dump, self._dump = self._dump, None
            yield dump.end(offset)
            return
        if self._dump is None or not self._dump.continues_at(offset):
            is_new = self._dump is None or int(offset, 16) == 0
            yield from self._end()
            if not is_new:
                yield f"bytes are missing before offset {offset}"
            self._dump = _Dump(offset)
        self._dump.add(offset, columns)
        if self._dump.is_full:
            yield from self._end()

    def _read_source(self, text: str) -> Iterator[bytes | str]:
        self._has_titles = True
        if not self._source:
            yield from self._end()
        self._source += bytes(int(one or other, 16) for one, other in _SOURCE.findall(text))
        if not text.endswith((",", "\\")):
            yield from self._end()

    def _read_digits(self, data: bytes) -> Iterator[bytes | str]:
        if self._lines:
            width = len(self._lines[0])
            # The lines of one packet have the same width, and only the last may be shorter.
            if len(self._lines[-1]) < width or len(data) > width or len(self._lines) == MAX_LINES:
                yield from self._end()
        if self._dump is not None or self._source:
            yield from self._end()
        yield from self._errors()
        if not self._lines and len(data) != _XXD_PLAIN and self._is_whole(data):
            yield data  # at once, because the next line may come much later
        else:
            self._lines.append(data)

    def _end(self) -> Iterator[bytes | str]:
        """Yield the packet that ends here, if there is one."""
        if self._dump is not None:
            dump, self._dump = self._dump, None
            yield dump.end()
        if self._source:
            source, self._source = self._source, bytearray()
            yield bytes(source)
        if self._lines:
            lines, self._lines = self._lines, []
            joined = b"".join(lines)
            # Join the lines if they look like `xxd -p` or make one packet, unless each is a packet by itself.
            is_one = len(lines[0]) == _XXD_PLAIN or self._is_whole(joined)
            yield from [joined] if is_one and not all(map(self._is_whole, lines)) else lines
