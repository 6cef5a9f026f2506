"""Reads encryption keys from files: raw bytes, hexadecimal or base64 text, one or several keys."""

from __future__ import annotations

import base64
import codecs
import json
import re
from contextlib import suppress
from os import PathLike
from pathlib import Path
from typing import Final

from memberlist.errors import ConfigError
from memberlist.wire.keyring import KEY_SIZES, metallb_key

MAX_SECRET: Final = 65536
"""Limit for the size of a key file, in bytes."""


def load(path: str | PathLike[str], *, metallb: bool = False) -> tuple[bytes, ...]:
    """Return the keys in a file, the primary key first.

    With `metallb`, return the key that MetalLB derives from the file's bytes.  Raises ConfigError if the
    file has no valid key.
    """
    return tuple(readings[0] for readings in possible(path, metallb=metallb))


def possible(path: str | PathLike[str], *, metallb: bool = False) -> list[list[bytes]]:
    """Return for each key in the file all ways to read it, the most likely first.

    The same text can be valid hexadecimal and valid base64.  Raises ConfigError if the file has no valid key.
    """
    try:
        with Path(path).open("rb") as file:
            secret = file.read(MAX_SECRET + 1)
    except OSError as problem:
        raise ConfigError(f"{path}: {problem.strerror}") from None
    if not secret:
        raise ConfigError(f"{path}: it is empty; write the key into it")
    if len(secret) > MAX_SECRET:
        raise ConfigError(f"{path}: over {MAX_SECRET} bytes; that is no key")
    if metallb:
        return [[metallb_key(secret)]]
    try:
        text = "\n".join(text_lines(secret))
        if keys := from_text(text):
            # One key as text.  If the file has the length of a key, its raw bytes are a further reading.
            return [[*keys, secret] if len(secret) in KEY_SIZES else keys]
        return _several(text) or [readings(secret)]
    except ConfigError as problem:
        raise ConfigError(f"{path}: {problem}") from None


def text_lines(content: bytes) -> list[str]:
    """Return the lines of a text file without byte order mark, blanks around them, empty lines and comments.

    A file of nothing but comments keeps them, because a secret can begin with `#`.  Bytes that are not UTF-8
    become surrogates.
    """
    text = content.decode("utf-8-sig", "surrogateescape")
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        with suppress(UnicodeDecodeError):
            text = content.decode("utf-16")
    # control characters: a binary key, from which nothing may be stripped
    if re.search("[\x00-\x08\x0e-\x1f]", text):
        return [text]
    lines = [stripped for line in re.split("[\r\n]", text) if (stripped := line.strip())]
    return [line for line in lines if not line.startswith("#")] or lines


def readings(secret: bytes) -> list[bytes]:
    """Return all ways to read these bytes as a key, the most likely first.

    Raises ConfigError if there is none.  Its text does not contain the bytes, because they may be a secret.
    """
    keys = []
    with suppress(UnicodeDecodeError):
        keys = from_text(secret.decode("ascii"))
    if len(secret) in KEY_SIZES and secret not in keys:
        keys.append(secret)
    if not keys:
        raise ConfigError(
            f"{len(secret)} bytes that are neither a raw key (16, 24 or 32) nor one in hexadecimal or base64"
        )
    return keys


def from_text(text: str) -> list[bytes]:
    """Return all ways to read a text as a hexadecimal or base64 key, the most likely first."""
    text = text.strip()
    if not text.isprintable():
        return []
    keys = []
    with suppress(ValueError):
        keys.append(bytes.fromhex(text))
    with suppress(ValueError):
        # Accept base64 without padding, and its URL-safe alphabet.
        bare = text.rstrip("=").replace("-", "+").replace("_", "/")
        keys.append(base64.b64decode(bare + "=" * (-len(bare) % 4), validate=True))
    return [key for key in keys if len(key) in KEY_SIZES]


def _several(text: str) -> list[list[bytes]]:
    """Return the keys of a file with several keys: one on each line, or a JSON list like Serf's.

    Return an empty list if the file has another format.  Raises ConfigError if only some keys are valid.
    """
    lines: list[object] = [*text.splitlines()]
    if text.startswith("["):
        try:
            listed = json.loads(text)
        except ValueError, RecursionError:
            return []
        if not isinstance(listed, list) or not listed:
            raise ConfigError("a JSON list of no keys")
        lines = listed
    elif len(lines) < 2:
        return []
    keys = [from_text(line) if isinstance(line, str) else [] for line in lines]
    wrong = [number for number, meanings in enumerate(keys, 1) if not meanings]
    if len(wrong) == len(keys):
        return []
    if wrong:
        raise ConfigError(
            f"key {wrong[0]} of {len(keys)} is neither hexadecimal nor base64 of 16, 24 or 32 bytes"
        )
    return keys
