"""Compresses and decompresses data with LZW.  The result is the same as that of Go's compress/lzw.

It is the variant of LZW that GIF uses: least significant bit first, 8-bit literals, 9 to 12 bits for each
code.

A function that returns `Steps` is a generator that pauses during long work, so that other tasks can run;
`finish` runs it to its end.  The codes 0 to 255 are single bytes, `_CLEAR` empties the table, `_END` ends the
data, and each higher code is a sequence in the table.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from memberlist.errors import DecodeError
from memberlist.wire.steps import Steps, finish

_CLEAR: Final = 256
_END: Final = 257
_MIN_WIDTH: Final = 9
_MAX_WIDTH: Final = 12
_LAST_CODE: Final = (1 << _MAX_WIDTH) - 1
_LITERALS: Final = tuple(bytes((byte,)) for byte in range(256))
_STEP: Final = 4096
"""Bytes that are read in one step."""


def compress_in_steps(data: bytes) -> Steps[bytes]:
    """Compress the data.  The result can be up to 50 % longer than the data."""
    return (yield from _pack((yield from _codes(data))))


def compress_below(size: int, data: bytes) -> bytes | None:
    """Compress the data.  Return None if the result would have `size` bytes or more.

    This is faster than `compress_in_steps` if the result is None.
    """
    codes = finish(_codes(data))
    bits = sum((stop - start) * width for start, stop, width in _runs(len(codes)))
    return finish(_pack(codes)) if bits <= 8 * (size - 1) else None


def _codes(data: bytes) -> Steps[list[int]]:
    """Return the LZW codes of the data, the first clear code and the end code included."""
    codes = [_CLEAR]
    if data:
        # The table maps a known sequence (its code) and one more byte to a code.  `code` is the longest match
        # so far, and `highest` the last code that was assigned.
        table: dict[int, int] = {}
        find, emit = table.get, codes.append
        code, highest = data[0], _END
        for start in range(1, len(data), _STEP):
            if start > 1:
                yield True
            for byte in data[start : start + _STEP]:
                extended = code << 8 | byte
                longer_code = find(extended)
                if longer_code is not None:
                    code = longer_code
                    continue
                emit(code)
                code = byte
                highest += 1
                if highest == _LAST_CODE:
                    emit(_CLEAR)
                    highest = _END
                    table.clear()
                else:
                    table[extended] = highest
        emit(code)
        if highest + 1 == _LAST_CODE:  # Go counts the last code like the others, so it can fill the table
            emit(_CLEAR)
    codes.append(_END)
    return codes


def _runs(count: int) -> Iterator[tuple[int, int, int]]:
    """Split `count` codes into runs of the same width.  Yield start, end and width in bits of each run.

    The width grows with the table.  `_codes` clears the table only when it is full, so the widths repeat.
    """
    start, stop = 0, 1  # the first clear code
    yield start, stop, _MIN_WIDTH
    while stop < count:
        for width in range(_MIN_WIDTH, _MAX_WIDTH + 1):
            start = stop
            # A width lasts for 2 ** (width - 1) codes, the first width for one code less.
            stop = min(start + (1 << width - 1) - (width == _MIN_WIDTH), count)
            yield start, stop, width


def _pack(codes: list[int]) -> Steps[bytes]:
    """Write the codes one after another into bytes, least significant bit first."""
    output = bytearray()
    # The bits that do not fill a byte yet, and their number.
    pending = pending_bits = 0
    for start, stop, width in _runs(len(codes)):
        whole = stop - (stop - start) % 8
        group_size, mask = width, (1 << 8 * width) - 1
        for at in range(start, whole, 8):  # eight codes of `width` bits fill exactly `width` bytes
            a, b, c, d, e, f, g, h = codes[at : at + 8]
            eight = h << width | g
            eight = (eight << width | f) << width | e
            eight = ((eight << width | d) << width | c) << width | b
            pending |= (eight << width | a) << pending_bits
            output += (pending & mask).to_bytes(group_size, "little")
            pending >>= 8 * group_size
        for code in codes[whole:stop]:
            pending |= code << pending_bits
            pending_bits += width
        ready = pending_bits // 8
        output += (pending & (1 << 8 * ready) - 1).to_bytes(ready, "little")
        pending >>= 8 * ready
        pending_bits -= 8 * ready
        if width == _MAX_WIDTH and stop < len(codes):
            yield True
    output += pending.to_bytes((pending_bits + 7) // 8, "little")
    return bytes(output)


def decompress_in_steps(data: bytes, limit: int) -> Steps[bytes]:  # noqa: C901 - a call for each code is slow
    """Decompress the data up to the end code.

    Raises DecodeError if the data is invalid, or if the result is longer than `limit` bytes.
    """
    output: list[bytes] = []
    size = 0
    table: list[bytes] = [*_LITERALS, b"", b""]  # the empty entries are the clear code and the end code
    # `highest` is the code that is defined next, and at `overflow` the width grows.  `last` is the previous
    # code's sequence, or None if no entry must be added for it.
    width, highest, overflow = _MIN_WIDTH, _END, 1 << _MIN_WIDTH
    mask = overflow - 1
    last: bytes | None = None
    bits = bit_count = 0
    for start in range(0, len(data), _STEP):
        if start:
            yield True
        for byte in data[start : start + _STEP]:
            bits |= byte << bit_count
            bit_count += 8
            if bit_count < width:
                continue
            code = bits & mask
            bits >>= width
            bit_count -= width
            if code == _CLEAR:
                width, highest, overflow, last = _MIN_WIDTH, _END, 1 << _MIN_WIDTH, None
                mask = overflow - 1
                del table[_END + 1 :]
                continue
            if code == _END:
                return b"".join(output)
            if code < len(table):
                entry = table[code]
            elif code == highest and last is not None:
                # LZW's special case: the code is the one that is being defined just now.
                entry = last + last[:1]
            else:
                raise DecodeError(f"LZW code {code} is not defined yet")
            size += len(entry)
            if size > limit:
                raise DecodeError(f"inflates to more than {limit} bytes")
            output.append(entry)
            if last is not None:
                table.append(last + entry[:1])
            last = entry
            highest += 1
            if highest >= overflow:
                if width == _MAX_WIDTH:  # the table is full and stays as it is until a clear
                    last, highest = None, highest - 1
                else:
                    width += 1
                    overflow <<= 1
                    mask = overflow - 1
    raise DecodeError("LZW stream ends without its end code")
