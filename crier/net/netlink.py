"""Sends and receives netlink(7) messages.  The codec is in the library `bgp_lite`, which needs it, too."""

import errno
import socket
import struct
from collections.abc import Callable, Mapping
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
    find_dump_error,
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
    "ROUTING",
    "SOCK_DIAG",
    "BadNetlink",
    "Message",
    "attributes",
    "change",
    "confirm",
    "dump",
    "encode",
    "encode_attribute",
    "find_dump_error",
    "messages",
    "open_filtering_socket",
    "open_socket",
    "read_error",
    "read_table",
    "write_ipv4_sysctls",
]

ROUTING, SOCK_DIAG, NETFILTER = 0, 4, 12
"""Protocols of netlink sockets.  NETFILTER is for nftables and conntrack."""
_SETLINK, _IFLA_AF_SPEC, _IFLA_INET_CONF = 19, 26, 1
_SOL_NETLINK: Final = 270
_STRICT_CHECK: Final = 12
"""The socket option NETLINK_GET_STRICT_CHK, without which the kernel ignores the filter of a dump."""


def open_socket(protocol: int) -> socket.socket:
    """Open a blocking netlink socket.  Raises OSError."""
    if not hasattr(socket, "AF_NETLINK"):  # the CLI `crier` also runs on macOS
        raise OSError(errno.EAFNOSUPPORT, "only Linux has netlink")
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)


def open_filtering_socket(protocol: int) -> socket.socket:
    """Open a socket on which the kernel filters each dump by the fields of its request (Linux 4.20)."""
    kernel = open_socket(protocol)
    try:
        kernel.setsockopt(_SOL_NETLINK, _STRICT_CHECK, 1)
    except OSError:
        kernel.close()
        raise
    return kernel


def read_table(
    protocol: int, request: int, body: bytes, keep: Callable[[bytes], bool], most: int | None = None
) -> list[Message]:
    """Return at most `most` entries of a kernel table.  Raises OSError.

    The kernel filters by the fields in `body`, and `keep` then filters by each entry's bytes.
    """
    with open_filtering_socket(protocol) as kernel:
        return dump(kernel, request, body, lambda each: keep(each.body), most)


def change(request: int, flags: int, body: bytes) -> None:
    """Add or delete an object over rtnetlink, such as a filter, and wait for the acknowledgement.

    Raises OSError.
    """
    with open_socket(ROUTING) as kernel:
        confirm(kernel, encode(request, flags | ACK, body))


def write_ipv4_sysctls(interface: str, values: Mapping[int, int]) -> None:
    """Set an interface's sysctls (IPV4_DEVCONF_...), although /proc/sys is read-only in a container."""
    setting = b"".join(encode_attribute(number, struct.pack("=I", value)) for number, value in values.items())
    # Nest the attributes, from the innermost to the outermost.
    for kind in (_IFLA_INET_CONF, socket.AF_INET, _IFLA_AF_SPEC):
        setting = encode_attribute(kind, setting)
    ifinfomsg = struct.pack("=4xi8x", socket.if_nametoindex(interface))
    change(_SETLINK, 0, ifinfomsg + setting)
