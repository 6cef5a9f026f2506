"""The IDs that stand for nodes in the BPF maps of connection persistence: a hash of the node's name.

The data plane needs them too, so this module imports nothing else of the program.
"""

from __future__ import annotations

import functools
import hashlib
from typing import Final

NO_NODE: Final = bytes(8)


@functools.lru_cache(maxsize=8192)
def node_id(name: str) -> bytes:
    """Return the bytes that stand for a node."""
    return hashlib.blake2b(name.encode("utf-8", "surrogateescape"), digest_size=len(NO_NODE)).digest()
