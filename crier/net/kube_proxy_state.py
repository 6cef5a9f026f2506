"""Reads how this node's kube-proxy is configured, and how far its rules have followed the API.

`/configz` has three shapes, and the case of its names differs, too:

- Up to Kubernetes 1.30, the internal type, with `MasqueradeAll` in the section of each mode, and one
  comma-separated `ClusterCIDR`.
- From 1.31, the internal type with `Linux.MasqueradeAll` and `DetectLocal.ClusterCIDRs`.
- The versioned type v1alpha1, which is to replace the internal one, and has the fields of the first shape.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network, ip_network
from math import inf
from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec

from crier.net import kube_proxy

_TIMESTAMP: Final = re.compile(
    rf"^{kube_proxy.SYNC_METRICS}last_(queued_)?timestamp_seconds(\S*) "
    r"(\d{1,20}(?:\.\d{1,20})?(?:e\+\d\d)?)$",
    re.MULTILINE,
)
"""Matches the time of the last queued change, or of the last sync.  Newer versions label the IP family."""
_BIT = Annotated[int, msgspec.Meta(ge=0, le=31)]
_INTERFACE = Annotated[str, msgspec.Meta(pattern=r"\A[!-~]{0,15}\Z")]


class ProxyConfig(NamedTuple):
    """The settings that decide how kube-proxy translates a packet.  The defaults are kube-proxy's."""

    mode: str = "iptables"
    """`iptables`, `ipvs` or `nftables`."""
    masquerade_mark: int = 0x4000
    """The packet mark with which kube-proxy requests masquerading."""
    masquerade_all: bool = False
    detect_local: str = "ClusterCIDR"
    """How it recognizes pods' traffic: `ClusterCIDR`, `NodeCIDR`, `BridgeInterface` or
    `InterfaceNamePrefix`."""
    cluster_cidrs: tuple[IPv4Network | IPv6Network, ...] = ()
    """At most one for each IP family.  With `ClusterCIDR`, a family without one has no detection."""
    interface: str = ""
    """The name of the bridge, or the prefix, in the two modes that use one."""


class ProxyProgress(NamedTuple):
    """What kube-proxy has learned from the API, and what it has written into the kernel."""

    learned_at: float = 0.0
    """Unix time of the last change that it has queued, in any IP family; 0 if that is unknown."""
    written_until: float = inf
    """Unix time of the earliest last sync of an IP family that has queued a change since.  Infinite if no
    change waits, or if that is unknown."""


class _ModeWire(msgspec.Struct):
    masqueradebit: _BIT | None = None
    masqueradeall: bool = False


class _LinuxWire(msgspec.Struct):
    masqueradeall: bool = False


class _DetectLocalWire(msgspec.Struct):
    bridgeinterface: _INTERFACE = ""
    interfacenameprefix: _INTERFACE = ""
    clustercidrs: list[str] | None = None


class _ConfigWire(msgspec.Struct):
    """The fields of all shapes, in lower case."""

    mode: Literal["", "iptables", "ipvs", "nftables"] = ""
    iptables: _ModeWire = msgspec.field(default_factory=_ModeWire)
    nftables: _ModeWire = msgspec.field(default_factory=_ModeWire)
    linux: _LinuxWire = msgspec.field(default_factory=_LinuxWire)
    detectlocalmode: Literal["", "ClusterCIDR", "NodeCIDR", "BridgeInterface", "InterfaceNamePrefix"] = ""
    detectlocal: _DetectLocalWire = msgspec.field(default_factory=_DetectLocalWire)
    clustercidr: str = ""


class _ConfigzWire(msgspec.Struct):
    config: _ConfigWire = msgspec.field(name="kubeproxy.config.k8s.io")


async def fetch_config(own_addresses: Iterable[str]) -> ProxyConfig | None:
    """Return kube-proxy's configuration; None if none responds, or if the response is not understood."""
    reply = await kube_proxy.get_from_metrics_port(own_addresses, "/configz")
    return decode_config(reply.text) if reply.state == "works" else None


async def fetch_progress(own_addresses: Iterable[str]) -> ProxyProgress:
    return decode_progress(await kube_proxy.fetch_metrics(own_addresses))


def decode_config(text: str) -> ProxyConfig | None:
    """Decode the response of `/configz`.  Return None rather than guess at a value that is not understood."""
    try:
        document = json.loads(text, object_pairs_hook=_lower_names)
        return _convert(msgspec.convert(document, _ConfigzWire).config)
    except ValueError, msgspec.ValidationError, RecursionError:
        return None


def _lower_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    return {name.lower(): value for name, value in pairs}


def _convert(config: _ConfigWire) -> ProxyConfig:
    defaults = ProxyConfig()
    mode = config.mode or defaults.mode
    # IPVS masquerades with iptables, and so by its settings.
    masquerading = config.nftables if mode == "nftables" else config.iptables
    bit = masquerading.masqueradebit
    interfaces = {
        "BridgeInterface": config.detectlocal.bridgeinterface,
        "InterfaceNamePrefix": config.detectlocal.interfacenameprefix,
    }
    if interfaces.get(config.detectlocalmode) == "":
        raise ValueError("the mode of detection lacks its interface")
    return ProxyConfig(
        mode=mode,
        masquerade_mark=defaults.masquerade_mark if bit is None else 1 << bit,
        masquerade_all=config.linux.masqueradeall or masquerading.masqueradeall,
        detect_local=config.detectlocalmode or defaults.detect_local,
        cluster_cidrs=_parse_cidrs(config.detectlocal.clustercidrs or config.clustercidr.split(",")),
        interface=interfaces.get(config.detectlocalmode, ""),
    )


def _parse_cidrs(texts: Iterable[str]) -> tuple[IPv4Network | IPv6Network, ...]:
    """Return the first network of each IP family, as kube-proxy's `getLocalDetectors` uses only that."""
    by_family: dict[int, IPv4Network | IPv6Network] = {}
    for text in filter(None, map(str.strip, texts)):
        network = ip_network(text, strict=False)
        by_family.setdefault(network.version, network)
    return tuple(by_family.values())


def decode_progress(metrics: str) -> ProxyProgress:
    """Compare, for each IP family, the time of the last queued change with that of the last sync."""
    queued: dict[str, float] = {}
    synced: dict[str, float] = {}
    for is_queued, family, value in _TIMESTAMP.findall(metrics):
        (queued if is_queued else synced)[family] = float(value)
    # A family has no time of a sync until its first one.
    waiting = [last for family, at in queued.items() if at > (last := synced.get(family, 0.0))]
    return ProxyProgress(max(queued.values(), default=0.0), min(waiting, default=inf))
