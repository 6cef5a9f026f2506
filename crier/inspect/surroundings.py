"""Reads objects that Crier does not use, but that can break it, for `crier doctor` and `crier check`.

These are NetworkPolicies, admission webhooks, kube-proxy's ConfigMap, the ConfigMap of an old MetalLB, and
pools or advertisements in the wrong namespace.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import msgspec
import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, NotFound, Unavailable
from crier.kube.model.errors import DecodeError
from crier.kube.model.network_policy import NetworkPolicy
from crier.kube.model.webhooks import Webhook, decode_webhooks
from crier.kube.model.wire import decode_meta
from crier.policy.common_mistakes import is_config_map_format

CONFIGURATION: Final = (
    resources.IP_ADDRESS_POOLS,
    resources.L2_ADVERTISEMENTS,
    resources.BGP_ADVERTISEMENTS,
    resources.BGP_PEERS,
    resources.BFD_PROFILES,
    resources.COMMUNITIES,
)
"""The kinds that configure Crier.  They count only in Crier's own namespace."""
WEBHOOK_KINDS: Final = (
    resources.VALIDATING_WEBHOOK_CONFIGURATIONS,
    resources.MUTATING_WEBHOOK_CONFIGURATIONS,
)
WEBHOOKS: Final = "webhook configurations"
"""The key in `Surroundings.unread` for both kinds."""
_INPUTS: Final = {
    **dict.fromkeys(CONFIGURATION, "other namespaces"),
    resources.NETWORK_POLICIES: "networkpolicies",
    **dict.fromkeys(WEBHOOK_KINDS, WEBHOOKS),
}
"""The kinds that are listed, each with its key in `Surroundings.unread`."""
NOT_NEEDED: Final = "`crier doctor` reads them"
"""The reason that is shown for an input which a subcommand has not read."""


class ObjectName(NamedTuple):
    """The kind, namespace and name of an API object."""

    kind: str
    namespace: str
    name: str

    @classmethod
    def read(cls, resource: resources.Resource, item: bytes) -> ObjectName:
        with suppress(DecodeError):
            meta = decode_meta(item)
            return cls(resource.kind, meta.namespace or "", meta.name)
        return cls(resource.kind, "", "?")

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}{self.namespace and '/'}{self.name}"


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What `read_surroundings` has found."""

    misplaced: tuple[ObjectName, ...] = ()
    """Pools, advertisements and peers outside Crier's namespace."""
    policies: tuple[NetworkPolicy, ...] = ()
    proxy_mode: str = ""
    """The mode in kube-proxy's ConfigMap; "" if it is unknown."""
    strict_arp: bool = False
    """True if kube-proxy's ConfigMap has `strictARP: true`."""
    has_old_configuration: bool = False
    """True if Crier's namespace has the ConfigMap of MetalLB 0.12."""
    unread: Mapping[str, str] = field(default_factory=dict)
    """The inputs that were not read, each with the reason.  An unreadable ConfigMap counts as absent."""
    webhooks: tuple[Webhook, ...] = ()
    """The admission webhooks that cover MetalLB's custom resources."""
    errors: Mapping[str, str] = field(default_factory=dict)
    """The part of `unread` whose list has failed for another reason than a missing permission."""


NOT_READ: Final = Surroundings(unread=dict.fromkeys(_INPUTS.values(), NOT_NEEDED))
"""The value for a subcommand that does not call `read_surroundings`.  The checks of these inputs are skipped.
"""


async def read_surroundings(api: Api, namespace: str) -> Surroundings:
    """Read these objects, as far as the user may.  Raises Unavailable if the API server does not respond."""
    listed: dict[resources.Resource, list[bytes]] = {}
    errors: dict[str, str] = {}

    async def list_all(resource: resources.Resource) -> None:
        try:
            listed[resource] = [bytes(item) async for page in api.list_pages(resource) for item in page.items]
        except NotFound:
            listed[resource] = []  # the check `crds` reports it
        except Unavailable:
            raise
        except ApiError as problem:
            if not isinstance(problem, Forbidden):
                errors[_INPUTS[resource]] = problem.message

    async with trio.open_nursery() as nursery:
        for kind in _INPUTS:
            nursery.start_soon(list_all, kind)
        text = await _read_config_map(api, "kube-system", "kube-proxy", "config.conf")  # only kubeadm has it
        # MetalLB 0.12 was configured by the key "config" of the ConfigMap "config".
        is_old = is_config_map_format(await _read_config_map(api, namespace, "config", "config"))
    unread = {
        name: f"you may not list {kind.plural}{' of all namespaces' if kind.namespaced else ''}"
        for kind, name in _INPUTS.items()
        if kind not in listed
    }
    names = [ObjectName.read(kind, item) for kind in CONFIGURATION for item in listed.get(kind, ())]
    policies, webhooks = _decode_policies(listed), _decode_all_webhooks(listed)
    mode = re.search(r"^\s*mode:\s*\"?([a-z]+)", text, re.MULTILINE)
    strict_arp = re.search(r"^\s*strictARP:\s*true", text, re.MULTILINE) is not None
    misplaced = tuple(name for name in names if name.namespace != namespace)
    return Surroundings(
        misplaced=misplaced,
        policies=tuple(policies),
        proxy_mode=mode[1] if mode else "",
        strict_arp=strict_arp,
        has_old_configuration=is_old,
        unread=unread | errors,
        errors=errors,
        webhooks=tuple(webhooks),
    )


def _decode_policies(listed: Mapping[resources.Resource, list[bytes]]) -> list[NetworkPolicy]:
    policies = []
    for item in listed.get(resources.NETWORK_POLICIES, ()):
        with suppress(DecodeError):  # Crier does not validate policies
            policies.append(NetworkPolicy.decode(item))
    return policies


def _decode_all_webhooks(listed: Mapping[resources.Resource, list[bytes]]) -> list[Webhook]:
    webhooks = []
    for kind in WEBHOOK_KINDS:
        for item in listed.get(kind, ()):
            with suppress(DecodeError):
                webhooks += decode_webhooks(kind.kind, item)
    return webhooks


async def _read_config_map(api: Api, namespace: str, name: str, key: str) -> str:
    """Return one value of a ConfigMap; "" if it is missing, or if the user may not read it."""
    with suppress(ApiError, LookupError, TypeError):
        data = await api.get(resources.CONFIG_MAPS, name, namespace=namespace)
        return str(msgspec.json.decode(data, type=dict[str, Any])["data"][key])
    return ""
