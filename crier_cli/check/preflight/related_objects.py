"""Reads the further objects that affect a migration from MetalLB to Crier, for `crier check --cluster`.

Besides MetalLB's workloads and configuration, these are its optional ConfigMaps, FRRConfigurations,
LimitRanges, ResourceQuotas, and the Helm objects of K3s and Flux.  An FRRConfiguration configures FRR-K8s,
the BGP daemon that MetalLB can use.  A kind that cannot be read is noted, and does not end the check.

The private structs mirror the API's JSON.  A speaker is MetalLB's pod on a node.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import msgspec

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, NotFound
from crier.kube.model import wire
from crier.kube.model.configmap import ConfigMap
from crier.kube.model.errors import DecodeError
from crier.kube.resources import Resource
from crier_cli.check.preflight.helm_values import decode_unknown_keys
from crier_cli.check.preflight.managers import HELM_RELEASE
from crier_cli.check.preflight.workloads import Metadata

EXCLUDED_INTERFACES: Final = "metallb-excludel2"
"""The ConfigMap that lists the interfaces on which nothing is announced."""
_ADDRESS_POOLS: Final = Resource(resources.METALLB, "v1beta1", "addresspools", "AddressPool")
_FRR_CONFIGURATIONS: Final = Resource("frrk8s.metallb.io", "v1beta1", "frrconfigurations", "FRRConfiguration")
_HELM_CHARTS: Final = Resource("helm.cattle.io", "v1", "helmcharts", "HelmChart")
_HELM_RELEASES: Final = Resource("helm.toolkit.fluxcd.io", "v2", "helmreleases", "HelmRelease")
_RESOURCE_POLICIES: Final = (
    Resource("", "v1", "limitranges", "LimitRange"),
    Resource("", "v1", "resourcequotas", "ResourceQuota"),
)


class _Selector(msgspec.Struct, frozen=True, rename="camel"):
    match_labels: dict[str, str] = {}


class _Range(msgspec.Struct, frozen=True):
    default: dict[str, object] = {}
    max: dict[str, object] = {}


class _Spec(msgspec.Struct, frozen=True, rename="camel"):
    node_selector: _Selector = _Selector()
    """Of an FRRConfiguration."""
    hard: dict[str, object] = {}
    """Of a ResourceQuota."""
    limits: tuple[_Range, ...] = ()
    """Of a LimitRange."""


class _Revision(msgspec.Struct, frozen=True, rename="camel"):
    chart_name: str = ""


class _Status(msgspec.Struct, frozen=True):
    history: tuple[_Revision, ...] = ()
    """Of a HelmRelease, the newest first."""


class _Object(msgspec.Struct, frozen=True):
    """The few fields that are needed of all these kinds."""

    metadata: Metadata
    spec: _Spec = _Spec()
    status: _Status = _Status()


class _ServerVersion(msgspec.Struct, frozen=True):
    minor: str = ""


_DECODER: Final = msgspec.json.Decoder(_Object)


@dataclass(frozen=True, slots=True)
class RelatedObjects:
    """What the migration must know about the objects besides MetalLB's workloads and configuration."""

    has_admission_policies: bool = True
    """True if Kubernetes has ValidatingAdmissionPolicies (since 1.30), or its version is unknown."""
    has_bgp_extras: bool = False
    """True if the ConfigMap `bgpextras` has raw configuration for FRR."""
    excluded_interfaces: str = ""
    """The file excludel2.yaml."""
    address_pools: tuple[str, ...] = ()
    """The names of AddressPools, MetalLB's old kind of pool."""
    user_frr_configurations: tuple[str, ...] = ()
    """The FRRConfigurations that no speaker has written, as `namespace/name`."""
    resource_policies: Mapping[str, bool] = field(default_factory=dict)
    """For each LimitRange and ResourceQuota, by kind and name: whether it forces a CPU limit on pods."""
    helm_charts: tuple[str, ...] = ()
    """The names of the HelmCharts of K3s and RKE2."""
    flux_chart: str = ""
    """The name of the chart that MetalLB's HelmRelease has installed."""
    unknown_values: tuple[str, ...] | None = None
    """The keys in the Helm release's values that Crier's chart does not know; None if they were not read."""
    unread: tuple[str, ...] = ()
    """The kinds that could not be read."""


async def read_related_objects(api: Api, namespace: str, workload: Metadata) -> RelatedObjects:
    """Read these objects.  `workload` is MetalLB's Deployment or DaemonSet.  Raises Unavailable."""
    reader = _Reader(api)
    flux_chart = await _read_flux_chart(reader, workload)
    extras = await reader.get(resources.CONFIG_MAPS, "bgpextras", namespace, ConfigMap.decode)
    excluded = await reader.get(resources.CONFIG_MAPS, EXCLUDED_INTERFACES, namespace, ConfigMap.decode)
    policies = {
        f"{kind.kind} {each.metadata.name}": _forces_cpu_limit(each.spec)
        for kind in _RESOURCE_POLICIES
        for each in await reader.list(kind, namespace)
    }
    minor_version = await reader.read_minor_version()
    return RelatedObjects(
        has_admission_policies=minor_version is None or minor_version >= 30,
        has_bgp_extras=bool(extras and extras.data.get("extras", "").strip()),
        excluded_interfaces=excluded.data.get("excludel2.yaml", "") if excluded else "",
        address_pools=tuple(each.metadata.name for each in await reader.list(_ADDRESS_POOLS, namespace)),
        user_frr_configurations=tuple(
            f"{each.metadata.namespace}/{each.metadata.name}"
            for each in await reader.list(_FRR_CONFIGURATIONS, None)
            if not _is_written_by_speaker(each)
        ),
        resource_policies=policies,
        helm_charts=tuple(each.metadata.name for each in await reader.list(_HELM_CHARTS, None)),
        flux_chart=flux_chart,
        unknown_values=await _read_unknown_values(api, workload),
        unread=tuple(reader.unread),
    )


async def _read_flux_chart(reader: _Reader, workload: Metadata) -> str:
    name = workload.labels.get("helm.toolkit.fluxcd.io/name")
    namespace = workload.labels.get("helm.toolkit.fluxcd.io/namespace")
    release = await reader.get(_HELM_RELEASES, name, namespace, _decode) if name else None
    return release.status.history[0].chart_name if release and release.status.history else ""


async def _read_unknown_values(api: Api, workload: Metadata) -> tuple[str, ...] | None:
    """Read the Secret of the workload's Helm release, as `helm get values` does."""
    if not (release := workload.annotations.get(HELM_RELEASE)):
        return None
    labels = f"owner=helm,status=deployed,name={release}"
    # By default, Flux stores the release beside its HelmRelease.
    for namespace in filter(
        None, (workload.namespace, workload.labels.get("helm.toolkit.fluxcd.io/namespace"))
    ):
        with suppress(ApiError, DecodeError):
            pages = api.list_pages(resources.SECRETS, namespace=namespace, label_selector=labels)
            if secrets := [bytes(item) async for page in pages for item in page.items]:
                return decode_unknown_keys(secrets[-1], workload.labels.get("helm.sh/chart", ""))
    return None


def _decode(data: bytes) -> _Object:
    return wire.decode(_DECODER, data)


def _is_written_by_speaker(frr_configuration: _Object) -> bool:
    """Return whether an FRRConfiguration has the name that a speaker gives the one for its own node."""
    node = frr_configuration.spec.node_selector.match_labels.get("kubernetes.io/hostname")
    return frr_configuration.metadata.name == f"metallb-{node}"


def _forces_cpu_limit(spec: _Spec) -> bool:
    return "limits.cpu" in spec.hard or any("cpu" in each.default | each.max for each in spec.limits)


class _Reader:
    """Reads optional objects, and notes the kinds that it cannot read."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self.unread: list[str] = []

    async def get[T](
        self, kind: Resource, name: str, namespace: str | None, decode: Callable[[bytes], T]
    ) -> T | None:
        try:
            return decode(await self._api.get(kind, name, namespace=namespace))
        except (NotFound, Forbidden, DecodeError) as problem:
            await self._note(kind, problem)
            return None

    async def list(self, kind: Resource, namespace: str | None) -> tuple[_Object, ...]:
        objects: tuple[_Object, ...] = ()
        try:
            async for page in self._api.list_pages(kind, namespace=namespace):
                objects += tuple(_decode(bytes(item)) for item in page.items)
        except (NotFound, Forbidden, DecodeError) as problem:
            await self._note(kind, problem)
        return objects

    async def _note(self, kind: Resource, problem: Exception) -> None:
        # The API server responds with 403 even for a kind that it does not have.
        if not isinstance(problem, NotFound) and await self._may_exist(kind):
            self.unread.append(kind.plural)

    async def _may_exist(self, kind: Resource) -> bool:
        """Return False if the API's discovery shows that the cluster does not have this kind."""
        try:
            discovery = await self._api.fetch(kind.path().rpartition("/")[0], headers={})
        except NotFound:
            return False
        except Forbidden:
            return True
        return f'"{kind.plural}"'.encode() in discovery

    async def read_minor_version(self) -> int | None:
        with suppress(NotFound, Forbidden, DecodeError):
            data = await self._api.fetch("/version", headers={})
            minor = wire.decode(msgspec.json.Decoder(_ServerVersion), data).minor
            if found := re.fullmatch(r"([0-9]{1,3})\+?", minor):
                return int(found[1])
        return None
