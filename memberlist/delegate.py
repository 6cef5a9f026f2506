"""The hooks that an application can override.  Errors in a hook are logged and do not end the membership.

A *push/pull* is an exchange of whole member lists over TCP.  Its argument `join` is True if it is part of a
join.  A *seed* is an address given to `Member.join`.  The *failover time* is the longest time from the
failure of a host until all members know of it.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Collection

from memberlist.arguments import check_callback, check_octets
from memberlist.errors import MemberlistError, UsageError
from memberlist.events import Node
from memberlist.failover_time import MAX_FAILOVER_TIME, MIN_FAILOVER_TIME
from memberlist.wire.codec import MAX_USER_STATE
from memberlist.wire.gomsgpack import MAX_META
from memberlist.wire.packet import MAX_PAYLOAD

log = logging.getLogger(__name__)


class Delegate:
    """Base class for the hooks of an application.  A hook that is not overridden does nothing.

    Hooks run inside the protocol and must return at once.  If a hook raises an exception or returns an
    invalid value, the error is logged and the default value is used.  Only an invalid value of `node_meta`
    makes the start or `Member.update` fail instead.
    """

    def node_meta(self, limit: int) -> bytes | None:  # noqa: ARG002
        """Return the metadata to announce, up to `limit` bytes, at the start and for `Member.update`."""
        return None

    def notify_message(self, payload: bytes) -> None:
        """Handle a received user message."""

    def broadcasts(self, overhead: int, limit: int) -> list[bytes]:  # noqa: ARG002
        """Return user messages to send together with gossip.

        Each message takes its length and `overhead` bytes.  Together they may take `limit` bytes.
        """
        return []

    def local_state(self, join: bool) -> bytes:  # noqa: ARG002
        """Return the application's state for the other side of a push/pull, at most 20 MiB.

        One MiB takes 0.3 s to compress.
        """
        return b""

    def merge_remote_state(self, state: bytes, join: bool) -> None:
        """Handle the application's state from the other side of a push/pull.  Not called if it is empty."""

    def refuse_alive(self, node: Node) -> str | None:  # noqa: ARG002
        """Return None to accept an alive message of another member, or the reason to ignore it."""
        return None

    def refuse_merge(self, nodes: tuple[Node, ...]) -> str | None:  # noqa: ARG002
        """Return None to accept a join with these members, or the reason to refuse it.

        Called on both sides of the join.
        """
        return None

    def ack_payload(self) -> bytes | None:
        """Return bytes to send with every reply to a ping."""
        return None

    def ping_complete(self, node: Node, rtt: float, payload: bytes | None) -> None:
        """Handle the reply to a direct probe of `node`, which took `rtt` seconds."""

    def reconnecting(self, address: str) -> None:
        """Prepare for packets to a silent IP address, for example by refreshing the kernel's ARP entry.

        The address belongs to a seed that is not a member now, or to a member that has not replied since the
        local member was cut off.
        """

    def inform_first(self, name: str) -> Collection[str]:  # noqa: ARG002
        """Return the members that must act if the member `name` fails.  They learn of it 10 ms earlier."""
        return ()

    def failover_time(self, node: Node) -> float | None:  # noqa: ARG002
        """Return the failover time for this member, 0.01 to 10 seconds, or None for `Config.failover_time`.

        Called about once a second for each member that this one pings constantly, and for each probe.
        """
        return None

    def decrypts_all_forms(self, node: Node) -> bool:  # noqa: ARG002
        """Return True if this member can decrypt both AES-256 keys that MetalLB's versions derive from a
        secret.

        The application can tell from the member's metadata.  Otherwise the member may get a packet twice,
        once with each key.
        """
        return False


class SafeDelegate:
    """Calls the hooks of a delegate.  If a hook fails, logs the error and returns the default value."""

    def __init__(self, delegate: Delegate | None) -> None:
        """Raises UsageError if `delegate` is a class, or if one of its hooks is an async function."""
        if issubclass(type(delegate), type):
            raise UsageError(f"delegate: {delegate!r} needs parentheses: an object of this class is wanted")
        self._delegate = delegate or Delegate()
        for name in vars(Delegate):
            if inspect.isfunction(hook := inspect.getattr_static(self._delegate, name, None)):
                check_callback(f"delegate: {name}", hook)
        self.broadcasting = self._overrides("broadcasts")
        """False if the application does not override `broadcasts`."""
        self.has_ack_payload = self._overrides("ack_payload")
        """False if the application does not override `ack_payload`."""
        self.refuse_alive = self._refuse_alive if self._overrides("refuse_alive") else None
        """None if the application does not override `refuse_alive`."""

    def node_meta(self) -> bytes | None:
        """Return the metadata to announce.  Raises MemberlistError if it is too large or not bytes."""
        meta = _call(lambda: self._delegate.node_meta(MAX_META), None)
        if meta is not None:
            check_octets("node_meta", meta)
        if meta is not None and len(meta) > MAX_META:
            raise MemberlistError(f"metadata of {len(meta)} bytes, at most {MAX_META} fit")
        return meta

    def notify_message(self, payload: bytes) -> None:
        _call(lambda: self._delegate.notify_message(payload), None)

    def broadcasts(self, overhead: int, limit: int) -> list[bytes]:
        nothing: list[bytes] = []
        return _call(
            lambda: _check_fits(self._delegate.broadcasts(overhead, limit), overhead, limit), nothing
        )

    def local_state(self, join: bool) -> bytes:
        return _call(lambda: _check_bytes(self._delegate.local_state(join), MAX_USER_STATE), b"")

    def merge_remote_state(self, state: bytes, join: bool) -> None:
        _call(lambda: self._delegate.merge_remote_state(state, join), None)

    def _refuse_alive(self, node: Node) -> str | None:
        return _call(lambda: _reason(self._delegate.refuse_alive(node)), None)

    def refuse_merge(self, nodes: tuple[Node, ...]) -> str | None:
        return _call(lambda: _reason(self._delegate.refuse_merge(nodes)), None)

    def ack_payload(self) -> bytes | None:
        if not self.has_ack_payload:
            return None
        return _call(lambda: _check_bytes_or_none(self._delegate.ack_payload()), None)

    def ping_complete(self, node: Node, rtt: float, payload: bytes | None) -> None:
        _call(lambda: self._delegate.ping_complete(node, rtt, payload), None)

    def reconnecting(self, address: str) -> None:
        _call(lambda: self._delegate.reconnecting(address), None)

    def inform_first(self, name: str) -> Collection[str]:
        nobody: Collection[str] = ()
        return _call(lambda: _names(self._delegate.inform_first(name)), nobody)

    def failover_time(self, node: Node) -> float | None:
        return _call(lambda: _failover_time(self._delegate.failover_time(node)), None)

    def decrypts_all_forms(self, node: Node) -> bool:
        return _call(lambda: bool(self._delegate.decrypts_all_forms(node)), False)

    def _overrides(self, name: str) -> bool:
        """Return whether the application has replaced a hook, in a subclass or on the object."""
        if getattr(type(self._delegate), name, None) is not getattr(Delegate, name):
            return True
        return _call(lambda: name in getattr(self._delegate, "__dict__", ()), True)


def _reason(value: object) -> str | None:
    """Return the reason of a refusal.  A hook may also return True to refuse, or False to accept."""
    return None if value is None or value is False else str(value)


def _failover_time(value: float | None) -> float | None:
    if value is not None and not MIN_FAILOVER_TIME <= value <= MAX_FAILOVER_TIME:
        raise ValueError(
            f"failover_time: {value} is not {MIN_FAILOVER_TIME} to {MAX_FAILOVER_TIME:g} seconds"
        )
    return value


def _names(value: Collection[str]) -> Collection[str]:
    if isinstance(value, str):  # a collection of its letters
        raise TypeError("a single name where several are wanted")
    return frozenset(value)


def _check_bytes(value: object, limit: int) -> bytes:
    """Return a hook's value if it is at most `limit` bytes.  Raises TypeError or ValueError otherwise."""
    if not isinstance(value, bytes):
        raise TypeError(f"{type(value).__name__} where bytes are wanted")
    if len(value) > limit:
        raise ValueError(f"{len(value)} bytes, at most {limit} can be sent")
    return value


def _check_bytes_or_none(value: object) -> bytes | None:
    return None if value is None else _check_bytes(value, MAX_PAYLOAD)


def _check_fits(messages: list[bytes], overhead: int, limit: int) -> list[bytes]:
    """Return the messages if they fit into `limit` bytes.  Raises ValueError otherwise."""
    room = limit - sum(len(_check_bytes(message, limit)) + overhead for message in messages)
    if room < 0:
        raise ValueError(f"{-room} bytes more than fit")
    return messages


def _call[T](hook: Callable[[], T], default: T) -> T:
    try:
        return hook()
    except Exception:
        log.exception("delegate_failed")
        return default
