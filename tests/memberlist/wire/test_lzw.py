"""Tests the LZW compression, which must give the same bytes as Go's compress/lzw.

The codes 0 to 255 are bytes, 256 clears the table, 257 ends the data, and higher ones are entries of the
table.  Codes grow from 9 to 12 bits.  `pack` turns pairs of code and width into bytes.  `compress_below(size,
data)` returns None unless the result is shorter than `size`.
"""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.errors import DecodeError
from memberlist.wire import lzw
from tests.memberlist.compression import compress, decompress
from tests.memberlist.wire.lzw_codes import pack

LIMIT = 1 << 22  # the most bytes that `decompress` may return


def codes_of(text: bytes) -> list[tuple[int, int]]:
    """Compress data in the simplest way.  Return the codes with their widths, to compare with `lzw.py`."""
    codes = [(256, 9)]
    table: dict[bytes, int] = {}
    width, highest, overflow = 9, 257, 512

    def emit(code: int) -> bool:
        """Write one code.  Return True if the table was cleared after it."""
        nonlocal width, highest, overflow
        codes.append((code, width))
        highest += 1
        if highest == overflow:
            width, overflow = width + 1, overflow * 2
        if highest == 4095:  # the table is full
            codes.append((256, width))
            width, highest, overflow = 9, 257, 512
            table.clear()
            return True
        return False

    current = text[:1]
    for position in range(1, len(text)):
        longer = current + text[position : position + 1]
        if longer in table:
            current = longer
            continue
        if not emit(table[current] if len(current) > 1 else current[0]):
            table[longer] = highest
        current = text[position : position + 1]
    if current:
        emit(table[current] if len(current) > 1 else current[0])
    codes.append((257, width))
    return codes


def noise(seed: int, size: int, symbols: int = 256) -> bytes:
    rng = random.Random(seed)
    return bytes(rng.randrange(symbols) for _ in range(size))


TEXTS = st.binary(max_size=2000) | st.builds(
    noise, st.integers(0, 1 << 32), st.integers(0, 12_000), st.integers(1, 256)
)


@given(TEXTS)
def test_decompress_reverses_compress(text: bytes) -> None:
    assert decompress(compress(text), LIMIT) == text


@given(TEXTS)
def test_the_codes_equal_those_of_a_simple_implementation(text: bytes) -> None:
    assert compress(text) == pack(codes_of(text))


# Without a repeated pair of bytes, each byte is a code of its own.  These sizes end near each change of the
# width (table entries 511, 1023, 2047), near the clear code (4094), and near the first change after that.
EDGES = [edge + offset for edge in (254, 766, 1790, 3837, 3838 + 254) for offset in range(-3, 4)]


@pytest.mark.parametrize("size", [*range(5), *EDGES])
def test_the_end_may_fall_anywhere(size: int) -> None:
    all_pairs_differ = b"".join(bytes((n & 255, (n * 7 + n // 256 * 3 + 1) & 255)) for n in range(size))
    for text in (all_pairs_differ[:size], noise(size, size), bytes(size)):
        deflated = compress(text)
        assert deflated == pack(codes_of(text))
        assert decompress(deflated, LIMIT) == text
        assert lzw.compress_below(len(deflated) + 1, text) == deflated
        assert lzw.compress_below(len(deflated), text) is None


def test_long_runs_of_one_byte_are_restored() -> None:
    for size in (1, 2, 3, 1000, 200_000):
        assert decompress(compress(bytes(size)), LIMIT) == bytes(size)


def test_empty_data_is_a_clear_code_and_an_end_code() -> None:
    assert compress(b"") == bytes.fromhex("000302")
    assert decompress(bytes.fromhex("000302"), LIMIT) == b""


def test_bytes_after_the_end_are_ignored() -> None:
    assert decompress(compress(b"hello") + b"more", LIMIT) == b"hello"


def test_clear_codes_at_the_start_are_optional() -> None:
    codes = [(ord("a"), 9), (ord("b"), 9), (257, 9)]
    assert decompress(pack(codes), LIMIT) == b"ab"
    assert decompress(pack([(256, 9)] * 3 + codes), LIMIT) == b"ab"


def test_a_full_table_without_a_clear_stays_as_it_is() -> None:
    """Other encoders may continue with codes of 12 bits.  Go's decoder accepts this, too."""
    text = noise(1, 5000)
    codes, width, highest = [], 9, 257
    for byte in text:
        codes.append((byte, width))
        highest = min(highest + 1, 4096)
        width = min(12, highest.bit_length())
    codes.append((257, width))
    assert decompress(pack(codes), LIMIT) == text


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x00",
        compress(b"hello")[:-1],  # the end code is cut
        pack([(256, 9), (258, 9), (257, 9)]),  # an undefined code
        pack([(256, 9), (97, 9), (300, 9), (257, 9)]),  # beyond the next entry, 258
        pack([(97, 9), (98, 9), (256, 9), (258, 9), (257, 9)]),  # defined, but before the clear
    ],
)
def test_invalid_streams_are_refused(data: bytes) -> None:
    with pytest.raises(DecodeError):
        decompress(data, LIMIT)


def test_decompression_stops_at_the_limit() -> None:
    bomb = compress(bytes(1_000_000))
    assert len(bomb) < 2500
    assert len(decompress(bomb, 1_000_000)) == 1_000_000
    with pytest.raises(DecodeError, match="more than 999999"):
        decompress(bomb, 999_999)
