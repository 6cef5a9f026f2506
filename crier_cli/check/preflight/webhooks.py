"""Finds the webhook configurations that a migration from MetalLB to Crier must delete.  Does no I/O.

They are recognized by their rules and their server, because their name differs between MetalLB's versions.  A
webhook `is_dedicated` if it covers only MetalLB's resources, and `is_blocking` if a failed call refuses the
change.  "The steps" are the migration script that `crier check --cluster` prints.
"""

from __future__ import annotations

from collections.abc import Iterator

from crier.diagnosis.checks.webhooks import find_unserved_webhooks
from crier.kube.model.webhooks import Webhook
from crier_cli.check.preflight.findings import ClusterFinding
from crier_cli.check.preflight.snapshot import Snapshot


def find_metallb_webhooks(snapshot: Snapshot) -> list[Webhook]:
    """Return the webhooks whose server is MetalLB's controller, or a deleted Service of its namespace."""
    controller = snapshot.workloads.get("controller")
    labels = controller.spec["template"].get("metadata", {}).get("labels", {}) if controller else {}

    def is_of_metallb(webhook: Webhook) -> bool:
        if not webhook.is_dedicated or not webhook.service.startswith(f"{snapshot.namespace}/"):
            return False
        service = snapshot.services.get(webhook.service)
        return service is None or (bool(service.selector) and service.selector.items() <= labels.items())

    return list(filter(is_of_metallb, snapshot.surroundings.webhooks))


def check_webhooks(snapshot: Snapshot) -> Iterator[ClusterFinding]:
    """Yield the webhooks for MetalLB's resources that have no server now."""
    deleted = find_metallb_webhooks(snapshot)
    unserved = find_unserved_webhooks(snapshot.surroundings.webhooks, snapshot.services, snapshot.slices)
    for webhook, finding in unserved:
        if webhook in deleted:
            yield ClusterFinding("warning", webhook.title, finding.text, "the steps below delete it")
        else:
            yield ClusterFinding(
                "error" if webhook.is_blocking else "warning",
                webhook.title,
                finding.text,
                str(finding.remedy),
            )
