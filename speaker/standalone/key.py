"""Derives the gossip key from the file in `--key-file`."""

from __future__ import annotations

import hashlib

from memberlist import metallb_key
from memberlist.keyfile import text_lines
from memberlist.wire.keyring import SuccessorKey


def derive(content: bytes) -> SuccessorKey:
    """Return the hash of the whole secret.  Speakers of earlier versions use the file's first 32 bytes."""
    secret = "\n".join(text_lines(content)).encode(errors="surrogateescape")
    key = SuccessorKey(hashlib.sha256(secret).digest())
    key.second_form = bytes(metallb_key(content))
    return key


def begins_with_secret(content: bytes) -> bool:
    """Return False if the key for earlier versions comes from something else, such as a comment."""
    return text_lines(content)[0][:1] == "".join(text_lines(content[:16]))[:1]
