"""Plays each seeded history with and without planned moves.  Clients must never be worse off with them.

`CRIER_FIRST_SEED` chooses other histories, and `CRIER_MOVE_SEEDS` their number.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import NamedTuple

import pytest
import trio

from speaker.features.handovers.probation import describe_client
from tests.speaker.features.handovers.serving_world import (
    CLIENTS,
    NODES,
    TICK,
    Fault,
    Pod,
    ServingWorld,
    replace_kernel,
)
from tests.tools import virtual

FIRST = int(os.environ.get("CRIER_FIRST_SEED", "0"))
SEEDS = range(FIRST, FIRST + int(os.environ.get("CRIER_MOVE_SEEDS", "100")))
THREE_OWNERS = (770098, 770631)
"""Histories in which a VIP moves on during its probation, and only one former owner can take it back."""
UNDO_TIME = 15.0
"""Seconds for which clients may be worse off on one node.  It takes longest if only some attempts fail."""
Pauses = Iterator[float]


class History:
    """A cluster with faulty nodes, and what its users do.  Each step yields the seconds until the next."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(seed)
        ports = rng.choice([{"web": (80,)}, {"web": (80, 22)}, {"web": (80,), "mail": (22,)}])
        faults = {name: self._draw_fault(name) for name in rng.sample(NODES[1:], rng.choice([0, 1, 1, 2]))}
        self.world = ServingWorld(ports, faults, local=rng.random() < 0.25)
        replicas = rng.choices(NODES, k=rng.choice([0, 0, 1, 2]))
        for pods in self.world.pods.values():
            pods += map(Pod, replicas)

    def _draw_fault(self, node: str) -> Fault:
        others = tuple(name for name in NODES if name != node)
        return self._rng.choice(
            [
                Fault(ports=(80, 22)),
                Fault(ports=(22,)),
                Fault(pods_on=others),
                Fault(pods_on=(self._rng.choice(NODES),)),
                Fault(clients=CLIENTS[1:]),
                Fault(clients=(self._rng.choice(CLIENTS),)),
            ]
        )

    def play(self) -> Pauses:
        yield 2
        for _ in range(self._rng.randint(1, 3)):
            yield from self._rng.choice([self._cordon, self._drain, self._roll_out, self._recreate])()
            yield self._rng.choice([1, 8])
        yield UNDO_TIME + 10

    def _cordon(self) -> Pauses:
        self.world.cordoned ^= {self._rng.choice([NODES[0], *NODES])}
        yield 0

    def _drain(self) -> Pauses:
        node = self._rng.choice([pod.node for pod in self.world.pods["web"]])
        self.world.cordoned.add(node)
        for name, pods in self.world.pods.items():
            for pod in [pod for pod in pods if pod.node == node]:
                yield from self._stop(name, pod)
                yield from self._start(name)

    def _roll_out(self) -> Pauses:
        name = self._rng.choice(sorted(self.world.pods))
        for pod in list(self.world.pods[name]):
            yield from self._start(name)
            yield from self._stop(name, pod)

    def _recreate(self) -> Pauses:
        name = self._rng.choice(sorted(self.world.pods))
        old = list(self.world.pods[name])
        for pod in old:
            yield from self._stop(name, pod)
        for _ in old:
            yield from self._start(name)

    def _stop(self, name: str, pod: Pod) -> Pauses:
        pod.state, pod.closed_ports = "terminating", self._rng.choice([set(), {22}, {80, 22}])
        yield self._rng.choice([0, 1, 5])
        self.world.pods[name].remove(pod)
        yield 0.5

    def _start(self, name: str) -> Pauses:
        """Start a pod.  A slow one is ready before it opens some of its ports."""
        node = self._rng.choice(sorted({*NODES} - self.world.cordoned))
        pod = Pod(node, "unready", closed_ports=self._rng.choice([set(), set(), {22}, {80, 22}]))
        self.world.pods[name].append(pod)
        yield 1
        pod.state = "ready"
        yield 8 if pod.closed_ports else 0.5
        pod.closed_ports = set()


class Moment(NamedTuple):
    """The state of a history after one tick."""

    owner: str
    success: dict[tuple[int, str], float]
    """The chance of a connection, for each port and client."""
    known_clients: set[str]
    """The clients in the owner's conntrack."""
    blamed: set[str]
    """The nodes that are avoided although they have no fault."""
    is_offered: bool
    """True if the speaker has reported a safe handover that needs no delay."""


async def record(seed: int, *, planned_moves: bool) -> list[Moment]:
    """Play a history up to its first failover, after which the VIP's node is a matter of luck."""
    history, moments = History(seed), []
    world = history.world
    with pytest.MonkeyPatch.context() as patch:
        replace_kernel(patch)
        async with trio.open_nursery() as nursery:
            await world.start_speakers(nursery, planned_moves=planned_moves)
            for _ in (tick for pause in history.play() for tick in range(int(pause / TICK))):
                success = world.tick()
                if world.has_failed_over:
                    break
                moments.append(observe(world, success))
                await trio.sleep(TICK)
            nursery.cancel_scope.cancel()
    return moments


def observe(world: ServingWorld, success: dict[tuple[int, str], float]) -> Moment:
    served = world.speakers[world.owner].served if world.owner else ()
    avoided = {each.name for each in world.services["default/web"].avoided_nodes}
    return Moment(
        world.owner,
        success,
        known_clients={client for client, _ in served},
        blamed=set() if world.is_local else avoided - world.faults.keys(),  # with Local, its pods count, too
        is_offered=any(each.safe_handover_to for each in world.statuses.values()),
    )


def find_longest(nodes: Iterable[str]) -> float:
    """Return the seconds of the longest run of one node in a sequence of ticks.  "" is no node."""
    return max((len(list(ticks)) * TICK for node, ticks in groupby(nodes) if node), default=0.0)


def list_harmful_owners(on: list[Moment], off: list[Moment]) -> Iterator[str]:
    """Yield for each tick the owner if a client fails there that would otherwise be served; else "".

    The manual names the exception: a fault hits only clients that the former node did not know.
    """
    last, known_to_former = on[0], on[0].known_clients
    for moment, without in zip(on, off, strict=False):
        if moment.owner:
            known_to_former = known_to_former if moment.owner == last.owner else last.known_clients
            last = moment
        harmed = [key for key, chance in moment.success.items() if chance < without.success[key] == 1]
        has_evidence = any(
            describe_client("TCP", port, client) in known_to_former
            or all((port, each) in harmed for each in CLIENTS)
            for port, client in harmed
        )
        yield moment.owner if has_evidence else ""


def play_on_and_off(seed: int) -> list[list[Moment]]:
    return [virtual.run(partial(record, seed, planned_moves=each), seed=seed) for each in (True, False)]


@pytest.mark.parametrize("seed", [*THREE_OWNERS, *SEEDS])
def test_planned_moves_leave_no_client_worse_off(seed: int) -> None:
    on, off = play_on_and_off(seed)
    assert {each.owner for each in off} <= {NODES[0], ""}, "the switch has not stopped a move"
    assert find_longest(list_harmful_owners(on, off)) <= UNDO_TIME, "clients are worse off"
    assert not on[-1].blamed, "a pod's fault is blamed on a node"
    assert find_longest(each.owner * each.is_offered for each in on) <= 1, "the controller ignores a handover"


def test_the_histories_move_vips_into_faults_and_out_again() -> None:
    def is_harm_undone(seed: int) -> bool:
        on, off = play_on_and_off(seed)
        harmful = list(list_harmful_owners(on, off))
        return find_longest(harmful) > 1 and not harmful[-1]

    assert any(map(is_harm_undone, range(100)))


@pytest.mark.parametrize("is_pod_broken", [False, True])
def test_with_source_ranges_the_former_owner_decides_whether_the_pods_are_to_blame(is_pod_broken) -> None:
    async def play() -> list[str]:
        with pytest.MonkeyPatch.context() as patch:
            replace_kernel(patch)
            return await list_owners()

    async def list_owners() -> list[str]:
        faults = {} if is_pod_broken else {"node-2": Fault(pods_on=NODES)}
        world, owners = ServingWorld({"web": (80,)}, faults, local=False), []
        world.put(replace(world.services["default/web"], has_source_ranges=True))
        world.pods["web"].append(pod := Pod("node-2"))
        async with trio.open_nursery() as nursery:
            await world.start_speakers(nursery, planned_moves=True)
            for tick in range(int(UNDO_TIME / TICK)):
                world.cordoned = set(NODES) - {"node-2"} if tick > 4 else set()
                pod.closed_ports = {80} if is_pod_broken and world.owner == "node-2" else set()
                world.tick()
                owners.append(world.owner)
                await trio.sleep(TICK)
            nursery.cancel_scope.cancel()
        return [owner for owner, _ in groupby(owners)]

    assert virtual.run(play, seed=0) == ["node-1", "node-2", *["node-1"] * (not is_pod_broken)]


@pytest.mark.parametrize(("failed", "owner"), [((), "node-1"), (("node-1",), "node-2")])
def test_a_move_off_a_node_that_has_failed_the_serving_tests_is_not_undone(failed, owner, monkeypatch):
    async def find_last_owner() -> str:
        with monkeypatch.context() as patch:
            replace_kernel(patch)
            return await play()

    async def play() -> str:
        world = ServingWorld({"web": (80,)}, {"node-2": Fault(pods_on=NODES)}, local=False)
        world.put(replace(world.services["default/web"], has_source_ranges=True))  # so it moves untested
        world.pods["web"].append(Pod("node-2"))
        async with trio.open_nursery() as nursery:
            await world.start_speakers(nursery, planned_moves=True)
            world.speakers["node-2"].dataplane.list_failed_nodes = lambda _: failed
            for tick in range(int(UNDO_TIME / TICK)):
                world.cordoned = set(NODES) - {"node-2"} if tick > 4 else set()
                world.tick()
                await trio.sleep(TICK)
            nursery.cancel_scope.cancel()
        return world.owner

    assert virtual.run(find_last_owner, seed=0) == owner
