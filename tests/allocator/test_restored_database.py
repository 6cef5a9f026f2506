"""Tests a controller that goes on running while the API's database is restored from a backup.

`open_cluster` starts an in-process API server, and `open_controller` a controller.  `cluster.rest()` waits
until the controller has nothing left to write.
"""

from __future__ import annotations

import trio

from crier.kube.resources import SERVICES
from lab.api import FaultRule
from tests.allocator.clusters import open_cluster, open_controller
from tests.tools.virtual import on_virtual_clock
from tests.tools.waiting import until


@on_virtual_clock
async def test_a_write_that_the_backup_lacks_is_made_again() -> None:
    """The controller waits for the watch to deliver its write, but that version never comes."""
    async with open_cluster() as cluster, open_controller(cluster):

        async def has_address() -> bool:
            return b"192.0.2." in await cluster.api.get(SERVICES, "web", namespace="default")

        await cluster.add_service("web")
        await cluster.rest()
        backup = cluster.server.back_up()
        cluster.server.store.revision += 1000  # so that the restore sets the resource versions far back
        await cluster.add_service("later")
        await cluster.rest()
        # Cut the controller's watch of Services, so that it does not see its own next write.
        cluster.faults.set(FaultRule(verb="watch", resource="services", status=503))
        cluster.faults.drop_watches()
        await cluster.add_pool("lan", "192.0.2.0/29")
        await until(has_address)
        await trio.sleep(1)
        # The backup has `web` without an address, and no pool.
        cluster.server.restore(backup)
        cluster.faults.set()  # removes the rule
        cluster.faults.drop_watches()
        await cluster.add_pool("lan", "192.0.2.0/29")
        await until(has_address)
