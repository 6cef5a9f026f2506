"""Encodes and decodes netlink(7) messages.  The code is in the library `bgp_lite`, which needs it, too."""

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
    "messages",
    "read_error",
]

NETFILTER: Final = 12
"""The protocol of sockets for nftables and conntrack (NETLINK_NETFILTER).  Python has no name for it."""
