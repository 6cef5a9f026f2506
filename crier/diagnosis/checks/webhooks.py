"""Finds admission webhooks for MetalLB's custom resources that have no server.  Does no I/O.

The API server then refuses each change of a pool with "failed calling webhook".  That happens if MetalLB's
webhook configuration is left over after a migration.  `crier doctor` and `crier check --cluster` report it.
A webhook `is_blocking` if a failed call refuses the change, and `is_dedicated` if it covers only MetalLB's
resources.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from crier.diagnosis.finding import Finding
from crier.election.cluster_state import group_by_service
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.service import Service
from crier.kube.model.webhooks import Webhook
from crier.ops.remedies import Remedy, describe_slices_command, format_command

_EFFECT: Final = "refuses changes of pools, advertisements or peers"


def find_unserved_webhooks(
    webhooks: Iterable[Webhook],
    services: Mapping[str, Service],
    slices: Collection[EndpointSlice],
    idle_pods: Collection[str] = (),
) -> Iterator[tuple[Webhook, Finding]]:
    """Yield each webhook whose Service has no ready pod that serves it, with the finding.

    `idle_pods` are the addresses of pods that serve no webhook.  MetalLB's Service also selects Crier's
    controller, so it has a ready endpoint at which nothing listens.
    """
    slices_by_service = group_by_service(slices)
    for webhook in webhooks:
        service = services.get(webhook.service)
        if service is not None and service.type == "ExternalName":  # it has no endpoints to check
            continue
        endpoints = [
            endpoint
            for part in slices_by_service.get(webhook.service, ())
            for endpoint in part.endpoints
            if not any(address in idle_pods for address in endpoint.addresses)
        ]
        if service is None:
            yield webhook, _explain(webhook, "does not exist", _advise_removal(webhook))
        elif not endpoints:
            yield webhook, _explain(webhook, "has no pod that serves it", _advise_removal(webhook))
        elif not any(each.ready for each in endpoints):
            command = describe_slices_command(service.namespace, service.name)
            yield webhook, _explain(webhook, "has no ready pod", Remedy("repair its pods", command))


def delete_command(webhook: Webhook) -> str:
    return format_command("kubectl", "delete", webhook.kind.lower(), webhook.name, "--ignore-not-found")


def _advise_removal(webhook: Webhook) -> Remedy:
    if webhook.is_dedicated:
        return Remedy("delete it, if it is left over from MetalLB", delete_command(webhook))
    command = format_command("kubectl", "edit", webhook.kind.lower(), webhook.name)
    return Remedy("start its server, or take metallb.io out of its rules", command)


def _explain(webhook: Webhook, problem: str, remedy: Remedy) -> Finding:
    effect = f"so the API server {_EFFECT}" if webhook.is_blocking else "so its calls for metallb.io fail"
    return Finding(
        "error" if webhook.is_blocking else "warning",
        f"its Service {webhook.service} {problem}, {effect}",
        remedy,
        grade="follows",  # the configuration proves the cause
        about=webhook.title,
    )
