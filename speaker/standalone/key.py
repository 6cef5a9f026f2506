"""Derives the gossip key of the speaker without Kubernetes from the file in `--key-file`.

The key is the SHA-256 hash of the file's secret.  Earlier versions of Crier used the file's first 32 bytes,
so that key remains as a fallback for their speakers.
"""

from __future__ import annotations

import hashlib

from memberlist import metallb_key
from memberlist.keyfile import text_lines
from memberlist.wire.keyring import SuccessorKey


def derive(content: bytes) -> SuccessorKey:
    """Return the gossip key for a key file's content, with the key of earlier versions as fallback."""
    secret = "\n".join(text_lines(content)).encode(errors="surrogateescape")
    key = SuccessorKey(hashlib.sha256(secret).digest())
    key.second_form = bytes(metallb_key(content))  # the fallback: the first 32 bytes
    return key


def begins_with_secret(content: bytes) -> bool:
    """Return False if the file starts with a comment or blanks, which makes the fallback key guessable."""
    # `text_lines` leaves out comments and blank lines.  The fallback key counts as secret enough if the
    # secret starts within the file's first 16 bytes, which are half of that key.
    secret_start = text_lines(content)[0][:1]
    return "".join(text_lines(content[:16])).startswith(secret_start)
