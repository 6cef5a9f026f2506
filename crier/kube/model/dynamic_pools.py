"""Encodes and decodes what speakers and controller tell each other about *dynamic pools*.

A dynamic pool is an IPAddressPool whose addresses come from the LAN: its entry `::200-::250` stands for these
suffixes in the LAN's IPv6 prefix, and `0.0.0.0/32` for leases of the LAN's DHCP server.  Two JSON documents
in annotations of Kubernetes Leases describe the addresses:

- Each speaker writes a `LanReport` into its own Lease: what it sees on the LAN.
- The controller decides, and writes the `DynamicState` into the Lease `crier-dynamic-pools`.

`crier/policy/dynamic_pools.py` turns a dynamic pool and this state into a pool with ordinary addresses.
Unknown fields are ignored, so later versions may add some.

A sharing key is the annotation with which several Services share one address, and so one DHCP lease.  "Lease"
with a capital letter is the Kubernetes object.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Network
from typing import Annotated, Final

import msgspec

from crier.kube.model.address_ranges import PREFIX_LENGTH
from crier.kube.model.errors import DecodeError
from crier.kube.model.wire import Namespaced, decode_meta

STATE_LEASE: Final = "crier-dynamic-pools"
STATE_ANNOTATION: Final = "crier.dev/dynamic-pools"
"""The annotation of `STATE_LEASE` that contains the `DynamicState`.  The API limits it to 256 KiB."""


class Grant(msgspec.Struct, frozen=True):
    """An address that a DHCP server has granted."""

    address: IPv4Address
    server: IPv4Address
    seconds: Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]
    """The lease time."""


class WantedLease(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """A DHCP lease that the controller wants a speaker to hold."""

    pool: str
    client: str
    """Whom the lease is for: a Service as `namespace/name`, or `shared:` and the hash of a sharing key."""
    service: str
    """The Service that needed the lease first.  A pool limits the leases of that Service's namespace."""
    mac: Annotated[str, msgspec.Meta(pattern=r"\A02(:[0-9a-f]{2}){5}\Z")]
    """The made-up MAC address by which the server knows the client."""
    host_name: Annotated[str, msgspec.Meta(max_length=63)]
    revision: int = 0
    """Changes with each change of the lease, and is unique among all leases."""
    revised_at: int = 0
    """Unix time of the last change."""
    grant: Grant | None = None
    """The address that the Services use; None until a server has granted one."""
    declined: Grant | None = None
    """An address that the speaker must decline, for example because another host has it."""
    is_released: bool = False
    """True if no Service needs the lease any more, so the speaker must release it."""

    @property
    def chaddr(self) -> bytes:
        """The MAC address as bytes, for the field `chaddr` of DHCP messages."""
        return bytes.fromhex(self.mac.replace(":", ""))


class LeaseResult(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of a speaker's last attempt to get or renew a `WantedLease`."""

    revision: int
    """The revision of the lease, which also identifies it."""
    at: float
    """Unix time since which the result has been the same."""
    grant: Grant | None = None
    problem: Annotated[str, msgspec.Meta(max_length=300)] = ""
    """Why the attempt has failed, or ""."""


class PoolReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one node sees on the LAN of one dynamic pool."""

    interface: str
    """The node's interface on that LAN."""
    prefixes: tuple[IPv6Network, ...] = ()
    """The /64 prefixes of the interface that are still in use on the LAN."""


class LanReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one speaker reports about all dynamic pools."""

    pools: dict[str, PoolReport] = {}
    """By the pool's name.  It lacks the pools that no L2Advertisement lets this node announce."""
    leases: tuple[LeaseResult, ...] = ()
    """Empty unless the speaker is the DHCP client of a pool."""


class Conflict(msgspec.Struct, frozen=True):
    """An address that was declined, because a host had replied to its ARP probe."""

    pool: str
    mac: Annotated[str, msgspec.Meta(max_length=17)]
    """The host's MAC address."""
    at: int
    """Unix time."""


class DynamicState(msgspec.Struct, frozen=True, omit_defaults=True):
    """The controller's decision about the addresses of all dynamic pools."""

    prefixes: dict[str, IPv6Network] = {}
    """The /64 prefix of each pool with suffixes, by the pool's name."""
    leases: tuple[WantedLease, ...] = ()
    conflicts: tuple[Conflict, ...] = ()
    """Those of the last day, the oldest first.  They limit how many more addresses are declined."""

    @property
    def addresses(self) -> object:
        """A value that is equal for two states if they give each pool the same addresses."""
        return self.prefixes, {
            pool: self.find_granted(pool) for pool in {each.pool for each in self.leases if each.grant}
        }

    def find_granted(self, pool: str) -> dict[str, IPv4Address]:
        """Return the address of each DHCP client of a pool."""
        held = (each for each in self.leases if each.pool == pool and not each.is_released)
        return {each.client: each.grant.address for each in held if each.grant}


@dataclass(frozen=True, slots=True, kw_only=True)
class StateLease(Namespaced):
    """The Lease `crier-dynamic-pools`.  It is only storage, and has no holder."""

    namespace: str
    name: str
    resource_version: str
    state: DynamicState | None
    """None if the annotation is missing or invalid."""

    @classmethod
    def decode(cls, data: bytes) -> StateLease:
        """Decode the JSON of the Lease.  Raises DecodeError if its metadata are invalid."""
        meta = decode_meta(data)
        try:
            state = _decode((meta.annotations or {}).get(STATE_ANNOTATION, ""), DynamicState)
        except DecodeError:
            state = None
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            resource_version=meta.resource_version or "",
            state=state,
        )


@lru_cache(maxsize=64)  # most nodes report the same text
def decode_report(text: str) -> LanReport:
    """Decode the annotation of a speaker's Lease.  An invalid text counts as an empty report."""
    try:
        return _decode(text, LanReport)
    except DecodeError:
        return LanReport()


def encode(document: LanReport | DynamicState) -> str:
    """Return the value of the annotation."""
    return msgspec.json.encode(document, enc_hook=str, order="sorted").decode()


def _decode[T](text: str, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(text, type=kind, dec_hook=_decode_address)
    except (msgspec.MsgspecError, RecursionError, UnicodeError) as problem:
        raise DecodeError(str(problem)) from None


def _decode_address(kind: type, value: object) -> object:
    """Convert a JSON string to the type of its field.  msgspec reports a ValueError as invalid input."""
    if not isinstance(value, str) or "%" in value:
        raise ValueError("expected an address")
    parsed = kind(value)
    if isinstance(parsed, IPv6Network) and not is_lan_prefix(parsed):
        raise ValueError("expected a global or unique local /64")
    return parsed


_GLOBAL_UNICAST: Final = IPv6Network("2000::/3")
_UNIQUE_LOCAL: Final = IPv6Network("fc00::/7")


def is_global(prefix: IPv6Network) -> bool:
    return prefix.network_address in _GLOBAL_UNICAST


def is_lan_prefix(prefix: IPv6Network) -> bool:
    """Return whether a pool may use the prefix: a /64 that is global or unique local (RFC 4193)."""
    return prefix.prefixlen == PREFIX_LENGTH and (
        is_global(prefix) or prefix.network_address in _UNIQUE_LOCAL
    )
