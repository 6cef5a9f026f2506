"""Compresses and decompresses at once.  The library does that in steps, so that other tasks can run."""

from memberlist.wire.lzw import compress_in_steps, decompress_in_steps
from memberlist.wire.packet import deflate_in_steps
from memberlist.wire.steps import finish


def deflate(data: bytes) -> bytes:
    """Return a compressed message that contains the data."""
    return finish(deflate_in_steps(data))


def decompress(data: bytes, limit: int) -> bytes:
    return finish(decompress_in_steps(data, limit))


def compress(data: bytes) -> bytes:
    return finish(compress_in_steps(data))
