"""Runs the webhooks' server, unless `--webhook-mode` is `disabled`.

Every replica of the controller does this, not only the leader, because the webhooks change no Services.
"""

from __future__ import annotations

from allocator.feature import Leadership, ReplicaFeature
from allocator.features.webhook.app import serve_webhook
from crier.ops.http.tls import Tls


class Webhooks(ReplicaFeature):
    """Serves the admission and conversion webhooks with the controller's settings."""

    async def run(self, leadership: Leadership) -> None:  # noqa: ARG002
        settings = self._settings
        await serve_webhook(
            self._api,
            Tls(settings.tls_min_version, settings.tls_cipher_suites),
            namespace=settings.namespace,
            port=settings.webhook_port,
            secret=settings.webhook_secret,
            service=settings.webhook_service,
            directory=settings.webhook_cert_dir,
        )
