"""The frames of netlink(7).  The code is in `bgp_lite`, which needs it too and is a library of its own."""

import struct
from typing import Final

from bgp_lite.host.netlink import (
    ACK,
    DONE,
    DUMP,
    ERROR,
    MAX_DATAGRAM,
    BadNetlink,
    Message,
    attributes,
    confirm,
    dump,
    encode,
    encode_attribute,
    messages,
    read_error,
)

__all__ = [
    "ACK",
    "DONE",
    "DUMP",
    "ERROR",
    "MAX_DATAGRAM",
    "NETFILTER",
    "BadNetlink",
    "Message",
    "attributes",
    "confirm",
    "dump",
    "encode",
    "encode_attribute",
    "frame_transaction",
    "messages",
    "read_error",
]

NETFILTER: Final = 12
"""The protocol of sockets for nftables and conntrack (NETLINK_NETFILTER).  Python has no name for it."""
_BATCH_BEGIN, _BATCH_END, _NFTABLES = 16, 17, 10


def frame_transaction(requests: bytes) -> bytes:
    """Return these requests to nftables as one transaction.  The kernel applies all of them, or none."""
    mark = struct.pack("!2xH", _NFTABLES)
    return encode(_BATCH_BEGIN, 0, mark) + requests + encode(_BATCH_END, 0, mark)
