"""Encodes the FRRConfiguration of a node, and decodes the states that FRR-K8s reports.  Does no I/O.

The backend for FRR-K8s writes the result of `build_spec`.  An older FRR-K8s lacks some fields, and the API
server drops them without an error.  `dropped_fields` finds them, so that the user learns which setting fails.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from bgp_lite.prefix import Prefix
from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Path
from crier.kube.model import wire
from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.bgppeer import BgpPeer
from crier.kube.model.names import fit_name
from crier.kube.model.wire import MetaWire
from crier.kube.resources import Resource
from speaker.controlplane.bgp.frr.render import CONNECT_TIME, peer_id, vrf_of
from speaker.controlplane.bgp.frr.state import BFD_STATES

GROUP: Final = "frrk8s.metallb.io"
FRR_CONFIGURATIONS: Final = Resource(GROUP, "v1beta1", "frrconfigurations", "FRRConfiguration")
BGP_SESSION_STATES: Final = Resource(GROUP, "v1beta1", "bgpsessionstates", "BGPSessionState")
FRR_NODE_STATES: Final = Resource(GROUP, "v1beta1", "frrnodestates", "FRRNodeState", namespaced=False)
NODE_LABEL: Final = f"{GROUP}/node"
"""The label of a BGPSessionState with the name of its node."""
HOSTNAME: Final = "kubernetes.io/hostname"
LOCAL_ASN: Final = "localASN"
PREPEND: Final = "withAsPathPrepend"
_MIN_VERSION: Final = {LOCAL_ASN: "0.0.24", PREPEND: "0.0.27"}
"""Fields that not every FRR-K8s has, and the first version with each."""
_MAX_PORT: Final = 16384
"""The highest port that the schema of an FRRConfiguration accepts."""
_MAX_TEXT: Final = 256

Routes = Mapping[str, Mapping[Prefix, Path]]


def object_name(node: str) -> str:
    """Return the name of a node's FRRConfiguration.  It is MetalLB's, so that Crier replaces that object."""
    return fit_name(f"metallb-{node}")


def explain_unsupported_setting(peer: BgpPeer, missing_fields: AbstractSet[str]) -> str:
    """Return the setting of a peer that an FRRConfiguration does not support, or "".

    Such a peer gets no session, because a session with other settings than the wanted ones would be worse.
    `missing_fields`: the fields that this version of FRR-K8s does not have (see `dropped_fields`).
    """
    if _has_local_asn(peer):
        if LOCAL_ASN in missing_fields:
            version = _MIN_VERSION[LOCAL_ASN]
            return f"spec.localASN: this FRR-K8s has no such field; update it to {version} or newer"
        if peer.peer_asn in ("internal", peer.my_asn):
            return "spec.localASN: FRR-K8s takes it only for a peer with another AS number than spec.myASN"
    if peer.port > _MAX_PORT:
        return f"spec.peerPort: {peer.port}, and an FRRConfiguration takes at most {_MAX_PORT}"
    return ""


def explain_ignored_setting(routes: Mapping[Prefix, Path], missing_fields: AbstractSet[str]) -> str:
    """Return the setting that has no effect on the routes of a peer, or ""."""
    # A cordoned node adds one prepend together with GRACEFUL_SHUTDOWN.  Only further ones are a user's.
    configured = (path.prepend > int(GRACEFUL_SHUTDOWN in path.communities) for path in routes.values())
    if PREPEND in missing_fields and any(configured):
        return f"asPathPrepend has no effect: update FRR-K8s to {_MIN_VERSION[PREPEND]} or newer"
    return ""


def dropped_fields(wanted: object, stored: object) -> frozenset[str]:
    """Return the newer fields in `wanted` that the API server has not stored, because FRR-K8s is older."""
    dropped = set(_field_names(wanted)) - set(_field_names(stored))
    return frozenset(_MIN_VERSION.keys() & dropped)


def _field_names(value: object) -> Iterator[str]:
    if isinstance(value, Mapping):
        for name, inner in value.items():
            yield name
            yield from _field_names(inner)
    elif isinstance(value, list):
        for inner in value:
            yield from _field_names(inner)


def _has_local_asn(peer: BgpPeer) -> bool:
    return peer.local_asn is not None and peer.local_asn != peer.my_asn


def build_spec(peers: Sequence[BgpPeer], routes: Routes, hostname: str, *, secrets: bool) -> dict[str, Any]:
    """Build the `spec` of the FRRConfiguration.

    `secrets`: if True, the spec names a peer's Secret, if it has one, in place of its password.  This works
    only if the Secrets are in the namespace of FRR-K8s.
    """
    routers: dict[str, list[BgpPeer]] = {}
    for peer in sorted(peers, key=lambda peer: peer.name):
        routers.setdefault(vrf_of(peer), []).append(peer)
    bgp: dict[str, Any] = {
        "routers": [_router(vrf, of_vrf, routes, secrets) for vrf, of_vrf in sorted(routers.items())]
    }
    profiles = {peer.bfd.name: _profile(peer.bfd) for peer in peers if peer.bfd is not None}
    if profiles:
        bgp["bfdProfiles"] = [profiles[name] for name in sorted(profiles)]
    return {"bgp": bgp, "nodeSelector": {"matchLabels": {HOSTNAME: hostname}}}


def build_object(
    namespace: str, node: str, wanted: Mapping[str, Any], version: str | None = None
) -> dict[str, Any]:
    """Build the whole FRRConfiguration.  `version`: the resourceVersion that the write may replace."""
    metadata = {"name": object_name(node), "namespace": namespace}
    if version:
        metadata["resourceVersion"] = version
    kind = FRR_CONFIGURATIONS
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, "spec": wanted}


def _router(vrf: str, peers: Sequence[BgpPeer], routes: Routes, secrets: bool) -> dict[str, Any]:
    first = peers[0]  # the backend has refused peers whose AS number or router ID differs within a VRF
    prefixes = {str(prefix) for peer in peers for prefix in routes.get(peer.name, {})}
    router: dict[str, Any] = {
        "asn": first.my_asn,
        "neighbors": [_neighbor(peer, routes.get(peer.name, {}), secrets) for peer in peers],
        "prefixes": sorted(prefixes),
    }
    if first.router_id is not None:
        router["id"] = str(first.router_id)
    if vrf:
        router["vrf"] = vrf
    return router


def _neighbor(peer: BgpPeer, routes: Mapping[Prefix, Path], secrets: bool) -> dict[str, Any]:
    keepalive = peer.hold_time // 3 if peer.keepalive_time is None else peer.keepalive_time
    neighbor: dict[str, Any] = {
        ("dynamicASN" if isinstance(peer.peer_asn, str) else "asn"): peer.peer_asn,
        ("interface" if peer.interface else "address"): peer_id(peer),
        "port": peer.port,
        "holdTime": f"{peer.hold_time}s",
        "keepaliveTime": f"{keepalive}s",
        "connectTime": f"{peer.connect_time or CONNECT_TIME}s",
        "toAdvertise": _advertise(routes),
    }
    if peer.source is not None:
        neighbor["sourceaddress"] = str(peer.source)
    if peer.password_secret and secrets:
        neighbor["passwordSecret"] = {"name": peer.password_secret}
    elif peer.password is not None:
        neighbor["password"] = peer.password.decode()
    if _has_local_asn(peer):
        neighbor[LOCAL_ASN] = peer.local_asn
    if peer.bfd is not None:
        neighbor["bfdProfile"] = peer.bfd.name
    flags = {
        "ebgpMultiHop": peer.multihop,
        "enableGracefulRestart": peer.graceful_restart,
        "dualStackAddressFamily": peer.dual_stack,
    }
    return neighbor | {name: True for name, given in flags.items() if given}


def _advertise(routes: Mapping[Prefix, Path]) -> dict[str, Any]:
    """Build a neighbor's `toAdvertise`: all prefixes, and the prefixes for each value of an attribute."""
    paths = {str(prefix): path for prefix, path in routes.items()}
    advertise: dict[str, Any] = {"allowed": {"prefixes": sorted(paths)}}
    # For each attribute: the list's key, the value's key, and a function that yields a route's values.
    for field, name, values in (
        ("withCommunity", "community", _communities),
        ("withLocalPref", "localPref", lambda path: filter(None, [path.local_pref])),
        (PREPEND, "asPathPrepend", lambda path: filter(None, [path.prepend])),
    ):
        prefixes: dict[Any, list[str]] = {}
        for prefix, path in paths.items():
            for value in values(path):
                prefixes.setdefault(value, []).append(prefix)
        if prefixes:
            advertise[field] = [
                {name: value, "prefixes": sorted(with_value)}
                for value, with_value in sorted(prefixes.items())
            ]
    return advertise


def _communities(path: Path) -> Iterable[str]:
    yield from (f"{value >> 16}:{value & 0xFFFF}" for value in path.communities)
    yield from (f"large:{':'.join(map(str, value))}" for value in path.large_communities)


def _profile(profile: BfdProfile) -> dict[str, Any]:
    return {
        "name": profile.name,
        "receiveInterval": profile.receive_interval,
        "transmitInterval": profile.transmit_interval,
        "detectMultiplier": profile.detect_multiplier,
        "echoInterval": profile.echo_interval,
        "echoMode": profile.echo_mode,
        "passiveMode": profile.passive_mode,
        "minimumTtl": profile.minimum_ttl,
    }


class StoredConfiguration(msgspec.Struct, frozen=True):
    """The FRRConfiguration in the API.  Its repr omits the spec, which may contain passwords."""

    metadata: MetaWire
    spec: dict[str, Any] = {}

    def __repr__(self) -> str:
        return f"<FRRConfiguration {self.metadata.name}>"

    @classmethod
    def decode(cls, data: bytes) -> StoredConfiguration:
        """Decode an FRRConfiguration.  Raises DecodeError."""
        configuration = wire.decode(_SPEC, data)
        # Raises DecodeError if the object lacks a name or a namespace.
        wire.require_name(configuration.metadata, namespaced=True)
        return configuration


class _SessionStatusWire(msgspec.Struct, frozen=True):
    peer: str = ""
    vrf: str = ""
    bgp: str = msgspec.field(default="", name="bgpStatus")
    bfd: str = msgspec.field(default="", name="bfdStatus")


class _SessionWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    status: _SessionStatusWire = _SessionStatusWire()


class _NodeStatusWire(msgspec.Struct, frozen=True, rename="camel"):
    last_conversion_result: str = ""
    last_reload_result: str = ""


class _NodeWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    status: _NodeStatusWire = _NodeStatusWire()


_SPEC: Final = msgspec.json.Decoder(StoredConfiguration)
_SESSION: Final = msgspec.json.Decoder(_SessionWire)
_NODE: Final = msgspec.json.Decoder(_NodeWire)


@dataclass(frozen=True, slots=True)
class SessionState:
    """The state of one BGP session, from a BGPSessionState object of FRR-K8s."""

    peer: str
    """Name of the neighbor, in the format of `peer_name_in_status`."""
    vrf: str
    state: str
    bfd: str
    """State of BFD: "Up", "Down", "Init" or "AdminDown"; "" without BFD."""

    @classmethod
    def decode(cls, data: bytes) -> SessionState:
        """Decode a BGPSessionState.  Raises DecodeError."""
        session = wire.decode(_SESSION, data)
        status = session.status
        bfd = BFD_STATES.get(status.bfd.lower(), "")
        vrf = "" if status.vrf == "default" else status.vrf
        wire.require_name(session.metadata, namespaced=True)
        return cls(status.peer, vrf, status.bgp, bfd)


def peer_name_in_status(peer: BgpPeer) -> str:
    """Return the name of a neighbor in a BGPSessionState: IPv6 addresses in full, with dashes."""
    if isinstance(peer.address, ipaddress.IPv6Address):
        return peer.address.exploded.replace(":", "-")
    return peer_id(peer)


def decode_node_problem(data: bytes) -> str:
    """Return the error in an FRRNodeState, or "".  Raises DecodeError."""
    status = wire.decode(_NODE, data).status
    for text in (status.last_conversion_result, status.last_reload_result):
        if text and text.strip().lower() != "success":
            return f"FRR-K8s: {' '.join(text.split())}"[:_MAX_TEXT]
    return ""
