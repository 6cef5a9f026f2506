"""Decodes and validates BGPPeers.  Each names a router, and the settings of the BGP sessions with it.

The sessions are those of the speakers.  Error texts follow MetalLB's where it has one.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.  An error in the spec
(`problems`) makes the BGPPeer invalid.  A missing BFDProfile or Secret does not: it is noted in `waiting`,
because that object may still be created.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Final, Literal, TypeAlias

import msgspec

from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.annotations import GOSSIP_FAILOVER_ANNOTATION, read_value
from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.errors import Parsed, parse_each_object, quote
from crier.kube.model.secret import Secret
from crier.kube.model.selector import Selector, SelectorWire, any_matches, parse_selectors
from crier.kube.model.wire import ConfigMetaWire, ObjectDecoder, Skipped, SpecObject
from crier.ops.settings.duration import parse_duration

PeerAsn: TypeAlias = int | Literal["internal", "external"]
RouterKey: TypeAlias = tuple[Address | str, str]

MAX_ASN: Final = 0xFFFFFFFF
DEFAULT_HOLD_TIME: Final = 90
"""Hold time in seconds if none is set. MetalLB's native mode has the same default."""
RESTART_TIME: Final = 120
"""Seconds for which a router with graceful restart keeps the routes of a stopped speaker; FRR's default."""
MAX_PASSWORD: Final = 80
"""Limit for a password, in bytes. The kernel accepts no longer TCP MD5 keys."""
_LONG_PASSWORD: Final = f"a password has at most {MAX_PASSWORD} bytes"
_PORT: Final = re.compile(r"([0-9.]+|\[[0-9A-Fa-f:.]+\]):[0-9]+")
"""Matches an address with a port, which users write into `peerAddress` by mistake."""
NO_MED_IN_FRR_K8S: Final = "the speakers use FRR-K8s, whose FRRConfiguration has no field for the MED"
"""Why `GOSSIP_FAILOVER_ANNOTATION`, which makes routers avoid a dead node by the MED, has no effect there."""
BASIC_AUTH: Final = "kubernetes.io/basic-auth"


class _SecretRefWire(msgspec.Struct, frozen=True):
    name: str = ""


class _SpecWire(msgspec.Struct, frozen=True, rename="camel"):
    my_asn: int | None = msgspec.field(default=None, name="myASN")
    peer_asn: int | None = msgspec.field(default=None, name="peerASN")
    dynamic_asn: str | None = msgspec.field(default=None, name="dynamicASN")
    local_asn: int | None = msgspec.field(default=None, name="localASN")
    peer_address: str | None = None
    interface: str | None = None
    source_address: str | None = None
    peer_port: int | None = None
    hold_time: str | None = None
    keepalive_time: str | None = None
    connect_time: str | None = None
    router_id: str | None = msgspec.field(default=None, name="routerID")
    node_selectors: tuple[SelectorWire, ...] | None = None
    password: str | None = None
    password_secret: _SecretRefWire | None = None
    bfd_profile: str | None = None
    enable_graceful_restart: bool | None = None
    ebgp_multi_hop: bool | None = None
    vrf: str | None = None
    dual_stack_address_family: bool | None = None

    def __repr__(self) -> str:
        return f"<spec of a BGPPeer at {self.peer_address or self.interface!r}>"  # never the password


class BgpPeerObject(SpecObject[_SpecWire]):
    """A BGPPeer as the API returns it, in version v1beta1 or v1beta2. Its values can be invalid."""

    __slots__ = ()
    kind, _decoder = "BGPPeer", ObjectDecoder(ConfigMetaWire, _SpecWire, Skipped)

    @property
    def gossip_failover(self) -> bool:
        """True if living nodes must lower their MED when one dies."""
        return read_value(self.annotations, GOSSIP_FAILOVER_ANNOTATION, default=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class BgpPeer:
    """A BGPPeer whose values are valid."""

    name: str
    my_asn: int
    """AS number of the speakers."""
    peer_asn: PeerAsn
    """AS number that the router must have. "internal" means the same as the speakers', "external" any other
    one."""
    local_asn: int | None = None
    """AS number of the speakers in this session. If None, it is `my_asn`."""
    address: Address | None = None
    """Address of the router. None if `interface` is set."""
    interface: str = ""
    """Interface on which the speaker searches for the router. Empty if `address` is set."""
    port: int = 179
    source: Address | None = None
    """Local address of the session."""
    hold_time: int = DEFAULT_HOLD_TIME
    """Hold time in seconds: 0 (no hold timer) or 3..65535."""
    keepalive_time: int | None = None
    """Seconds between two KEEPALIVE messages. If None, a third of the negotiated hold time."""
    connect_time: int | None = None
    """Seconds between two attempts to connect, 1..65535."""
    router_id: IPv4Address | None = None
    node_selectors: tuple[Selector, ...] = ()
    password: bytes | None = field(default=None, repr=False)
    password_secret: str = ""
    """Name of the Secret with the password, in the namespace of the BGPPeer. Empty if there is none."""
    bfd: BfdProfile | None = None
    graceful_restart: bool = False
    multihop: bool = False
    vrf: str = ""
    dual_stack: bool = False
    """Announce IPv4 and IPv6 routes. If False, announce only routes of the address family of `address`."""
    waiting: tuple[str, ...] = ()
    """Errors about BFDProfiles and Secrets that this peer needs and that are missing or invalid."""
    blocked: bool = False
    """True if the session must not start, because its password is missing."""
    since: str = field(default="", compare=False)
    """Time of the last change of its spec (RFC 3339).  If two BGPPeers would give a node the same session,
    the one that has been unchanged for longer is used.
    """

    @property
    def asn(self) -> int:
        """AS number of the speakers in this session."""
        return self.local_asn or self.my_asn

    @property
    def is_internal(self) -> bool:
        """True if the router has the speakers' AS number (iBGP)."""
        return self.peer_asn in ("internal", self.asn)

    @property
    def router(self) -> RouterKey:
        """A key that is equal for BGPPeers with the same router.  An unnumbered peer has only its name."""
        return self.address or self.name, self.vrf

    @property
    def versions(self) -> frozenset[int]:
        """The IP versions of the routes that the router gets, 4 and 6."""
        if self.dual_stack or self.address is None:
            return frozenset({4, 6})
        return frozenset({self.address.version})

    def selects_node(self, labels: Mapping[str, str]) -> bool:
        return any_matches(self.node_selectors, labels)


def read_bgp_peers(
    objects: Iterable[BgpPeerObject],
    profiles: Mapping[str, BfdProfile],
    secrets: Mapping[str, Secret] | None,
) -> Parsed[BgpPeer]:
    """Return the valid BGPPeers, sorted by name, and the errors of the invalid ones.

    `profiles` has the BFDProfiles by name, and `secrets` the Secrets by `namespace/name`.  `secrets` is None
    if the caller does not read Secrets.
    """
    return parse_each_object(
        objects, lambda source, problems: _Parser(source, problems).parse(profiles, secrets)
    )


def _without_line_break(password: bytes) -> bytes:
    """Remove the line break with which editors and `echo` end a file. No router has one in a password."""
    return password.rstrip(b"\r\n")


def _read_password(secret: Secret | None) -> bytes | None:
    """Return the password in a Secret; None if the Secret is missing or has no valid password."""
    if secret is None or secret.problem or secret.type != BASIC_AUTH or "password" not in secret.data:
        return None
    password = _without_line_break(secret.data["password"])
    return password if len(password) <= MAX_PASSWORD else None


class _Parser:
    """Checks one BGPPeer, and appends its errors to `problems`."""

    def __init__(self, source: BgpPeerObject, problems: list[str]) -> None:
        self._source, self._spec, self._problems = source, source.spec, problems

    def parse(self, profiles: Mapping[str, BfdProfile], secrets: Mapping[str, Secret] | None) -> BgpPeer:
        spec = self._spec
        waiting: list[str] = []
        my_asn, peer_asn = self._my_asn(), self._peer_asn()
        if spec.ebgp_multi_hop and peer_asn in (my_asn, "internal"):
            self._add_problem("ebgpMultiHop", "invalid ebgp-multihop parameter set for an ibgp peer")
        port = 179 if spec.peer_port is None else spec.peer_port
        if not 1 <= port <= 65535:
            self._add_problem("peerPort", f"{port} is not in 1..65535")
        hold, keepalive = self._timers()
        bfd = profiles.get(spec.bfd_profile) if spec.bfd_profile else None
        if spec.bfd_profile and bfd is None:
            waiting.append(
                f"peer {self._source.name} referencing non existing bfd profile {spec.bfd_profile}: until it "
                "exists, BFD uses the default values"
            )
            # A router can refuse sessions without BFD.
            bfd = BfdProfile(name=spec.bfd_profile)
        # If `_password` adds an entry to `waiting`, the password is missing, and the session is blocked.
        count_before_password = len(waiting)
        password = self._password(secrets, waiting)
        return BgpPeer(
            name=self._source.name,
            my_asn=my_asn,
            peer_asn=peer_asn,
            local_asn=self._local_asn(),
            address=self._peer_address(),
            interface=spec.interface or "",
            port=port,
            source=self._address("sourceAddress", spec.source_address, "invalid source IP"),
            hold_time=hold,
            keepalive_time=keepalive,
            connect_time=self._connect_time(),
            router_id=self._router_id(),
            node_selectors=parse_selectors(spec.node_selectors, "spec.nodeSelectors", self._problems),
            password=password,
            password_secret=spec.password_secret.name if spec.password_secret else "",
            bfd=bfd,
            graceful_restart=spec.enable_graceful_restart is True,
            multihop=spec.ebgp_multi_hop is True,
            vrf=spec.vrf or "",
            dual_stack=spec.dual_stack_address_family is True,
            waiting=tuple(waiting),
            blocked=len(waiting) > count_before_password,
            since=self._source.since,
        )

    def _add_problem(self, name: str, why: str) -> None:
        self._problems.append(f"spec.{name}: {why}")

    def _my_asn(self) -> int:
        my_asn = self._spec.my_asn or 0
        if not my_asn:
            self._add_problem("myASN", "missing local ASN")
        elif not 1 <= my_asn <= MAX_ASN:
            self._add_problem("myASN", f"{my_asn} is not in 1..{MAX_ASN}")
        return my_asn

    def _peer_asn(self) -> PeerAsn:
        spec = self._spec
        peer_asn = spec.peer_asn or 0
        if peer_asn and spec.dynamic_asn:
            self._add_problem("peerASN", "both peer ASN and dynamicASN specified")
        elif not peer_asn and not spec.dynamic_asn:
            self._add_problem("peerASN", "missing peer ASN and dynamicASN")
        if peer_asn and not 1 <= peer_asn <= MAX_ASN:
            self._add_problem("peerASN", f"{peer_asn} is not in 1..{MAX_ASN}")
        match spec.dynamic_asn:
            case "internal":
                return "internal"
            case "external":
                return "external"
            case None | "":
                return peer_asn
            case other:
                self._add_problem(
                    "dynamicASN", f"invalid dynamicASN {quote(other)}: must be internal or external"
                )
                return peer_asn

    def _local_asn(self) -> int | None:
        asn = self._spec.local_asn
        if asn is not None and not 1 <= asn <= MAX_ASN:
            self._add_problem("localASN", f"{asn} is not in 1..{MAX_ASN}")
        return asn

    def _address(self, name: str, text: str | None, why: str) -> Address | None:
        if not text:
            return None
        try:
            return parse_address(text)
        except ValueError:
            port = "; write the port into peerPort" if name == "peerAddress" and _PORT.fullmatch(text) else ""
            self._add_problem(name, f"{why} {quote(text)}: must be an IP address{port}")
            return None

    def _peer_address(self) -> Address | None:
        spec = self._spec
        if spec.peer_address and spec.interface:
            self._add_problem("peerAddress", "peer has both Address and Interface specified")
        elif not spec.peer_address and not spec.interface:
            self._add_problem("peerAddress", "peer has no Address or Interface specified")
        return self._address("peerAddress", spec.peer_address, "invalid BGPPeer address")

    def _router_id(self) -> IPv4Address | None:
        text = self._spec.router_id
        address = self._address("routerID", text, "invalid router ID")
        if address is None or (isinstance(address, IPv4Address) and int(address)):
            return address
        self._add_problem(
            "routerID", f"invalid router ID {quote(text or '')}: must be an IPv4 address, not 0.0.0.0"
        )
        return None

    def _seconds(self, name: str, text: str | None) -> int | None:
        """Parse a duration and return whole seconds. Return None if it is missing or invalid."""
        if text is None:
            return None
        try:
            return int(parse_duration(text))
        except ValueError as problem:
            self._add_problem(name, f"invalid duration {quote(text)}: {problem}")
            return None

    def _timers(self) -> tuple[int, int | None]:
        """Return the hold time and the keepalive time in seconds."""
        spec = self._spec
        hold, keepalive = (
            self._seconds("holdTime", spec.hold_time),
            self._seconds("keepaliveTime", spec.keepalive_time),
        )
        if hold is not None and not (hold == 0 or 3 <= hold <= 65535):
            shown = quote(spec.hold_time or "")
            self._add_problem("holdTime", f"invalid hold time {shown}: must be 0 or >=3s, at most 65535s")
            return DEFAULT_HOLD_TIME, None
        if keepalive is None or keepalive == 0:
            return (DEFAULT_HOLD_TIME if hold is None else hold), None
        if hold is None:
            # Only the keepalive time is given.  The hold time is three times as long, and at least RFC 4271's
            # 3 s.
            hold = max(3 * keepalive, 3)
        if keepalive < 0 or keepalive > hold or hold > 65535:
            shown = quote(spec.keepalive_time or "")
            self._add_problem(
                "keepaliveTime", f"invalid keepaliveTime {shown}, must be lower than holdTime {hold}s"
            )
        return hold, keepalive

    def _connect_time(self) -> int | None:
        text = self._spec.connect_time
        seconds = self._seconds("connectTime", text)
        if seconds is not None and text is not None:
            if not 1 <= seconds <= 65535:
                self._add_problem(
                    "connectTime", f"invalid connectTime {quote(text)}: must be 1..65535 seconds"
                )
            elif parse_duration(text) != seconds:
                self._add_problem("connectTime", f"invalid connectTime {quote(text)}: must be whole seconds")
        return seconds

    def _password(self, secrets: Mapping[str, Secret] | None, waiting: list[str]) -> bytes | None:
        """Return the password from the spec or from its Secret; None if there is none.

        If the Secret is missing or unusable, append the reason to `waiting`.
        """
        spec = self._spec
        reference = spec.password_secret.name if spec.password_secret else ""
        if spec.password and reference:
            self._add_problem("passwordSecret", "can not have both password and secret ref set")
            return None
        if spec.password:
            password = _without_line_break(spec.password.encode())
            if len(password) > MAX_PASSWORD:
                self._add_problem("password", _LONG_PASSWORD)
            return password or None
        if not reference or secrets is None:
            return None
        secret = secrets.get(f"{self._source.namespace}/{reference}")
        stored = _read_password(secret)
        if stored is None:
            waiting.append(self._describe_secret_problem(reference, secret))
        return stored or None  # an empty one means no password, as in MetalLB

    def _describe_secret_problem(self, reference: str, secret: Secret | None) -> str:
        """Return the reason why the Secret with the password cannot be used.

        Tools may search for MetalLB's error texts, so the same texts are used if MetalLB has one.
        """
        peer, namespace = self._source.name, self._source.namespace
        end = f"\nfailed to parse peer {peer} password secret"
        if secret is None:
            why = f'secret ref not found for peer config "{namespace}"/"{peer}"{end}'
            return f"parsing peer {peer} {why}: there is no Secret {quote(reference)}"
        if secret.problem:
            return f"{peer}: spec.passwordSecret: Secret {quote(reference)}: {secret.problem}"
        if secret.type != BASIC_AUTH:
            why = f'secret type mismatch on "{namespace}"/"{reference}", type "{BASIC_AUTH}" is expected '
        elif "password" not in secret.data:
            why = f'password not specified in the secret "{namespace}"/"{reference}"'
        else:
            return f"{peer}: spec.passwordSecret: secret {quote(reference)}: {_LONG_PASSWORD}"
        return f"parsing peer {peer} {why}{end}"
