"""Attaches BPF programs to the ingress or egress of an interface: with tcx (Linux 6.6), or with classic tc.

A program stays attached when its process ends.  All tcx programs run before all classic ones.  The methods
raise OSError.  They wait for the kernel's RTNL lock, so call them in a thread.
"""

from __future__ import annotations

import ctypes
import enum
import errno
import itertools
import socket
import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Protocol

from crier.net import netlink
from crier.net.ebpf.calls import Command, Program, call, make_attributes

_LOOPBACK: Final = 1
_MAX_TCX_PROGRAMS: Final = 64
_BEFORE, _AFTER, _BY_ID = 1 << 3, 1 << 4, 1 << 5
"""Flags for the position of a tcx program (BPF_F_BEFORE, BPF_F_AFTER, BPF_F_ID)."""
_ALL_PROTOCOLS: Final = socket.htons(3)
"""ETH_P_ALL.  The field `info` of a classic filter has the protocol in its low half, the priority above."""
_FIRST_PRIORITY: Final = 1
_HANDLES: Final = 0x8000_0000
"""The handle of a classic filter is this plus the id of its program.  Other software uses small handles."""
# linux/rtnetlink.h, linux/pkt_sched.h, linux/pkt_cls.h
_NEW_QDISC, _DELETE_QDISC, _GET_QDISC = 36, 37, 38
_NEW_FILTER, _DELETE_FILTER, _GET_FILTER = 44, 45, 46
_CREATE_NEW: Final = 0x600
"""NLM_F_CREATE and NLM_F_EXCL."""
_CLSACT_HANDLE, _CLSACT_PARENT = 0xFFFF_0000, 0xFFFF_FFF1
_DIRECT_ACTION: Final = 1
_TC_REQUEST: Final = struct.Struct("=4xi4xI4x")
"""`struct tcmsg` with only the interface and the parent."""
_INDEX: Final = slice(4, 8)
"""The bytes of `struct tcmsg` that have the interface."""


class Direction(enum.Enum):
    """The values are the attach type of tcx, and the parent of classic filters."""

    INGRESS = 46, 0xFFFF_FFF2
    EGRESS = 47, 0xFFFF_FFF3

    def __init__(self, attach_type: int, parent: int) -> None:
        self.attach_type = attach_type
        self.parent = parent


class Attached(NamedTuple):
    """A program or a filter at a hook."""

    id: int
    """The id of the program; 0 for a classic filter that this module has not added."""
    name: str = ""
    """Only classic filters have a name.  The name of a tcx program needs the capability SYS_ADMIN."""
    priority: int = 0


class Hook(Protocol):
    """One direction of one interface."""

    def list_programs(self) -> list[Attached]:
        """Return the programs in the order in which they get a frame."""

    def attach(self, program: Program, name: str, *, first: bool = True) -> None:
        """Add a program before the others or, without `first`, after them.  Classic tc ignores `first`."""

    def detach(self, attached: Attached) -> None:
        """Remove a program that `list_programs` has returned, if it is still there."""


def has_tcx() -> bool:
    try:
        Tcx(_LOOPBACK, Direction.INGRESS).list_programs()
    except OSError:
        return False
    return True


class Tcx:
    """Attaches BPF programs to one direction of an interface with tcx, which Linux has since 6.6."""

    def __init__(self, interface: int, direction: Direction) -> None:
        self._interface = interface
        self._type = direction.attach_type

    def query(self) -> tuple[list[int], int]:
        """Return the ids of the programs, and a number that grows with each change."""
        ids = ctypes.create_string_buffer(4 * _MAX_TCX_PROGRAMS)
        # target_ifindex, attach_type, prog_ids, count.  The kernel writes `count` and `revision`.
        attributes = make_attributes(
            "=II8xQI", self._interface, self._type, ctypes.addressof(ids), _MAX_TCX_PROGRAMS
        )
        call(Command.PROG_QUERY, attributes)
        count, revision = struct.unpack_from("=24xI28xQ", attributes)
        return list(struct.unpack_from(f"={count}I", ids)), revision

    def list_programs(self) -> list[Attached]:
        return [Attached(each) for each in self.query()[0]]

    def attach(self, program: Program, name: str, *, first: bool = True) -> None:  # noqa: ARG002
        position = _BEFORE if first else _AFTER
        call(Command.PROG_ATTACH, make_attributes("=4I", self._interface, program.fd, self._type, position))

    def detach(self, attached: Attached) -> None:
        # Without SYS_ADMIN, a program of another process can be named only by its position.  The kernel
        # refuses if the list has changed since the query, so no other program is ever removed.
        ids, revision = self.query()
        if attached.id not in ids:
            return
        at = ids.index(attached.id)
        position, neighbor = (_AFTER | _BY_ID, ids[at - 1]) if at else (_BEFORE, 0)
        # target_ifindex, attach_bpf_fd, attach_type, attach_flags, replace_bpf_fd, relative_id,
        # expected_revision
        attributes = make_attributes("=6IQ", self._interface, 0, self._type, position, 0, neighbor, revision)
        call(Command.PROG_DETACH, attributes)


class ClassicTc:
    """Attaches BPF programs as filters of a `clsact` qdisc.  Within one priority, the newest runs first."""

    def __init__(self, interface: int, direction: Direction) -> None:
        self._interface = interface
        self._direction = direction

    def _read(self, request: int, parent: int = 0) -> list[Any]:
        """Return the interface's qdiscs, or its filters under `parent`."""
        body = _TC_REQUEST.pack(self._interface, parent)
        # the kernel lists the qdiscs of all interfaces
        found = netlink.read_table(netlink.ROUTING, request, body, lambda each: each[_INDEX] == body[_INDEX])
        # With tcx, most nodes have no classic filter.  They need no decoder, which takes 0.6 MiB.
        if not found:
            return []
        from crier.net.kernel_messages import TcMessage, decode

        return [decode(TcMessage, each) for each in found]

    def _change(self, request: int, attributes: Sequence[tuple[str, object]], **fields: int) -> None:
        from crier.net.kernel_messages import TcMessage, encode

        flags = _CREATE_NEW if request in (_NEW_QDISC, _NEW_FILTER) else 0
        netlink.change(request, flags, encode(TcMessage, attributes, index=self._interface, **fields))

    def _change_qdisc(self, request: int) -> None:
        self._change(request, [("TCA_KIND", "clsact")], handle=_CLSACT_HANDLE, parent=_CLSACT_PARENT)

    def _change_filter(self, request: int, attached: Attached, *attributes: tuple[str, object]) -> None:
        self._change(
            request,
            [("TCA_KIND", "bpf"), *attributes],
            handle=_HANDLES + attached.id,
            parent=self._direction.parent,
            info=attached.priority << 16 | _ALL_PROTOCOLS,
        )

    def _read_filters(self) -> list[Any]:
        filters = self._read(_GET_FILTER, parent=self._direction.parent)
        # A qdisc of the older kind `ingress` returns its filters for both directions.
        if filters and self._direction is Direction.EGRESS and self._find_qdisc() != "clsact":
            return []
        return filters

    def _find_qdisc(self) -> str | None:
        kinds = {each.get("kind") for each in self._read(_GET_QDISC)}
        return next((kind for kind in ("clsact", "ingress") if kind in kinds), None)

    def list_programs(self) -> list[Attached]:
        # Each priority begins with a message without a handle, which is no filter.
        return [_decode_filter(each) for each in self._read_filters() if each["handle"]]

    def attach(self, program: Program, name: str, *, first: bool = True) -> None:  # noqa: ARG002
        """Add a filter with priority 1, or with the next one that a BPF filter for all protocols can have."""
        qdisc = self._find_qdisc()
        if qdisc is None:
            self._change_qdisc(_NEW_QDISC)
        elif qdisc == "ingress" and self._direction is Direction.EGRESS:
            raise OSError(errno.EOPNOTSUPP, "it has the qdisc `ingress` instead of `clsact`")
        # All filters of one priority must have the same kind and protocol.
        taken = set()
        for existing in self._read_filters():
            its_priority, its_protocol = divmod(existing["info"], 1 << 16)
            if existing.get("kind") != "bpf" or its_protocol != _ALL_PROTOCOLS:
                taken.add(its_priority)
        priority = next(number for number in itertools.count(_FIRST_PRIORITY) if number not in taken)
        options = [["TCA_BPF_FD", program.fd], ["TCA_BPF_NAME", name], ["TCA_BPF_FLAGS", _DIRECT_ACTION]]
        self._change_filter(
            _NEW_FILTER, Attached(program.id, name, priority), ("TCA_OPTIONS", {"attrs": options})
        )

    def detach(self, attached: Attached) -> None:
        if attached.id and attached in self.list_programs():
            self._change_filter(_DELETE_FILTER, attached)

    def remove_unused_qdisc(self) -> None:
        """Remove the interface's `clsact` qdisc if it has no filter in either direction."""
        is_used = any(ClassicTc(self._interface, each).list_programs() for each in Direction)
        if not is_used and self._find_qdisc() == "clsact":
            self._change_qdisc(_DELETE_QDISC)


def _decode_filter(message: Any) -> Attached:
    priority = message["info"] >> 16
    if message.get("kind") != "bpf":
        return Attached(0, message.get("kind"), priority)
    name = message.get(("options", "TCA_BPF_NAME")) or ""
    return Attached(max(0, message["handle"] - _HANDLES), name, priority)
