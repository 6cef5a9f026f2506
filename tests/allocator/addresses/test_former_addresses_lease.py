"""Tests that the address of a deleted Service is reserved for it, also after a restart of the controller.

The controller stores such reservations in an annotation of a Lease.  `open_any_cluster` runs a test with the
embedded API server on a virtual clock, and with a real kube-apiserver.  `open_controller` runs a controller.
`cluster.ips(name)` reads a Service's status.
"""

from __future__ import annotations

from ipaddress import ip_address

import trio
from hypothesis import given
from hypothesis import strategies as st

from allocator.addresses.former import ANNOTATION
from allocator.addresses.former_lease import MAX_STORED, NAME, decode, encode
from allocator.addresses.reservations import Reservation, State
from crier.kube.model.wire import MetaWire, decode_meta
from crier.kube.resources import LEASES, SERVICES
from crier.kube.watch import Mirror, watch
from tests.allocator.clusters import SYSTEM, open_controller
from tests.allocator.conftest import OpenCluster
from tests.tools.waiting import until


async def test_a_deleted_service_gets_its_address_from_the_next_controller(
    open_any_cluster: OpenCluster,
) -> None:
    # The metadata of all Leases, which `watch` keeps up to date.
    leases = Mirror(decode_meta)
    async with open_any_cluster() as cluster, trio.open_nursery() as nursery:
        await nursery.start(watch, cluster.api, LEASES, leases, lambda: None)
        await cluster.add_pool("one", "192.0.2.0/29")
        async with open_controller(cluster):
            for name in ("a", "b", "c"):
                await cluster.add_service_and_wait(name)
            before = cluster.ips("b")
            await cluster.api.delete(SERVICES, "b", namespace="default")
            await until(lambda: "default/b=" in find_stored(leases))
        async with open_controller(cluster):
            await cluster.add_service_and_wait("new")
            assert cluster.ips("new") != before
            await cluster.add_service_and_wait("b")
            assert cluster.ips("b") == before
        nursery.cancel_scope.cancel()


def find_stored(leases: Mirror[MetaWire]) -> str:
    """Return the annotation, whose entries look like `default/b=192.0.2.1 until TIME`."""
    lease = leases.objects.get(f"{SYSTEM}/{NAME}")
    return (lease.annotations or {}).get(ANNOTATION, "") if lease else ""


def test_the_newest_reservations_are_stored() -> None:
    oldest_first = [
        Reservation(f"n/s{n}", (ip_address("192.0.2.1"),), 1e9 + n, State.REMEMBERED) for n in range(2000)
    ]
    assert list(decode(encode(oldest_first))) == oldest_first[::-1][:MAX_STORED]


@given(
    st.text()
    | st.lists(st.sampled_from(["n/s", "=", ";", "192.0.2.1", ",", " until ", "2026-01-01"])).map("".join)
)
def test_any_text_can_be_read(text: str) -> None:
    for each in decode(text):
        assert decode(encode([each]))
