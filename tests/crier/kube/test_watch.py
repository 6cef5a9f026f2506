"""Tests that `watch` keeps a `Mirror`, the local copy of all objects of a kind, in step with the API.

`open_embedded` starts an in-process API server, with four namespaces and the Service default/kubernetes.  Its
`faults` fail and count requests, `drop_watches` ends the open watches, and `forget_history` makes a resumed
one get 410 Gone.  `watch` counts as started after its first list, and reopens a watch that has had no data
for `max_silence`.  `Change(key, None)` is a deletion, and with a third argument an object that cannot be
decoded.  `apply` returns whether the copy has changed.  With `keep_changes`, `take_changes` returns the keys
that have changed since its last call.
"""

from __future__ import annotations

import functools
import random
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from crier.kube import pages
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.errors import DecodeError
from crier.kube.model.namespace import Namespace
from crier.kube.model.service import Service
from crier.kube.model.wire import decode_meta
from crier.kube.resources import NAMESPACES, SERVICES
from crier.kube.selected_labels import SelectedLabels
from crier.kube.transport import Transport
from crier.kube.watch import MAX_DELETED, Mirror, watch
from crier.kube.watch_events import Change, EventDecoder, version_number
from crier.ops.clock import monotonic
from crier.ops.pacing import backoff_seconds
from lab.api import FaultRule, Faults
from tests.tools.virtual import on_virtual_clock
from tests.tools.virtual.api import open_embedded
from tests.tools.waiting import PATIENCE, until


@dataclass
class Watched:
    """A `Mirror`, and a list of its keys at each call of `changed`."""

    api: Api
    faults: Faults
    mirror: Mirror[Namespace] = field(default_factory=lambda: Mirror(Namespace.decode, keep_changes=True))
    states: list[frozenset[str]] = field(default_factory=list)

    def changed(self) -> None:
        self.states.append(frozenset(self.mirror.objects))

    async def until_has(self, *names: str) -> None:
        await until(lambda: set(self.mirror.objects), lambda keys: keys >= set(names))

    async def has_opened_watches(self, count: int) -> None:
        await until(lambda: self.faults.counted["watch namespaces"], lambda opened: opened >= count)

    async def create(self, name: str, **labels: str) -> None:
        body = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}
        await self.api.create(NAMESPACES, body)


@asynccontextmanager
async def open_watched(mirror: Mirror[Namespace] | None = None, **options: Any) -> AsyncIterator[Watched]:
    async with open_embedded() as lab:
        watched = Watched(lab.connect(), lab.faults, mirror or Mirror(Namespace.decode, keep_changes=True))
        async with trio.open_nursery() as nursery:
            start = functools.partial(watch, **options)
            await nursery.start(start, watched.api, NAMESPACES, watched.mirror, watched.changed)
            yield watched
            nursery.cancel_scope.cancel()
        watched.api.close()


async def test_list_then_watch() -> None:
    began = monotonic()
    async with open_watched() as watched:
        assert watched.mirror.synced
        assert {"default", "kube-system"} <= watched.mirror.objects.keys()
        assert len(watched.states) == 1, "one call for the whole first list"
        await watched.create("new")
        await watched.until_has("new")
        await watched.api.patch(NAMESPACES, "new", {"metadata": {"labels": {"a": "b"}}})
        await until(lambda: watched.mirror.objects["new"].labels.get("a") == "b")
        await watched.api.delete(NAMESPACES, "new")
        await until(lambda: "new" not in watched.mirror.objects)
        change_times = watched.mirror.take_change_times()  # empties the same set as `take_changes`
        assert {"new", "default"} <= change_times.keys()
        assert all(began <= received_at <= monotonic() for received_at in change_times.values())
        assert watched.mirror.take_changes() == set()


@on_virtual_clock
async def test_a_list_of_many_pages() -> None:
    async with open_embedded() as lab:
        api = lab.connect()
        for number in range(23):
            await api.create(
                NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": f"n{number:02}"}}
            )
        pages = [page async for page in api.list_pages(NAMESPACES, limit=10)]
        assert [len(page.items) for page in pages] == [10, 10, 7]
        names = [Namespace.decode(bytes(item)).name for page in pages for item in page.items]
        assert len(set(names)) == 27
        api.close()


@on_virtual_clock
async def test_a_list_of_large_objects_has_small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """500 objects of 1.5 MiB would not fit into memory, and every user can create them."""
    monkeypatch.setattr(pages, "MAX_PAGE", 20_000)  # bytes; only a page with a single object may be larger
    async with open_embedded() as lab:
        api = lab.connect()
        for number in range(40):
            metadata = {"name": f"n{number:02}", "labels": {"x": "y" * (9000 if number < 10 else 1)}}
            await api.create(NAMESPACES, {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        found = [page async for page in api.list_pages(NAMESPACES)]
        assert all(len(page.items) == 1 or sum(map(len, map(bytes, page.items))) <= 20_000 for page in found)
        assert max(len(page.items) for page in found) > 5, "the pages of small objects grow again"
        assert len({Namespace.decode(bytes(item)).name for page in found for item in page.items}) == 44
        mirror = Mirror(Namespace.decode)
        async with trio.open_nursery() as nursery:
            await nursery.start(watch, api, NAMESPACES, mirror, lambda: None)
            assert len(mirror.objects) == 44
            nursery.cancel_scope.cancel()
        api.close()


def test_no_page_of_ordinary_endpoint_slices_is_fetched_in_vain() -> None:
    item = b'"%s"' % (b"x" * 30_000)  # the size of a slice with 100 pods

    def request(*_, query, max_size, timeout):
        assert len(item) * int(query["limit"]) <= max_size
        return b'{"metadata":{},"items":[%s]}' % b",".join([item] * int(query["limit"]))

    pager = pages.Pager(SimpleNamespace(request=request), "/", timeout=1)
    assert [len(pager.fetch().items) >= 100 for _ in range(2)] == [True, True]


@on_virtual_clock
async def test_labels_are_read_when_a_selector_needs_them() -> None:
    """To save memory, only labels named in `keep_keys` are kept.  It returns False while it lists again."""
    labels = SelectedLabels()
    async with open_watched(mirror=labels.mirror(Namespace.decode, keep_changes=True)) as watched:
        await watched.create("a", team="blue", zone="x")
        await watched.until_has("a")
        assert labels.keep_keys([])
        assert dict(watched.mirror.objects["a"].labels) == {}
        watched.mirror.take_changes()
        assert not labels.keep_keys(["team"]), "the objects must be read first"
        await until(lambda: labels.keep_keys(["team"]))
        assert dict(watched.mirror.objects["a"].labels) == {"team": "blue"}
        assert watched.mirror.take_changes() == {"a"}
        await watched.create("b", team="red", zone="x")
        await watched.until_has("b")
        assert dict(watched.mirror.objects["b"].labels) == {"team": "red"}
        assert not labels.keep_keys(["color"])
        await until(lambda: labels.keep_keys(["color"]))


@on_virtual_clock
async def test_a_new_list_after_410_gone_keeps_the_objects() -> None:
    """The local copy is compared with the new list.  So no object disappears for a moment."""
    async with open_watched() as watched:
        await watched.create("a")
        await watched.create("b")
        await watched.until_has("a", "b")
        watched.states.clear()
        watched.faults.set(FaultRule(verb="watch", status=503))  # while there is no watch
        watched.faults.drop_watches()
        await watched.api.delete(NAMESPACES, "a")
        await watched.create("c")
        watched.faults.forget_history()
        watched.faults.set()  # removes the rule
        await watched.until_has("c")
        await until(lambda: "a" not in watched.mirror.objects)
        assert all("b" in state and "default" in state for state in watched.states)
        assert watched.mirror.synced
        assert watched.faults.counted["list namespaces"] >= 2


@pytest.fixture
def listed(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The continue token of each fetched page.  So [""] means one list of all objects, with one page."""
    tokens: list[str] = []
    fetch = pages.Pager.fetch

    def record(pager: pages.Pager, token: str = "") -> pages.Page:
        tokens.append(token)
        return fetch(pager, token)

    monkeypatch.setattr(pages.Pager, "fetch", record)
    return tokens


@pytest.mark.parametrize("is_reset", [True, False], ids=["reset", "a proxy keeps the connection"])
@on_virtual_clock
async def test_a_restored_database_is_read_again(is_reset: bool) -> None:
    async with open_embedded() as lab, trio.open_nursery() as nursery:
        watched = Watched(lab.connect(), lab.faults)
        await nursery.start(
            functools.partial(watch, max_silence=10.0),
            watched.api,
            NAMESPACES,
            watched.mirror,
            watched.changed,
        )
        backup = lab.back_up()
        lab.store.revision += 1000  # so that the restore sets the versions far back
        await watched.create("later")
        await watched.until_has("later")
        lab.restore(backup)
        if is_reset:
            lab.faults.drop_watches()
        await watched.create("new")
        await trio.sleep(2 if is_reset else 12)  # without a reset, `max_silence` must pass
        assert watched.mirror.objects.keys() & {"later", "new"} == {"new"}
        await watched.create("later")
        await watched.until_has("later")
        assert watched.mirror.restores == 1  # counts the lists whose version was lower than a known one
        nursery.cancel_scope.cancel()


async def test_a_broken_watch_continues_from_its_version(listed: list[str]) -> None:
    async with open_watched() as watched:
        for number in range(5):
            watched.faults.drop_watches()
            await watched.create(f"n{number}")
        await watched.until_has(*(f"n{number}" for number in range(5)))
        assert listed == [""], "nothing was listed again"


async def test_a_restarted_watch_has_a_new_connection_and_misses_nothing() -> None:
    async with open_watched() as watched:
        for number in range(5):
            await watched.create(f"n{number}")
            await watched.until_has(f"n{number}")
            watched.api.restart_watches()
            await watched.has_opened_watches(number + 2)  # the first, and one for each restart
        await watched.create("last")
        await watched.until_has("last")
        assert watched.faults.counted["watch namespaces"] == 6
        assert watched.faults.counted["list namespaces"] == 1, "nothing was listed again"


@on_virtual_clock
async def test_the_api_is_unavailable_at_the_start() -> None:
    async with open_embedded() as lab:
        watched = Watched(lab.connect(), lab.faults)
        lab.faults.set(
            FaultRule(verb="list", status=503, times=2), FaultRule(verb="watch", status=500, times=2)
        )
        async with trio.open_nursery() as nursery:
            with trio.fail_after(PATIENCE):
                await nursery.start(watch, watched.api, NAMESPACES, watched.mirror, watched.changed)
            await watched.create("late")
            await watched.until_has("late")
            nursery.cancel_scope.cancel()


@on_virtual_clock
async def test_retry_after_is_respected() -> None:
    async with open_embedded() as lab:
        watched = Watched(lab.connect(), lab.faults)
        lab.faults.set(FaultRule(verb="list", status=429, retry_after=7, times=1))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, watched.api, NAMESPACES, watched.mirror, watched.changed)
            await trio.sleep(7)
            assert lab.faults.counted["list namespaces"] == 1
            await trio.sleep(1)
            assert watched.mirror.synced
            nursery.cancel_scope.cancel()


@on_virtual_clock
async def test_a_quiet_watch_is_opened_again_without_delay(listed: list[str]) -> None:
    """An API server sends no bookmarks if its etcd sends no progress notifications."""
    async with open_watched(max_silence=10.0) as watched:
        await trio.sleep(201)
        assert watched.faults.counted["watch namespaces"] in range(
            21, 27
        )  # the first, and one every 8 to 10 s
        await watched.create("still-here")
        await watched.until_has("still-here")
        assert listed == [""]


@on_virtual_clock
async def test_only_after_a_silence_must_the_server_end_a_watch_early(monkeypatch) -> None:
    """The client can end a watch only by closing its connection.  The API sends a bookmark at the end."""
    durations, stream = [], Transport.stream

    def record(transport, path, *, query, timeout):
        durations.append(int(query["timeoutSeconds"]))
        return stream(transport, path, query=query, timeout=timeout)

    monkeypatch.setattr(Transport, "stream", record)
    async with open_watched(max_silence=40.0):
        await trio.sleep(85)
    assert [seconds < 40 for seconds in durations] == [False, True, False]


async def test_a_real_connection_without_data_is_opened_again(listed: list[str]) -> None:
    async with open_watched(max_silence=0.05) as watched:
        await until(lambda: watched.faults.counted.get("watch namespaces", 0) >= 3)
        await watched.create("still-here")
        await watched.until_has("still-here")
        assert listed == [""]


@on_virtual_clock
async def test_connections_that_a_proxy_ends_never_add_up_to_a_long_delay() -> None:
    """A watch that was open for a while counts as a success, even if it has received no event."""
    async with open_watched() as watched:
        for number in range(1, 12):
            await trio.sleep(2)  # enough for the first pauses of the backoff, but not for the later ones
            assert (watched.mirror.connected, watched.faults.counted["watch namespaces"]) == (True, number)
            watched.faults.drop_watches()


async def test_a_watch_is_cancelled_at_once() -> None:
    """The watch's thread also ends, although it waits for data."""
    async with open_embedded() as lab:
        watched = Watched(lab.connect(), lab.faults)
        async with trio.open_nursery() as nursery:
            await nursery.start(watch, watched.api, NAMESPACES, watched.mirror, watched.changed)
            await watched.create("a")
            await watched.until_has("a")
            assert is_watching()
            nursery.cancel_scope.cancel()
        await until(lambda: not is_watching())


def is_watching() -> bool:
    return any(thread.name == "watch namespaces" for thread in threading.enumerate())


@on_virtual_clock
async def test_a_malformed_object_keeps_its_last_good_state() -> None:
    def decode(data: bytes) -> Namespace:
        found = Namespace.decode(data)
        if "bad" in found.labels:
            raise DecodeError("it is bad")
        return found

    async with open_watched(Mirror(decode, keep_changes=True)) as watched:
        await watched.create("x", good="yes")
        await watched.until_has("x")
        await watched.api.patch(NAMESPACES, "x", {"metadata": {"labels": {"bad": "yes"}}})
        await until(lambda: "x" in watched.mirror.errors)
        assert watched.mirror.objects["x"].labels["good"] == "yes"
        assert dict(watched.mirror.errors) == {"x": "it is bad"}
        await watched.api.patch(NAMESPACES, "x", {"metadata": {"labels": {"bad": None}}})
        await until(lambda: not watched.mirror.errors)


@on_virtual_clock
async def test_selectors_reach_the_api() -> None:
    async with open_embedded() as lab:
        watched = Watched(lab.connect(), lab.faults)
        await watched.create("in", pick="me")
        await watched.create("out")
        async with trio.open_nursery() as nursery:
            start = functools.partial(watch, label_selector="pick=me")
            await nursery.start(start, watched.api, NAMESPACES, watched.mirror, watched.changed)
            assert watched.mirror.objects.keys() == {"in"}
            await watched.create("too", pick="me")
            await watched.until_has("too")
            assert watched.mirror.objects.keys() == {"in", "too"}
            nursery.cancel_scope.cancel()


# ------------------------------------------------------------------------- without a network


def namespace(name: str, version: str = "1", **labels: str) -> Namespace:
    return Namespace(name=name, labels=labels)


def test_applying_the_same_state_again_is_no_change() -> None:
    mirror: Mirror[Namespace] = Mirror(Namespace.decode)
    assert mirror.apply(Change("a", namespace("a")))
    assert not mirror.apply(Change("a", namespace("a")))
    assert mirror.apply(Change("a", namespace("a", x="y")))
    assert mirror.apply(Change("a", None, "broken"))
    assert not mirror.apply(Change("a", None, "broken"))
    assert mirror.objects["a"].labels == {"x": "y"}
    assert mirror.apply(Change("a", namespace("a", x="y"))), "the error is gone: that is a change"
    assert mirror.apply(Change("a", None))
    assert not mirror.apply(Change("a", None))
    with pytest.raises(RuntimeError):  # it has no `keep_changes`
        mirror.take_changes()
    with pytest.raises(TypeError):
        mirror.objects["b"] = namespace("b")  # type: ignore[index]


def test_a_change_has_the_time_of_its_first_event() -> None:
    mirror: Mirror[Namespace] = Mirror(Namespace.decode, keep_changes=True)
    mirror.apply(Change("a", namespace("a")), received_at=1.0)
    mirror.apply(Change("b", namespace("b")), received_at=2.0)
    mirror.apply(Change("a", namespace("a", x="y")), received_at=3.0)
    assert mirror.take_change_times() == {"a": 1.0, "b": 2.0}
    mirror.apply(Change("a", None), received_at=4.0)
    assert mirror.take_change_times() == {"a": 4.0}


def test_objects_missing_in_a_new_list_are_removed() -> None:
    mirror: Mirror[Namespace] = Mirror(Namespace.decode)
    for name in "abc":
        mirror.apply(Change(name, namespace(name)))
    mirror.apply(Change("d", None, "broken"))
    assert mirror.remove_except({"a", "c"})
    assert mirror.objects.keys() == {"a", "c"}
    assert not mirror.errors
    assert not mirror.remove_except({"a", "c", "z"})


def event(kind: str, name: str, version: int) -> bytes:
    return msgspec.json.encode(
        {"type": kind, "object": {"metadata": {"name": name, "resourceVersion": str(version)}}}
    )


@settings(max_examples=200, deadline=None)
@given(st.data())
def test_repeated_and_late_events_change_nothing(data: st.DataObject) -> None:
    """The local copy has the newest state in the end, in whatever order the events arrive."""
    history: list[bytes] = []
    alive: dict[str, int] = {}
    for version in range(1, data.draw(st.integers(1, 12)) + 1):
        name = data.draw(st.sampled_from("abc"))
        if name in alive and data.draw(st.booleans()):
            del alive[name]
            history.append(event("DELETED", name, version))
        else:
            history.append(event("MODIFIED" if name in alive else "ADDED", name, version))
            alive[name] = version
    again = data.draw(st.lists(st.sampled_from(history), max_size=8))
    lines = data.draw(st.permutations(history + again))
    mirror: Mirror[int] = Mirror(lambda raw: version_number(decode_meta(raw).resource_version))
    for line in lines:
        changes, _, _ = EventDecoder(mirror.decode).decode_events([line])
        for change in changes:
            mirror.apply(change)
    assert mirror.objects == alive


def test_a_list_may_have_lower_versions() -> None:
    """The versions decrease when the API's database is restored from a backup."""
    mirror: Mirror[int] = Mirror(int)
    mirror.apply(Change("a", 1, version=9))
    assert not mirror.apply(Change("a", 2, version=3))  # a late event of the watch
    assert mirror.apply(Change("a", 2, version=3), listed=True)  # the same from a new list
    assert mirror.apply(Change("a", 4, version=4))


def test_memory_of_deleted_objects_is_limited() -> None:
    """The mirror remembers the versions of deleted objects, to recognize late events."""
    mirror: Mirror[int] = Mirror(int)
    for number in range(3 * MAX_DELETED):
        mirror.apply(Change(str(number), 1, version=2 * number + 1))
        mirror.apply(Change(str(number), None, version=2 * number + 2))
    assert len(mirror._versions) <= MAX_DELETED


@pytest.mark.parametrize("text", [None, "", "-1", "1.5", "0x1", "9" * 5000, "\u0661"])
def test_malformed_versions(text: str | None) -> None:
    assert version_number(text) == 0  # stands for an unknown resourceVersion


LINES = st.binary(max_size=60) | st.fixed_dictionaries(
    {
        "type": st.sampled_from(["ADDED", "MODIFIED", "DELETED", "BOOKMARK", "ERROR", "x"]) | st.integers(),
        "object": st.none()
        | st.integers()
        | st.fixed_dictionaries(
            {},
            optional={
                "metadata": st.fixed_dictionaries(
                    {},
                    optional={
                        "name": st.text(max_size=3) | st.none(),
                        "namespace": st.sampled_from(["", "n"]),
                        "resourceVersion": st.sampled_from(["1", "2"]) | st.integers(),
                    },
                ),
                "code": st.integers() | st.text(max_size=3),
                "reason": st.sampled_from(["Gone", "Expired"]),
            },
        ),
    }
).map(msgspec.json.encode)


@settings(max_examples=150, deadline=None)
@given(st.lists(LINES, max_size=6))
def test_any_bytes_can_be_decoded_as_events(lines: list[bytes]) -> None:
    changes, version, error = EventDecoder(Service.decode).decode_events(lines)
    assert all(change.key for change in changes)
    assert isinstance(version, str)
    assert error is None or isinstance(error, ApiError)


def test_backoff_doubles_up_to_its_limit() -> None:
    rng = random.Random(7)
    for failures, ceiling in [(1, 0.1), (2, 0.2), (3, 0.4), (8, 12.8), (9, 25.6), (10, 30.0), (10_000, 30.0)]:
        waits = [backoff_seconds(failures, rng) for _ in range(200)]  # random, from half the ceiling up
        assert ceiling / 2 <= min(waits)
        assert max(waits) <= ceiling
        assert len(set(waits)) > 100


@on_virtual_clock
async def test_keys_contain_the_namespace() -> None:
    async with open_embedded() as lab:
        api, mirror = lab.connect(), Mirror(Service.decode)
        async with trio.open_nursery() as nursery:
            await nursery.start(watch, api, SERVICES, mirror, lambda: None)
            assert "default/kubernetes" in mirror.objects
            nursery.cancel_scope.cancel()
        api.close()
