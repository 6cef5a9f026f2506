"""Writes this node's claims and addresses into its Lease.  Without `--egress`, cleans up after it."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

import trio

from crier.kube import resources
from crier.kube.client import Api
from crier.kube.model.names import speaker_name
from crier.kube.model.node_facts import EGRESS_PORTS_ANNOTATION, LAN_ADDRESSES_ANNOTATION, NodeFacts
from crier.kube.watch import Mirror
from crier.ops import logs
from speaker.controlplane.status.writers import WATCH_TIMEOUT, Writer
from speaker.features.persistence.kernel import leftovers
from speaker.installation import Installation
from speaker.settings import Settings

log = logs.get(__name__)


class _Annotations(NamedTuple):
    claims: str | None = None
    """With `--egress`, None until the speaker knows its pods."""
    lan_addresses: str = ""


class ClaimsWriter(Writer):
    """The task that publishes this node's source port claims in its Lease."""

    kind = resources.LEASES.kind

    def __init__(
        self, api: Api, settings: Settings, records: Mirror[NodeFacts], on_error: Callable[[str], None]
    ) -> None:
        super().__init__(api, settings, on_error)
        self._settings, self._records = settings, records
        self._wanted = _Annotations()
        self._sent = _Annotations(), -math.inf

    def publish(self, claims: str, lan_addresses: str) -> None:
        if (wanted := _Annotations(claims, lan_addresses)) != self._wanted:
            self._wanted = wanted
            self.wake()

    async def write(self) -> float:
        name = speaker_name(self._node)
        record = self._records.objects.get(f"{self._namespace}/{name}")  # `NodeLeaseWriter` creates it
        wanted, (sent, awaited_until) = self._wanted, self._sent
        if record is None or (self._settings.egress and wanted.claims is None):
            return math.inf
        if trio.current_time() < awaited_until:  # the record may be older than the last write
            if wanted == sent:
                return awaited_until
        elif wanted == (record.egress_ports, record.lan_addresses):
            return math.inf
        if wanted.claims is None:
            await trio.to_thread.run_sync(
                _clean_up, Installation.of(self._settings), record.egress_ports or ""
            )
        annotations = {
            EGRESS_PORTS_ANNOTATION: wanted.claims,
            LAN_ADDRESSES_ANNOTATION: wanted.lan_addresses or None,
        }
        patch = {"metadata": {"annotations": annotations}}
        await self._api.patch(resources.LEASES, name, patch, namespace=self._namespace)
        self._sent = wanted, trio.current_time() + WATCH_TIMEOUT
        return self._sent[1]


def _clean_up(installation: Installation, claims: str) -> None:
    from crier.kube.model.egress_ports import parse_claims
    from speaker.features.egress import flows

    leftovers.remove_egress_table(installation)
    try:
        flows.delete_all(parse_claims(claims))
    except OSError as problem:
        log.warning("egress_flows_not_ended", error=problem)
    log.info("egress_removed")
