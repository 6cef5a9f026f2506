"""Reads a number that changes when the node boots, but not when its speaker restarts."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Final
from zlib import crc32

from speaker.installation import BOOT_ID_FILE

_SO_NETNS_COOKIE: Final = 71


def read_boot_id() -> int:
    """Return a hash of the kernel's boot ID and the node's network namespace.  It is never 0.

    Nodes that are containers, as in kind, share the kernel's ID, but get a new namespace when they restart.
    The kernel reuses a namespace's inode, but not its cookie, which exists since Linux 5.14.
    """
    cookie = b""
    with socket.socket(socket.AF_UNIX) as sock, suppress(OSError):
        cookie = sock.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8)
    return crc32(BOOT_ID_FILE.read_bytes() + cookie) or 1
