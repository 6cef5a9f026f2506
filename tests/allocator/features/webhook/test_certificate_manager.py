"""Tests when the controller starts the child process that checks and renews the webhook's certificate."""

from allocator.features.webhook.certificate_manager import CertificateManager
from crier.kube.resources import SECRETS
from tests.allocator.clusters import SYSTEM, open_cluster
from tests.allocator.fakes import CertificateProgram
from tests.tools.virtual import step_wall_clock, with_seeds


@with_seeds(1)
async def test_the_certificate_is_checked_only_after_a_change_of_the_secret_or_the_date(monkeypatch):
    program = CertificateProgram(monkeypatch)
    async with open_cluster() as cluster:
        manager = CertificateManager(cluster.api, namespace=SYSTEM, secret="webhook", service="webhook")
        first = await manager.ensure_certificate()
        step_wall_clock(30)
        assert (await manager.ensure_certificate(), program.runs) == (first, 1)
        await cluster.api.patch(SECRETS, "webhook", {"data": {"tls.crt": ""}}, namespace=SYSTEM)
        repaired = await manager.ensure_certificate()
        step_wall_clock(300 * 86400)
        renewed = await manager.ensure_certificate()
        assert len({first, repaired, renewed}) == program.runs == 3
