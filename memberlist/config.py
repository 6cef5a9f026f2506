"""The settings of a member.  Invalid settings raise an error when `Config` is created.

The protocol is SWIM: each member *probes* one other member at a time with pings.  A silent member becomes a
*suspect*, and is declared dead unless it *refutes* that in time.  Such news travels as *broadcasts* in rounds
of *gossip*.
"""

from __future__ import annotations

import ipaddress
import math
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias

from memberlist.arguments import Field, Host, default
from memberlist.errors import ConfigError
from memberlist.failover_time import MAX_FAILOVER_TIME, MIN_FAILOVER_TIME
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import MAX_LABEL, Address

Network: TypeAlias = ipaddress.IPv4Network | ipaddress.IPv6Network

DEFAULT_PORT: Final = 7946
MAX_NAME: Final = 255
"""Limit for a member's name, in bytes.  hashicorp/memberlist has no limit."""
MAX_MEMBERS: Final = 16384
"""Limit for the members, so that a faulty peer cannot fill the memory.  hashicorp/memberlist has none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """All settings of a member.  Times are in seconds.

    `Config.lan`, `Config.wan` and `Config.local` return good defaults for each kind of network.
    """

    name: str = field(default_factory=socket.gethostname)
    """The member's name, 1 to 255 bytes.  It must be unique in the cluster."""
    # `Field[A, B]` is given as type A and stored as B.  `default` only hides its value from type checkers.
    bind: Field[tuple[Host, int], Address] = default(("0.0.0.0", DEFAULT_PORT))
    """The local address and port for UDP and TCP.  Port 0 chooses a port that is free for both."""
    advertise: Field[tuple[Host, int] | None, Address | None] = default(None)
    """The address that other members send to.  If None, it is `bind` or, if that is 0.0.0.0 or ::, this
    host's first private address."""

    # -- messages
    keyring: Keyring | None = None
    """The encryption keys of the cluster.  Without keys, nothing is encrypted.  The keys may change while the
    member runs."""
    label: str = ""
    """Name of the cluster, at most 255 bytes of UTF-8.  Members ignore packets with another label, so that
    several clusters can share a network."""
    skip_inbound_label_check: bool = False
    """Set this to True if a proxy removes the label from received packets."""
    verify_incoming: bool = True
    """If there are keys, refuse unencrypted packets.  Set this to False only while a running cluster changes
    to encryption."""
    verify_outgoing: bool = True
    """If there are keys, encrypt sent packets.  Set this to False only while a running cluster changes to
    encryption."""
    compress: bool = True
    """If True, compress sent messages with LZW.  Over UDP, only messages that become smaller are
    compressed."""
    protocol_version: int = 2
    """Protocol version, 1 to 5.  Version 1 selects the older encryption.  All others behave alike."""
    delegate_version: tuple[int, int, int] = (0, 0, 0)
    """Minimum, maximum and current version of the application's own protocol, each 0 to 255."""
    udp_buffer_size: int = 1400
    """Size up to which a UDP packet is filled with broadcasts, 512 to 65507 bytes."""

    # -- failure detection
    probe_interval: float = 1.0
    """Time between two probes.  Each probe checks one member.  0 turns probes off."""
    probe_timeout: float = 0.5
    """Time that a probed member has to reply.  Then other members are asked to ping it.  At most
    `probe_interval`."""
    indirect_checks: int = 3
    """Number of other members that are asked to ping a member that does not reply."""
    tcp_pings: bool = True
    """Also ping over TCP if a member does not reply over UDP.  This shows if only its UDP port is
    blocked."""
    suspicion_mult: int = 4
    """Factor for the time that a suspect has to refute before it is declared dead.  In a cluster of N members
    the shortest time is `suspicion_mult * max(1, log10 N) * probe_interval`."""
    suspicion_max_timeout_mult: int = 6
    """The longest time to refute, as a multiple of the shortest.  It applies until other members confirm the
    suspicion."""
    awareness_max: int = 8
    """Greatest factor by which a member that is slow itself extends its probe interval."""

    # -- dissemination
    gossip_interval: float = 0.2
    """Time between two rounds of gossip.  If 0, broadcasts are sent only together with probes."""
    gossip_nodes: int = 3
    """Number of members that get the broadcasts in each round."""
    gossip_to_the_dead_time: float = 30.0
    """Time for which a dead member still gets broadcasts.  Then it is removed from the table."""
    retransmit_mult: int = 4
    """Each member sends a broadcast `retransmit_mult * ceil(log10(N + 1))` times in a cluster of N
    members."""
    push_pull_interval: float = 30.0
    """Time between two push/pulls, which exchange the whole member list with one random member over TCP.  If
    0, this happens only on join."""
    tcp_timeout: float = 10.0
    """Longest time for connecting, for writing and for reading, each."""

    # -- accepted members
    dead_node_reclaim_time: float = 0.0
    """Time after which a new address may use the name of a dead member.  0 means never.  With `watch` it is
    allowed at once."""
    require_node_names: bool = False
    """Accept only addresses of the form `name/address` in `join`."""
    cidrs_allowed: Field[Iterable[Network | str] | None, tuple[Network, ...] | None] = default(None)
    """Ignore members outside these networks.  None and () allow all networks."""

    # -- watchers
    watch: bool = False
    """Use the fast failure detector, in which a few members, the watchers, ping each member often.
    README.md, "Watchers", describes it.
    """
    watchers: int = 3
    """Number of members that watch each member, 1 to 9."""
    ping_hosts: bool = False
    """Also ping the hosts of the watched members (ICMP echo).  The failure of a host is then detected in
    about 0.07 s, and the members need fewer pings.  Needs `watch` and the capability CAP_NET_RAW."""
    watch_interval: float = 0.08
    """Time between two pings of a watcher, 0.01 to 10.  It should be longer than the round-trip time.  All
    members know of a crashed process after 2.1 to 3.1 times this interval."""
    failover_time: float | None = None
    """Longest time from the failure of a host until all members know it, if hosts reply to ICMP pings, 0.01
    to 10.  All timeouts of the watchers scale with it.  None is 1.25 times `watch_interval`: 0.1 on a LAN.
    Needs `watch`; a shorter time than that also needs `ping_hosts`."""

    observe: bool = False
    """If True, never probe or suspect a member, but only forward the gossip of other members.  This is for
    tools that show a cluster and must not influence it."""

    def __post_init__(self) -> None:
        for name in ("bind", "advertise"):
            match getattr(self, name):
                case (ipaddress.IPv4Address() | ipaddress.IPv6Address() as host, port):
                    object.__setattr__(self, name, (str(host), port))
        with suppress(TypeError, ValueError):  # it is None, or is refused below
            networks = [ipaddress.ip_network(str(network)) for network in self.cidrs_allowed]  # type: ignore[union-attr]
            object.__setattr__(self, "cidrs_allowed", tuple(networks))
        for name, check, wanted in _CHECKS:
            value = getattr(self, name)
            if not check(value):
                raise ConfigError(f"{name}: {_shown(value)} is not {wanted}")
        if self.probe_interval and self.probe_timeout > self.probe_interval:
            raise ConfigError(
                f"probe_timeout: {self.probe_timeout} exceeds probe_interval, {self.probe_interval}"
            )
        if not isinstance(self.keyring, Keyring | None):  # the error must not contain the keys
            raise ConfigError(f"keyring: {type(self.keyring).__name__} is no Keyring; write Keyring([key])")
        for name in ("ping_hosts", "failover_time"):
            if getattr(self, name) and not self.watch:
                raise ConfigError(f"{name}: has no effect without watch=True")
        low, high, current = self.delegate_version
        if not low <= current <= high:
            raise ConfigError(f"delegate_version: current {current} is outside of {low} to {high}")

    if TYPE_CHECKING:  # they take the same arguments as the class
        lan: ClassVar[type[Config]]
        wan: ClassVar[type[Config]]
        local: ClassVar[type[Config]]
    else:

        @classmethod
        def lan(cls, **settings: Any) -> Config:
            """Return the settings for one site, the same as hashicorp/memberlist's DefaultLANConfig.

            `settings` replace single values.  Raises ConfigError for an invalid or unknown one.
            """
            return _make(cls, {}, settings)

        @classmethod
        def wan(cls, **settings: Any) -> Config:
            """Return the settings for a cluster across several sites.  The parameters are those of `lan`."""
            return _make(cls, _WAN, settings)

        @classmethod
        def local(cls, **settings: Any) -> Config:
            """Return the settings for a cluster on one machine.  The parameters are those of `lan`."""
            return _make(cls, _LOCAL, settings)

    @property
    def vsn(self) -> bytes:
        """The versions that this member announces, one byte each.

        Minimum, maximum and current version of the protocol, then the same of the application's protocol.
        """
        return bytes((1, 5, self.protocol_version, *self.delegate_version))


_WAN: Final[dict[str, Any]] = {
    "tcp_timeout": 30.0,
    "suspicion_mult": 6,
    "push_pull_interval": 60.0,
    "probe_interval": 5.0,
    "probe_timeout": 3.0,
    "gossip_nodes": 4,
    "gossip_interval": 0.5,
    "gossip_to_the_dead_time": 60.0,
    "watch_interval": 0.5,
}
_LOCAL: Final[dict[str, Any]] = {
    "tcp_timeout": 1.0,
    "indirect_checks": 1,
    "retransmit_mult": 2,
    "suspicion_mult": 3,
    "push_pull_interval": 15.0,
    "probe_timeout": 0.2,
    "gossip_interval": 0.1,
    "gossip_to_the_dead_time": 15.0,
}


def _shown(value: object) -> str:
    """Return the value as text for an error message.  Long text is shortened."""
    if isinstance(value, str) and len(encoded := value.encode("utf-8", "surrogateescape")) > MAX_LABEL:
        return f"{value[:20]!r}..., {len(encoded)} bytes,"
    return repr(value)


def _make(cls: type[Config], profile: dict[str, Any], settings: dict[str, Any]) -> Config:
    unknown = sorted(set(settings) - set(Config.__dataclass_fields__))
    if unknown:
        raise ConfigError(f"{unknown[0]}: there is no such setting")
    return cls(**{**profile, **settings})


def _integer_in(low: int, high: int) -> Callable[[object], bool]:
    return lambda value: isinstance(value, int) and not isinstance(value, bool) and low <= value <= high


def _seconds_in(low: float, high: float = 86400.0) -> Callable[[object], bool]:
    def check(value: object) -> bool:
        return (
            isinstance(value, int | float)
            and not isinstance(value, bool)
            and math.isfinite(value)
            and low <= value <= high
        )

    return check


def _is_name(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value.encode("utf-8", "surrogateescape")) <= MAX_NAME


def _is_address(value: object) -> bool:
    if not (isinstance(value, tuple) and len(value) == 2 and isinstance(value[0], str)):
        return False
    try:
        ipaddress.ip_address(value[0])
    except ValueError:
        return False
    return _integer_in(0, 65535)(value[1])


def _is_advertised(value: Address | None) -> bool:
    return value is None or (_is_address(value) and not ipaddress.ip_address(value[0]).is_unspecified)


def _is_versions(value: object) -> bool:
    return isinstance(value, tuple) and len(value) == 3 and all(_integer_in(0, 255)(part) for part in value)


def _is_networks(value: object) -> bool:
    kinds = (ipaddress.IPv4Network, ipaddress.IPv6Network)
    return value is None or (
        isinstance(value, tuple) and all(isinstance(network, kinds) for network in value)
    )


_CHECKS: Final[tuple[tuple[str, Callable[[Any], bool], str], ...]] = (
    ("name", _is_name, f"a text of 1 to {MAX_NAME} bytes"),
    ("bind", _is_address, "an (IP address, port) pair with port 0 to 65535"),
    (
        "advertise",
        _is_advertised,
        "None or an (IP address, port) pair that other members can reach; port 0 means the port bound",
    ),
    (
        "label",
        lambda value: isinstance(value, str) and len(value.encode("utf-8", "surrogateescape")) <= MAX_LABEL,
        f"a text of at most {MAX_LABEL} bytes",
    ),
    ("protocol_version", _integer_in(1, 5), "a whole number from 1 to 5"),
    ("delegate_version", _is_versions, "three whole numbers from 0 to 255"),
    ("udp_buffer_size", _integer_in(512, 65507), "a whole number from 512 to 65507"),
    ("probe_interval", _seconds_in(0), "seconds, 0 (never) to 86400"),
    ("probe_timeout", _seconds_in(0.001), "seconds, 0.001 to 86400"),
    ("indirect_checks", _integer_in(0, 100), "a whole number from 0 to 100"),
    ("suspicion_mult", _integer_in(1, 100), "a whole number from 1 to 100"),
    ("suspicion_max_timeout_mult", _integer_in(1, 100), "a whole number from 1 to 100"),
    ("awareness_max", _integer_in(1, 100), "a whole number from 1 to 100"),
    ("gossip_interval", _seconds_in(0), "seconds, 0 (never) to 86400"),
    ("gossip_nodes", _integer_in(0, 100), "a whole number from 0 to 100"),
    ("gossip_to_the_dead_time", _seconds_in(0), "seconds, 0 to 86400"),
    ("retransmit_mult", _integer_in(1, 100), "a whole number from 1 to 100"),
    ("push_pull_interval", _seconds_in(0), "seconds, 0 (never) to 86400"),
    ("tcp_timeout", _seconds_in(0.001), "seconds, 0.001 to 86400"),
    ("dead_node_reclaim_time", _seconds_in(0, math.inf), "seconds, 0 (never) or more"),
    ("cidrs_allowed", _is_networks, "None or a list of networks such as 10.0.0.0/8"),
    ("watchers", _integer_in(1, 9), "a whole number from 1 to 9"),
    ("watch_interval", _seconds_in(0.01, 10), "seconds, 0.01 to 10"),
    (
        "failover_time",
        lambda value: value is None or _seconds_in(MIN_FAILOVER_TIME, MAX_FAILOVER_TIME)(value),
        "None or seconds, 0.01 to 10",
    ),
    *(
        (name, lambda value: isinstance(value, bool), "True or False")
        for name, setting in Config.__dataclass_fields__.items()
        if isinstance(setting.default, bool)
    ),
)
"""For each setting: its name, the test of its value, and the allowed values as a text for the error."""
