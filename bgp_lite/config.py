"""The settings of one BGP session.

A field of the type `Field[Given, Stored]` accepts values of the first type, and stores the second.
`default(field())` marks such a field as required.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeAlias

from bgp_lite.arguments import AddressLike, Field, default, store_as_text
from bgp_lite.errors import UsageError
from bgp_lite.prefix import Family
from bgp_lite.wire.attributes import check_next_hop

PeerAs: TypeAlias = int | Literal["internal", "external"]
Check: TypeAlias = tuple[str, bool, str]
"""The name of a field, True if its value is valid, and the error text for an invalid value."""

MAX_AS: Final = 0xFFFFFFFF
DEFAULT_HOLD_TIME: Final = 90
MAX_DEVICE: Final = 15
"""Limit for the name of an interface, in bytes (IFNAMSIZ without the final zero)."""
MAX_MD5_KEY: Final = 80
"""Limit for a TCP MD5 key, in bytes.  The kernel refuses longer ones (TCP_MD5SIG_MAXKEYLEN)."""

_TEXT, _SWITCH = "a text", "True or False"
_TYPES: Final[Mapping[str, tuple[tuple[type, ...], str]]] = {
    "peer": ((str,), _TEXT),
    "interface": ((str,), _TEXT),
    "local_as": ((int,), "a number"),
    "peer_as": ((int, str), "a number"),
    "port": ((int,), "a number"),
    "source": ((str,), _TEXT),
    "device": ((str,), _TEXT),
    "hold_time": ((int,), "a number of whole seconds"),
    "keepalive_time": ((int, float), "a number"),
    "connect_time": ((int, float), "a number"),
    "families": ((Iterable,), "a set of Family"),
    "next_hops": ((Mapping,), "a mapping from Family to addresses"),
    "password": ((bytes,), "bytes, such as text.encode()"),
    "multihop": ((int,), _SWITCH),
    "ttl_security": ((int,), _SWITCH),
    "restart_time": ((int,), "a number of whole seconds"),
    "restarted": ((int,), _SWITCH),
    "passive": ((int,), _SWITCH),
    "hostname": ((str,), _TEXT),
}
"""The types that the value of each field can have, and their description."""
_OPTIONAL: Final = frozenset({"interface", "source", "device", "keepalive_time", "password", "restart_time"})
"""The fields that can be None."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerConfig:
    """The settings of one BGP session.  Raises UsageError if a setting is invalid."""

    peer: Field[AddressLike, str] = default("")
    """IP address of the peer.  A link-local address also needs `device`.  Empty if `interface` is set."""
    interface: str | None = None
    """Interface of an unnumbered peer.  The peer is the router that sends router advertisements there
    (RFC 4861)."""
    local_as: int
    peer_as: PeerAs
    """AS number that the peer must have.  "internal" means the local AS number, "external" any other one."""
    router_id: Field[AddressLike, str] = default(field())
    """BGP identifier of this end, written as an IPv4 address.  0.0.0.0 is invalid (RFC 6286)."""
    port: int = 179
    source: Field[AddressLike | None, str | None] = default(None)
    """Local address of the connection.  If None, the kernel chooses it."""
    device: str | None = None
    """Interface or VRF device to which the socket is bound."""
    hold_time: int = DEFAULT_HOLD_TIME
    """Hold time in seconds that this end proposes: 0 (no hold timer) or 3..65535.  The smaller value of both
    ends applies."""
    keepalive_time: int | None = None
    """Seconds between two KEEPALIVEs.  Default and maximum are a third of the negotiated hold time."""
    connect_time: float = 30.0
    """Longest pause between two attempts to connect, 1..65535 seconds.  The first pauses are shorter."""
    families: frozenset[Family] = frozenset(Family)
    next_hops: Field[Mapping[Family, AddressLike | bytes], Mapping[Family, bytes]] = default(
        field(default_factory=dict)
    )
    """Next hop for each family: an IP address, or its 4 or 16 bytes, or 32 bytes (a global and a link-local
    address, RFC 2545).  It is stored as bytes.  By default, addresses of the session's interface."""
    password: bytes | None = field(default=None, repr=False)
    """Key for TCP MD5 signatures (RFC 2385), 1..80 bytes."""
    multihop: bool = False
    """True if the peer may be more than one hop away."""
    ttl_security: bool = False
    """If True, drop packets that come from more than one hop away (RFC 5082)."""
    restart_time: int | None = None
    """Seconds for which the peer keeps this end's routes while this end restarts (RFC 4724), 1..4095.  If
    None, graceful restart is off."""
    restarted: bool = False
    """True if this process has just restarted.  The first OPEN then has the R bit (RFC 4724)."""
    passive: bool = False
    """If True, never connect to the peer, but wait until the peer connects.  This needs a `Listener`."""
    hostname: str = ""
    """Host name that the router can show to its operator.  Empty if none is sent."""

    def __post_init__(self) -> None:
        store_as_text(self, "peer", "source", "router_id")
        _refuse([check for name in _TYPES for check in self._check_type(name)])
        try:
            object.__setattr__(self, "families", frozenset(map(Family, self.families)))
            object.__setattr__(self, "next_hops", {Family(key): hop for key, hop in self.next_hops.items()})
        except ValueError as problem:
            raise UsageError(f"families, next_hops: {problem}; use Family.IPV4 and Family.IPV6") from None
        # `check_next_hop` also converts each address to bytes.
        hops = {key: check_next_hop(f"next_hops: {key.name}", hop) for key, hop in self.next_hops.items()}
        object.__setattr__(self, "next_hops", hops)
        _refuse([*self._check_addresses(), *self._check_ranges(), *self._check_options()])

    def _check_type(self, name: str) -> Iterator[Check]:
        value: Any = getattr(self, name)
        types, wanted = _TYPES[name]
        valid = isinstance(value, types) or (value is None and name in _OPTIONAL)
        yield name, valid, f"must be {wanted}, not {type(value).__name__}"

    def _check_addresses(self) -> Iterator[Check]:
        no_name = f"is not the name of an interface, which has 1 to {MAX_DEVICE} characters"
        if self.interface is None:
            yield "peer", _is_ip(self.peer), f"{self.peer!r} is not an IP address"
            if _is_ip(self.peer):
                router = ipaddress.ip_address(self.peer.partition("%")[0])
                needs_device = router.version == 6 and router.is_link_local and "%" not in self.peer
                lacks_device = needs_device and self.device is None
                yield "device", not lacks_device, f"needed with the link-local peer {self.peer}"
                impossible = router.is_unspecified or router.is_multicast
                yield "peer", not impossible, f"{self.peer} cannot be the address of a router"
            scope = self.peer.partition("%")[2]
            yield "peer", "%" not in self.peer or _is_interface(scope), f"{scope!r} {no_name}"
        else:
            yield "peer", not self.peer, "contradicts interface"
            yield "interface", _is_interface(self.interface), f"{self.interface!r} {no_name}"
            yield "multihop", not self.multihop, "an unnumbered peer is one hop away"
        valid = self.device is None or _is_interface(self.device)
        yield "device", valid, f"{self.device!r} {no_name}"
        if self.source is not None:
            is_ipv6 = self.interface is not None or ":" in self.peer
            yield "source", _is_ip(self.source), f"{self.source!r} is not an IP address"
            same_family = (":" in self.source) is is_ipv6
            yield "source", same_family, f"{self.source} is not of the peer's address family"
        valid = _is_router_id(self.router_id)
        yield "router_id", valid, f"{self.router_id!r} must be an IPv4 address, not 0.0.0.0"

    def _check_ranges(self) -> Iterator[Check]:
        for name, value, low, high in (
            ("local_as", self.local_as, 1, MAX_AS),
            ("peer_as", None if isinstance(self.peer_as, str) else self.peer_as, 1, MAX_AS),
            ("port", self.port, 1, 65535),
            # None skips the check.  A hold time of 0 is valid.
            ("hold_time", self.hold_time or None, 3, 65535),
            ("keepalive_time", self.keepalive_time, 1, self.hold_time or 65535),
            ("connect_time", self.connect_time, 1, 65535),
            ("restart_time", self.restart_time, 1, 4095),
        ):
            yield name, value is None or low <= value <= high, f"{value} is not in {low}..{high}"

    def _check_options(self) -> Iterator[Check]:
        valid = self.peer_as in ("internal", "external") or not isinstance(self.peer_as, str)
        yield "peer_as", valid, f"{self.peer_as!r} must be a number, 'internal' or 'external'"
        yield "families", bool(self.families), "at least one is needed"
        # Only an IPv4 address has 4 bytes.  The default lets a missing next hop pass.
        valid = len(self.next_hops.get(Family.IPV6, bytes(16))) > 4
        yield "next_hops", valid, "IPv6 routes cannot have an IPv4 next hop"
        yield "hostname", _is_encodable(self.hostname), f"{self.hostname!r} is not valid Unicode"
        valid = self.password is None or 0 < len(self.password) <= MAX_MD5_KEY
        yield "password", valid, f"must have 1 to {MAX_MD5_KEY} bytes"
        yield "ttl_security", not (self.multihop and self.ttl_security), "contradicts multihop"

    @property
    def name(self) -> str:
        """Name of the peer for messages: its address, or the interface of an unnumbered peer."""
        return self.interface or self.peer

    @property
    def scope(self) -> str | None:
        """The interface on which a peer with a link-local address is reached."""
        return self.interface or self.peer.partition("%")[2] or self.device

    def accepts_as(self, asn: int) -> bool:
        """Return True if the peer may have this AS number."""
        match self.peer_as:
            case "internal":
                return asn == self.local_as
            case "external":
                return asn != self.local_as
            case wanted:
                return asn == wanted


def _refuse(checks: Iterable[Check]) -> None:
    """Raise UsageError if a check has failed."""
    problems = [f"{name}: {why}" for name, valid, why in checks if not valid]
    if problems:
        raise UsageError("; ".join(problems))


def _is_interface(name: str) -> bool:
    """Return whether the kernel allows this name for an interface."""
    return bool(re.fullmatch(r"[^\s/:\0]+", name)) and len(name.encode(errors="replace")) <= MAX_DEVICE


def _is_encodable(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return False
    return True


def _is_router_id(text: str) -> bool:
    try:
        return int(ipaddress.IPv4Address(text)) != 0
    except ValueError:
        return False
