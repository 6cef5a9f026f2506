"""Sends netlink requests to the kernel, encoded with pyroute2's classes.  All functions raise OSError.

These classes take 0.6 MiB.  pyroute2's own sockets would import asyncio and much else, which takes 10 MiB.
Its `__init__.py` imports all of that, so the container image has an empty one (hack/rootfs.py).  Elsewhere
the import takes 0.2 s, so import this module only where it is used.

`TcMessage` is here, because pyroute2 defines it only in a module with such imports.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

from pyroute2.netlink import nla, nlmsg

from crier.net import netlink

_HEADER_SIZE: Final = 16
_CODEC: Final = threading.Lock()
"""Needed because pyroute2 prepares each class at its first use, which several threads may do at once."""


class TcMessage(nlmsg):  # type: ignore[misc]
    """A qdisc or a filter (`struct tcmsg`).  Only the options of BPF filters are known."""

    prefix = "TCA_"
    fields = (("family", "I"), ("index", "i"), ("handle", "I"), ("parent", "I"), ("info", "I"))
    nla_map = (("TCA_UNSPEC", "none"), ("TCA_KIND", "asciiz"), ("TCA_OPTIONS", "choose_options"))

    class BpfOptions(nla):  # type: ignore[misc]
        nla_map = ((6, "TCA_BPF_FD", "uint32"), (7, "TCA_BPF_NAME", "asciiz"), (8, "TCA_BPF_FLAGS", "uint32"))

    @staticmethod
    def choose_options(message: Any, *_: object, **__: object) -> Any:
        return message.BpfOptions if message.get_attr("TCA_KIND") == "bpf" else message.hex


def encode(kind: Any, attributes: Sequence[tuple[str, object]] = (), **fields: int) -> bytes:
    """Return the body of a message.  `kind` is its pyroute2 class, and `fields` are its header."""
    with _CODEC:
        message = kind()
        message.update(fields, attrs=[list(each) for each in attributes])
        message.encode()
        return bytes(message.data[_HEADER_SIZE:])


def dump(
    protocol: int,
    request: int,
    body: bytes,
    message_class: Any,
    keep: Callable[[bytes], bool],
    most: int | None = None,
) -> list[Any]:
    """Return at most `most` decoded entries of a kernel table.  `keep` selects them by their raw bytes."""
    return [decode(message_class, each) for each in netlink.read_table(protocol, request, body, keep, most)]


def decode(kind: Any, raw: netlink.Message) -> Any:
    """Decode a message of the kernel.  `kind` is its pyroute2 class."""
    with _CODEC:
        message = kind(netlink.encode(raw.kind, raw.flags, raw.body))
        message.decode()
        return message
