"""Has the steps that migrations and updates share."""

from __future__ import annotations

import signal

import trio

from crier.kube.model.node import EXCLUDE_LABEL
from lab.cluster import Programs
from lab.rest import Rest
from lab.services import NAMESPACE
from tests.e2e.migration.stage import Stage
from tests.tools.waiting import PATIENCE, eventually


async def label(stage: Stage, node: str, value: str | None) -> None:
    change = {"metadata": {"labels": {EXCLUDE_LABEL: value}}}
    await trio.to_thread.run_sync(stage.cluster.kubelet.api.merge, f"/api/v1/nodes/{node}", change)


async def change_controller(stage: Stage, programs: Programs, addresses: dict[str, list[str]]) -> None:
    """Replace the controller.  Check that no address changes, and that a new Service gets an address."""
    cluster = stage.cluster
    old = cluster.processes.all["controller"]
    old.expected = True
    old.send(signal.SIGTERM)
    await old.wait(PATIENCE)
    cluster.programs = programs
    await cluster.start_controller()
    api: Rest = cluster.kubelet.api
    path = f"/api/v1/namespaces/{NAMESPACE}/services"
    name = f"after-{cluster.processes.all['controller'].pid}"
    spec = {"type": "LoadBalancer", "ports": [{"port": 80}], "clusterIP": "10.96.77.77"}
    await trio.to_thread.run_sync(api.create, path, {"metadata": {"name": name}, "spec": spec})

    async for attempt in eventually(KeyError):
        with attempt:
            new = [
                entry["ip"]
                for entry in api.request("GET", f"{path}/{name}")["status"]["loadBalancer"]["ingress"]
            ]
            assert new
    assert new[0] not in {address for those in addresses.values() for address in those}
    assert cluster.kubelet.addresses() == addresses
    await trio.to_thread.run_sync(api.delete, f"{path}/{name}")
