"""Decodes the admission webhooks that the API server calls for MetalLB's custom resources.

MetalLB's controller serves such webhooks, and their configuration has had several names.  Crier's default
manifests turn the webhooks off, so a configuration that is left over blocks every change of a pool.

The `...Wire` structs mirror the API's JSON, with only the fields that are needed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.wire import MetaWire

_GROUP: Final = "metallb.io"


class _RuleWire(msgspec.Struct, frozen=True, rename="camel"):
    api_groups: tuple[str, ...] | None = None
    resources: tuple[str, ...] | None = None

    @property
    def covers_metallb(self) -> bool:
        groups = self.api_groups or ()
        has_all_resources = any(resource in ("*", "*/*") for resource in self.resources or ())
        return _GROUP in groups or ("*" in groups and has_all_resources)


class _ServiceWire(msgspec.Struct, frozen=True):
    namespace: str = ""
    name: str = ""


class _ClientWire(msgspec.Struct, frozen=True):
    service: _ServiceWire | None = None


class _WebhookWire(msgspec.Struct, frozen=True, rename="camel"):
    client_config: _ClientWire = _ClientWire()
    rules: tuple[_RuleWire, ...] | None = None
    failure_policy: str | None = None
    namespace_selector: dict[str, object] | None = None
    object_selector: dict[str, object] | None = None
    match_conditions: tuple[object, ...] | None = None

    @property
    def covers_metallb(self) -> bool:
        return any(rule.covers_metallb for rule in self.rules or ())

    @property
    def is_blocking(self) -> bool:
        is_conditional = self.namespace_selector or self.object_selector or self.match_conditions
        return self.failure_policy != "Ignore" and not is_conditional


class _ConfigurationWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    webhooks: tuple[_WebhookWire, ...] | None = None


_DECODER: Final = msgspec.json.Decoder(_ConfigurationWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook:
    """The webhooks of one configuration that cover `metallb.io` and call one Service."""

    kind: str
    """`ValidatingWebhookConfiguration` or `MutatingWebhookConfiguration`."""
    name: str
    """The name of the configuration."""
    service: str
    """The Service that the API server calls, as `namespace/name`."""
    is_blocking: bool = True
    """True if a failed call certainly refuses a change: no failurePolicy or selector may let it pass."""
    is_dedicated: bool = True
    """True if the configuration has nothing else, so that deleting it affects no other resource."""

    @property
    def title(self) -> str:
        return f"{self.kind} {self.name}"


def decode_webhooks(kind: str, data: bytes) -> list[Webhook]:
    """Decode a webhook configuration.  Leave out webhooks with a URL, whose server the API does not show.

    Raises DecodeError.
    """
    decoded = wire.decode(_DECODER, data)
    name, webhooks = wire.require_name(decoded.metadata, namespaced=False).name, decoded.webhooks or ()
    by_service: dict[str, list[_WebhookWire]] = {}
    for webhook in webhooks:
        service = webhook.client_config.service
        if service is not None and webhook.covers_metallb:
            by_service.setdefault(wire.object_key(service.namespace, service.name), []).append(webhook)
    return [
        Webhook(
            kind=kind,
            name=name,
            service=key,
            is_blocking=any(webhook.is_blocking for webhook in of_service),
            is_dedicated=_is_dedicated(webhooks),
        )
        for key, of_service in by_service.items()
    ]


def _is_dedicated(webhooks: tuple[_WebhookWire, ...]) -> bool:
    """Return whether all webhooks call the same Service, and name no other API group than MetalLB's."""
    rules = [rule for webhook in webhooks for rule in webhook.rules or ()]
    groups = {group for rule in rules for group in rule.api_groups or ()}
    services = {webhook.client_config.service for webhook in webhooks}
    return groups == {_GROUP} and len(services) == 1
