"""Tests the controller and the speakers' plans beside an operator that removes annotations.

The Services `a` and `b` share an address.  The controller, and each speaker's watches and planner, are real.
The test writes the ServiceL2Statuses.  Speakers plan only when asked, like ones that are too busy to see the
annotation before it is gone again.  A VIP moves if and only if `placed_on` in their plans changes.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, closing
from math import inf

import pytest
import trio

from allocator.controller import Controller
from allocator.placement.displaced import SETTLE_DELAY
from allocator.writes import service_writer
from crier.election.candidates import ServiceOptions
from crier.kube.events import Recorder
from crier.kube.model import states
from crier.kube.model.annotations import ALLOCATED_FROM, NODE_ANNOTATION
from crier.kube.model.service import Service
from crier.kube.resources import SERVICE_L2_STATUSES, SERVICES
from crier.kube.watch import Mirror, watch
from crier.ops.pacing import Wakeup
from speaker.controlplane.cluster.watches import Listeners, Watches
from speaker.controlplane.l2.plan import L2Planner
from speaker.controlplane.status.service_statuses import L2_STATUS, new_object, status_patch
from tests.speaker.controlplane.lab import NODES, SPACE, Cluster, open_cluster, settings
from tests.tools.virtual import on_virtual_clock

KEYS = ("default/a", "default/b")
SHARING = {"metallb.io/allow-shared-ip": "key"}


class Story:
    def __init__(self, cluster: Cluster, nursery: trio.Nursery) -> None:
        self.cluster, self.nursery = cluster, nursery
        self.owner = NODES[0]
        self.scopes: dict[str, trio.CancelScope] = {}
        self.speakers: dict[str, tuple[Watches, L2Planner]] = {}

    @property
    def other(self) -> str:
        return NODES[self.owner == NODES[0]]

    def find_placed_nodes(self) -> set[str]:
        plans = [planner.plan(watches.view(None)) for watches, planner in self.speakers.values()]
        return {plan.services[key].placed_on for plan in plans for key in KEYS}

    async def _run(self, name: str, task_status: trio.TaskStatus[None]) -> None:
        if name in self.scopes:
            self.scopes[name].cancel()
        with trio.CancelScope() as self.scopes[name], closing(self.cluster.connect()) as api:
            if name in NODES:
                watches = Watches(settings(name))
                self.speakers[name] = watches, L2Planner(name, ServiceOptions())
                await watches.run(api, Listeners(*[lambda: None] * 6), task_status=task_status)
            else:
                self.controller = Controller(
                    api, Recorder(api, name), namespace=SPACE, options=ServiceOptions()
                )
                await self.controller.run(task_status=task_status)

    async def remove_annotations(self, kept: Collection[str], delay: float) -> None:
        api, services, changed = self.cluster.api, Mirror(Service.decode), Wakeup()
        self.nursery.start_soon(watch, api, SERVICES, services, changed.set)
        while True:
            await changed.wait(inf)
            await trio.sleep(delay)
            for service in list(services.objects.values()):
                if unknown := service.annotations.keys() - {*kept, *SHARING}:
                    patch = {"metadata": {"annotations": dict.fromkeys(unknown)}}
                    await api.patch(SERVICES, service.name, patch, namespace="default")

    async def withdraw(self) -> None:
        for status in await self.cluster.list_objects(SERVICE_L2_STATUSES, SPACE):
            await self.cluster.api.delete(SERVICE_L2_STATUSES, status["metadata"]["name"], namespace=SPACE)

    async def announce(self, node: str) -> None:
        self.owner = node
        await self.withdraw()
        for key in KEYS:
            body = new_object(L2_STATUS, key, node, None) | status_patch(L2_STATUS, key, node, ())
            await self.cluster.make(SERVICE_L2_STATUSES, key[-1], SPACE, **body)
        await trio.sleep(SETTLE_DELAY + 2)

    async def report(self, annotations: dict[str, str]) -> None:
        for key in KEYS:
            patch = {"metadata": {"annotations": annotations}}
            await self.cluster.api.patch(SERVICE_L2_STATUSES, key[-1], patch, namespace=SPACE)
        await trio.sleep(2)

    async def offer_handover(self) -> None:
        await self.report(
            {states.SAFE_HANDOVER_ANNOTATION: self.other, states.MOVE_REASON_ANNOTATION: "CORDON"}
        )

    async def hand_over(self) -> None:
        await self.offer_handover()
        assert self.find_placed_nodes() == {self.other}
        await self.announce(self.other)

    async def fail_over(self) -> None:
        await self.announce(self.other)

    async def restart_controller(self) -> None:
        await self.nursery.start(self._run, "controller")

    async def restart_speakers(self) -> None:
        for node in NODES:
            await self.nursery.start(self._run, node)
            assert self.find_placed_nodes() == {self.owner}

    async def restart_owner_without_pods(self) -> None:
        await self.withdraw()
        await trio.sleep(2)
        await self.nursery.start(self._run, self.owner)
        self.find_placed_nodes()
        await self.announce(self.owner)

    async def count_writes(self, seconds: float) -> int:
        before = self.controller.updater.writes
        await trio.sleep(seconds)
        return self.controller.updater.writes - before


@asynccontextmanager
async def open_story(kept: Collection[str] = (), delay: float = 0.0) -> AsyncIterator[Story]:
    async with open_cluster() as cluster, trio.open_nursery() as nursery:
        story = Story(cluster, nursery)
        for port, key in enumerate(KEYS, 80):
            spec = {"type": "LoadBalancer", "ports": [{"port": port}]}
            await cluster.make(SERVICES, key[-1], "default", metadata={"annotations": SHARING}, spec=spec)
            await cluster.assign(key[-1], "10.20.30.2")
        await story.restart_controller()
        await story.announce(story.owner)
        await story.restart_speakers()
        nursery.start_soon(story.remove_annotations, kept, delay)
        await trio.sleep(60)
        yield story
        nursery.cancel_scope.cancel()


@on_virtual_clock
@pytest.mark.variants
@pytest.mark.parametrize("delay", [0.0, 5.0, 30.0])
@pytest.mark.parametrize("kept", [(), (ALLOCATED_FROM,), (NODE_ANNOTATION,)])
async def test_only_real_moves_change_the_node_and_none_waits(kept: tuple[str, ...], delay: float) -> None:
    async with open_story(kept, delay) as story:
        restarts = story.restart_controller, story.restart_speakers, story.restart_owner_without_pods
        for step in random.sample([story.hand_over, story.fail_over, *restarts], k=5):
            await step()
            assert story.find_placed_nodes() == {story.owner}, step.__name__
            assert await story.count_writes(random.uniform(0, 60)) <= 8 * len(KEYS)
            assert story.find_placed_nodes() == {story.owner}, step.__name__
        assert await story.count_writes(300) <= 12 * len(KEYS)


@on_virtual_clock
@pytest.mark.extended
async def test_a_vip_still_avoids_the_node_on_which_it_has_failed() -> None:
    async with open_story() as story:
        await story.report(
            {states.UNANSWERED_ANNOTATION: "TCP/80/192.0.2.9", states.ANSWERED_BEFORE_ANNOTATION: story.other}
        )
        assert story.find_placed_nodes() == {story.other}
        await story.announce(story.other)
        await story.offer_handover()
        assert story.find_placed_nodes() == {story.owner}


@on_virtual_clock
@pytest.mark.extended
async def test_moves_pause_too_if_a_webhook_drops_the_annotations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_writer, "_change_annotations", lambda present, _: present)
    async with open_story() as story:
        await story.offer_handover()
        assert await story.count_writes(300) <= 12 * len(KEYS)
