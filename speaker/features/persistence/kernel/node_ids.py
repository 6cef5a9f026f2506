"""Names nodes in the maps.  Both processes of the speaker do that, so this module imports no layout."""

from __future__ import annotations

import functools
import hashlib
from typing import Final

NO_NODE: Final = bytes(8)


@functools.lru_cache(maxsize=8192)
def node_id(name: str) -> bytes:
    """Return the bytes that stand for a node."""
    return hashlib.blake2b(name.encode("utf-8", "surrogateescape"), digest_size=len(NO_NODE)).digest()
