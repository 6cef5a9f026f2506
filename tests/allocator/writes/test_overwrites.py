"""Tests the controller beside a client that undoes its writes: it pauses, and names the client.

`OverwriteDetector.find_pause` is called before each write, and counts the last write as undone if the same
content is needed again within `UNDO_WINDOW` seconds.  The second time, the status becomes shared.  From the
third time on (`MAX_UNDONE`), it returns a pause of 10 s that doubles up to 300 s.  A status is *shared* while
the controller keeps another client's entries in it (`keeps_foreign_addresses`).

`open_any_cluster` runs a test with the embedded API server on a virtual clock, and with a real
kube-apiserver.  `cluster.rest()` waits until the controller has nothing left to write.  `cluster.patch`
returns when the test's own watch has seen the patch.  `events_with(reason)` lists (object, message, count).
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
import trio

from allocator.writes import overwrites
from allocator.writes.overwrites import (
    FIRST_PAUSE,
    MAX_PAUSE,
    MAX_UNDONE,
    UNDO_WINDOW,
    OverwriteDetector,
    name_last_writer,
)
from crier.kube.client import PatchType
from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.announcement import REMOVED_BY
from crier.kube.resources import CONFIGURATION_STATES, SERVICES
from tests.allocator.clusters import SYSTEM, Cluster, open_controller
from tests.allocator.conftest import OpenCluster
from tests.tools.waiting import until

WRITE = ("default/s", ("192.0.2.0", "p"))
"""A Service, and the content of a write to it: address and pool."""


def test_the_third_undone_write_causes_a_pause_that_doubles() -> None:
    detector, now, pauses = OverwriteDetector(), 1000.0, []
    for _ in range(10):
        pause = detector.find_pause(*WRITE, now)
        if pause is not None:
            again = detector.find_pause(*WRITE, now)
            assert pause.is_new  # reported for the first time
            assert again is not None
            assert not again.is_new
            pauses.append(pause.until - now)
            now = pause.until
            assert detector.find_pause(*WRITE, now) is None
        detector.record_write(*WRITE, now)
        now += 0.1
    assert pauses == [FIRST_PAUSE * 2**n for n in range(5)] + [MAX_PAUSE] * 2  # before the writes 4 to 10
    assert detector.undone == 9  # all writes but the last


def test_other_writes_and_writes_that_lasted_cause_no_pause() -> None:
    detector, now = OverwriteDetector(), 1000.0
    for number in range(20):
        write = ("default/s", number % 2)  # each content differs from the last one
        assert detector.find_pause(*write, now) is None
        detector.record_write(*write, now)
        now += 0.1
    for _ in range(20):
        now += UNDO_WINDOW
        assert detector.find_pause(*write, now) is None
        detector.record_write(*write, now)


def test_a_status_is_shared_after_two_undone_writes_until_the_sharing_is_ended() -> None:
    detector, now = OverwriteDetector(), 1000.0
    for _ in range(2):
        assert not detector.keeps_foreign_addresses("default/s")
        detector.record_write(*WRITE, now)
        assert detector.find_pause(*WRITE, now) is None
    assert detector.keeps_foreign_addresses("default/s")
    assert detector.end_sharing() == {"default/s"}  # the next write removes the other client's entries again
    assert not detector.keeps_foreign_addresses("default/s")


def test_managed_fields_name_the_other_client() -> None:
    def document(*managers: tuple[str, str, str]) -> bytes:
        fields = [{"manager": name, "time": time, "subresource": sub} for name, time, sub in managers]
        return msgspec.json.encode({"metadata": {"managedFields": fields}})

    writers = (
        ("kubectl", "2026-01-01T00:00:09Z", ""),
        ("other-lb", "2026-01-01T00:00:09Z", "status"),
        ("crier", "2026-01-01T00:00:10Z", "status"),
        ("old", "2025-01-01T00:00:00Z", "status"),
    )
    # The latest writer but Crier is named, in a tie that of the status.  The owner of `ingress` beats both.
    assert name_last_writer(document(*writers)) == 'The client "other-lb"'
    owner = b'{"manager":"k3s","time":"2020-01-01T00:00:00Z","fieldsV1":{"f:status":{"f:ingress":{}}}},'
    assert name_last_writer(document(*writers).replace(b"[", b"[" + owner, 1)) == 'The client "k3s"'
    assert name_last_writer(document(("a\x1b[1m", "", ""))) == 'The client "a\\x1b[1m"'
    assert name_last_writer(document(writers[2])) == "Another client, which the API does not name,"
    assert name_last_writer(b"") == name_last_writer(document())


async def undo(cluster: Cluster, address: str) -> None:
    """Remove the controller's annotation, and write another address if one is given, after each write."""
    while True:
        await until(lambda: cluster.pool_of("s"))  # the annotation `ALLOCATED_FROM` is back
        pointer = ALLOCATED_FROM.replace("/", "~1")
        patch: list[dict[str, Any]] = [{"op": "remove", "path": f"/metadata/annotations/{pointer}"}]
        if address:
            balancer = {"ingress": [{"ip": address}]}
            patch.append({"op": "replace", "path": "/status/loadBalancer", "value": balancer})
        await cluster.patch(
            cluster.services, SERVICES, "s", patch,
            namespace="default", subresource="status", kind=PatchType.JSON, field_manager="other-lb",
        )  # fmt: skip


async def test_the_controller_stops_to_fight_and_names_the_other_client(
    open_any_cluster: OpenCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overwrites, "FIRST_PAUSE", overwrites.MAX_PAUSE)  # so no pause ends during the test
    for address in ("", "203.0.113.9"):
        async with open_any_cluster() as cluster, open_controller(cluster) as controller:
            await cluster.add_pool("one", "192.0.2.0/30")
            async with trio.open_nursery() as nursery:
                await cluster.add_service_and_wait("s")
                nursery.start_soon(undo, cluster, address)
                await until(lambda: cluster.events_with("StatusOverwritten"))
                ((name, message, _),) = cluster.events_with("StatusOverwritten")
                document = await cluster.api.get(SERVICES, "s", namespace="default")
                assert name == "s"
                if address:
                    assert message.startswith(f"{name_last_writer(document)} undid 3 writes")
                    # The Event can name the client only if the API server has put it into managedFields.
                    assert ("other-lb" in str(document)) == ('The client "other-lb"' in message)
                assert ("loadBalancerClass" in message) == bool(address)
                assert ("make it ignore" in message) != bool(address)
                assert (REMOVED_BY in str(dict(cluster.events.objects))) != bool(address)
                before = controller.updater.writes
                await cluster.rest()
                assert controller.updater.writes == before == 3  # no fourth write during the pause
                assert cluster.ips("s") == [address or "192.0.2.0"]  # the status stays as `undo` left it
                nursery.cancel_scope.cancel()


HOST_NAME = {"hostname": "web.example.org"}


def ingress(cluster: Cluster) -> list[dict[str, str]]:
    entries = cluster.services.objects["default/s"]["status"]["loadBalancer"].get("ingress") or []
    return [{key: each[key] for key in ("ip", "hostname") if key in each} for each in entries]


async def write_host_name(cluster: Cluster) -> None:
    await cluster.patch(
        cluster.services, SERVICES, "s", {"status": {"loadBalancer": {"ingress": [HOST_NAME]}}},
        namespace="default", subresource="status", field_manager="other-lb",
    )  # fmt: skip


async def insist_on_host_name(cluster: Cluster) -> None:
    while True:
        await until(lambda: HOST_NAME not in ingress(cluster))
        await write_host_name(cluster)


async def test_addresses_of_two_load_balancers_stay_in_one_status(open_any_cluster: OpenCluster) -> None:
    """The other one only writes if its host name is missing."""
    both = [{"ip": "192.0.2.0"}, HOST_NAME]
    async with (
        open_any_cluster() as cluster,
        open_controller(cluster) as controller,
        trio.open_nursery() as nursery,
    ):
        await cluster.add_pool("one", "192.0.2.0/30")
        await cluster.add_service_and_wait("s")
        nursery.start_soon(insist_on_host_name, cluster)
        await until(lambda: ingress(cluster) == both)
        await until(lambda: cluster.events_with("StatusShared"))
        ((_, message, _),) = cluster.events_with("StatusShared")
        assert '["192.0.2.0"] continues to work' in message
        before = controller.updater.writes
        await cluster.patch_service("s", {"metadata": {"labels": {"a": "b"}}})  # an unrelated change
        await cluster.rest()
        assert (ingress(cluster), controller.updater.writes) == (both, before)
        nursery.cancel_scope.cancel()


async def test_a_host_name_that_is_written_only_once_is_removed(open_any_cluster: OpenCluster) -> None:
    async with open_any_cluster() as cluster, open_controller(cluster):
        await cluster.add_pool("one", "192.0.2.0/30")
        await cluster.add_service_and_wait("s")
        await write_host_name(cluster)
        await until(lambda: ingress(cluster) == [{"ip": "192.0.2.0"}])


async def test_a_fight_about_the_configuration_state_ends(open_any_cluster: OpenCluster) -> None:
    """Another controller overwrites the result in the ConfigurationState each time."""
    async with open_any_cluster() as cluster, open_controller(cluster):
        await until(lambda: cluster.condition("poolReconcilerValid"))  # the controller has written its state
        for _ in range(MAX_UNDONE):
            await until(lambda: cluster.configuration_state().get("result") == "Valid")
            await cluster.patch(
                cluster.states, CONFIGURATION_STATES, "controller", {"status": {"result": "Unknown"}},
                namespace=SYSTEM, subresource="status",
            )  # fmt: skip
        unused = {"assigned": (0, 0), "available": (4, 0)}  # (IPv4, IPv6); these counters are still written
        for name, addresses in (("p", "192.0.2.0/30"), ("q", "198.51.100.0/30")):
            await cluster.add_pool(name, addresses)
            await until(lambda name=name: cluster.pool_counters(name) == unused)
        assert cluster.configuration_state()["result"] == "Unknown", "it wrote only the other statuses"


def test_the_pause_stays_at_its_limit_after_days_of_undone_writes() -> None:
    detector, now = OverwriteDetector(), 0.0
    for _ in range(2000):
        if pause := detector.find_pause(*WRITE, now):
            seconds, now = pause.until - now, pause.until
        detector.record_write(*WRITE, now)
    assert seconds == MAX_PAUSE
