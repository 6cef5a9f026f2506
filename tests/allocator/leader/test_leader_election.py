"""Tests the controllers' leader election: there are never two leaders that may write.

`tick(now)` returns the request to send, `ReadLease` or `WriteLease`, and the `handle_...` methods take its
result and the time.  `lease(holder, resource_version)` is what the API has stored.  Times are seconds.
"""

from __future__ import annotations

import heapq
import itertools
import random
from dataclasses import dataclass, replace
from typing import Any

import pytest

from allocator.leader.driver import REQUEST_TIMEOUT
from allocator.leader.election import (
    LEASE_DURATION,
    RENEW_DEADLINE,
    RENEW_INTERVAL,
    RETRY_PERIOD,
    LeaseCandidate,
    LeaseEffect,
    ReadLease,
    StartLeading,
    StopLeading,
    WriteLease,
)
from allocator.leader.fence import Fence, FencedTransport
from crier.kube.client import Api
from crier.kube.errors import NotFound, Unavailable
from crier.kube.model.lease import Lease
from crier.kube.resources import NAMESPACES
from tests.allocator.clusters import open_cluster
from tests.tools.virtual import on_virtual_clock


def lease(holder: str, version: int = 1, *, duration: int = 6, transitions: int = 0) -> Lease:
    return Lease(
        namespace="n",
        name="l",
        resource_version=str(version),
        holder=holder,
        duration=duration,
        acquired="then",
        transitions=transitions,
    )


def candidate(name: str = "me", now: float = 0.0) -> LeaseCandidate:
    return LeaseCandidate(name, rng=random.Random(1), now=now)


def leader(now: float = 0.0) -> LeaseCandidate:
    """Return a candidate that has found no Lease (None), and has created it with version 1."""
    elector = candidate(now=now)
    assert elector.tick(now) == [ReadLease()]
    (write,) = elector.handle_read(None, now)
    assert isinstance(write, WriteLease)
    assert elector.handle_written(lease("me"), now) == [StartLeading()]
    return elector


def test_the_timers_leave_safe_margins() -> None:
    """The leader stops before another candidate takes the Lease, and has time for several attempts."""
    assert RENEW_INTERVAL * 2 < RENEW_DEADLINE < LEASE_DURATION * 0.8
    assert RETRY_PERIOD < RENEW_INTERVAL
    assert REQUEST_TIMEOUT * 2 <= RENEW_DEADLINE


def test_a_leader_survives_a_slow_api() -> None:
    """One renewal times out, and the retry takes 2.9 s.  That still ends before `RENEW_DEADLINE`."""
    elector = leader()
    elector.tick(RENEW_INTERVAL)
    assert elector.handle_failure(RENEW_INTERVAL + REQUEST_TIMEOUT) == []
    now = elector.next_deadline()
    assert elector.tick(now) != []
    assert elector.handle_written(lease("me", 2), now + 2.9) == []
    assert elector.may_write(now + 2.9)


def test_the_first_candidate_creates_the_lease() -> None:
    elector = candidate()
    assert elector.tick(0) == [ReadLease()]
    assert elector.tick(0) == [], "one request at a time"
    assert elector.handle_read(None, 0.1) == [
        WriteLease(resource_version="", holder="me", transitions=0, acquired="")  # `acquired=""` means now
    ]
    assert not elector.may_write(0.1)
    assert elector.handle_written(lease("me"), 0.3) == [StartLeading()]
    assert elector.may_write(0.1 + RENEW_DEADLINE - 0.01), "from the moment it asked"
    assert not elector.may_write(0.1 + RENEW_DEADLINE)


def test_an_unchanged_lease_is_taken_after_its_duration() -> None:
    elector = candidate()
    elector.tick(0)
    assert elector.handle_read(lease("other", 7), 1.0) == []
    write, now = read_until_it_writes(elector, lease("other", 7, transitions=3))
    assert write == WriteLease(resource_version="7", holder="me", transitions=4, acquired="")
    assert now == pytest.approx(1.0 + LEASE_DURATION, abs=0.02)


def test_a_renewal_restarts_the_wait() -> None:
    elector = candidate()
    elector.tick(0)
    elector.handle_read(lease("other", 7), 0.0)
    while (renewed_at := elector.next_deadline()) < LEASE_DURATION / 2:
        elector.tick(renewed_at)
        elector.handle_read(lease("other", 7), renewed_at)
    _, now = read_until_it_writes(elector, lease("other", 8))  # the first read is at `renewed_at`
    assert now == pytest.approx(renewed_at + LEASE_DURATION, abs=0.02)


def test_a_released_lease_is_taken_at_once() -> None:
    elector = candidate()
    elector.tick(0)
    elector.handle_read(lease("other", 7), 0.0)
    elector.tick(RETRY_PERIOD * 2)
    (write,) = elector.handle_read(lease("", 8), RETRY_PERIOD * 2)
    assert isinstance(write, WriteLease)
    assert (write.resource_version, write.holder) == ("8", "me")


def test_a_deleted_lease_is_created_after_its_duration() -> None:
    elector = candidate()
    elector.tick(0)
    elector.handle_read(lease("other", 7), 0.0)
    write, now = read_until_it_writes(elector, None)
    assert write.resource_version == ""  # "" creates the Lease
    assert now == pytest.approx(LEASE_DURATION, abs=0.02)


def read_until_it_writes(elector: LeaseCandidate, what: Lease | None) -> tuple[WriteLease, float]:
    while True:
        now = elector.next_deadline()
        assert elector.tick(now) == [ReadLease()]
        for effect in elector.handle_read(what, now):
            assert isinstance(effect, WriteLease)
            return effect, now


def test_a_clock_jump_does_not_expire_the_lease() -> None:
    elector = candidate()
    elector.tick(0)
    elector.handle_read(lease("other", 7), 0.0)
    elector.tick(3600.0)
    assert elector.handle_read(lease("other", 7), 3600.0) == []
    _, now = read_until_it_writes(elector, lease("other", 7))
    assert now == pytest.approx(3600 + LEASE_DURATION - 1, abs=0.02)  # only 1 s of a jump counts


@pytest.mark.parametrize("duration", [-5, 0, 1, 10**12])
def test_the_duration_in_the_lease_is_bounded(duration: int) -> None:
    elector = candidate()
    elector.tick(0)
    elector.handle_read(lease("other", 7, duration=duration), 0.0)
    _, now = read_until_it_writes(elector, lease("other", 7, duration=duration))
    assert LEASE_DURATION - 1e-6 <= now <= 60.1  # at most 60 s, because any client can edit the Lease


def test_a_leader_renews_and_stops_when_it_cannot() -> None:
    elector = leader()
    assert elector.next_deadline() == RENEW_INTERVAL
    (write,) = elector.tick(RENEW_INTERVAL)
    assert write == WriteLease(resource_version="1", holder="me", transitions=0, acquired="then")
    elector.handle_written(lease("me", 2), RENEW_INTERVAL + 0.1)
    assert elector.valid_until == RENEW_INTERVAL + RENEW_DEADLINE
    while elector.may_write(now := elector.next_deadline()):
        assert len(elector.tick(now)) == 1
        elector.handle_failure(now + 0.01)
    (lost,) = elector.tick(now)
    assert isinstance(lost, StopLeading)
    assert now == RENEW_INTERVAL + RENEW_DEADLINE
    assert elector.tick(now + 100) == []  # a candidate that has stopped leading never tries again
    assert elector.next_deadline() == float("inf")


def test_a_leader_reads_the_lease_after_a_conflict() -> None:
    elector = leader()
    elector.tick(RENEW_INTERVAL)
    elector.handle_conflict(RENEW_INTERVAL)
    assert elector.tick(elector.next_deadline()) == [ReadLease()]
    assert elector.handle_read(lease("me", 5), 2.0) == [
        WriteLease(resource_version="5", holder="me", transitions=0, acquired="then")
    ]
    elector.handle_conflict(2.0)
    elector.tick(elector.next_deadline())
    (lost,) = elector.handle_read(lease("thief", 6), 2.5)
    assert isinstance(lost, StopLeading)
    assert not elector.may_write(2.5)


def test_a_late_response_does_not_count() -> None:
    elector = candidate()
    elector.tick(0)
    elector.handle_read(None, 0.0)
    # The write was sent at 0, so the leadership that it grants is over already.
    assert elector.handle_written(lease("me"), RENEW_DEADLINE) == [ReadLease()]
    assert not elector.may_write(RENEW_DEADLINE)


def test_a_leader_that_releases_the_lease_stops_writing() -> None:
    elector = leader()
    assert elector.release() == WriteLease(resource_version="1", holder="", transitions=0, acquired="then")
    assert not elector.may_write(0.0)
    assert elector.tick(1.0) == []
    assert candidate().release() is None


# ---------------------------------------------------------------------------------- simulation


@dataclass
class Node:
    candidate: LeaseCandidate
    offset: float
    rate: float
    """Seconds that the node's clock advances in one real second."""
    resumes_at: float = 0.0
    """Time until which the process is suspended.  Its clock continues."""
    dead: bool = False

    def clock(self, real: float) -> float:
        return self.offset + real * self.rate

    def real_time(self, clock: float) -> float:
        return (clock - self.offset) / self.rate

    def may_write(self, real: float) -> bool:
        return not self.dead and self.candidate.may_write(self.clock(real))


class Simulation:
    """Simulates candidates that are suspended and crash, and an API that loses and delays requests.

    The same seed gives the same history.
    """

    def __init__(self, seed: int, size: int) -> None:
        self.rng = random.Random(seed)
        self.now = 0.0
        self.stored: Lease | None = None
        self.version = 0
        self.nodes: list[Node] = []
        self.timers: list[tuple[float, int, Any]] = []
        self.order = itertools.count()
        self.names = itertools.count()
        self.is_calm = True
        """True while the API answers at once and no process fails."""
        self.api_speed = self.rng.choice([3, 10, 30])
        """1 divided by the mean latency of the API in seconds, while `is_calm` is False."""
        self.is_api_down = False
        self.elected_at: list[float] = []
        for _ in range(size):
            self.start()

    def start(self) -> None:
        rate = self.rng.uniform(0.95, 1.05)
        offset = self.rng.uniform(0, 1e6)
        elector = LeaseCandidate(
            f"c{next(self.names)}", rng=random.Random(self.rng.random()), now=offset + self.now * rate
        )
        node = Node(elector, offset, rate)
        self.nodes.append(node)
        self.wake(node)

    def at(self, when: float, what: Any) -> None:
        heapq.heappush(self.timers, (max(when, self.now), next(self.order), what))

    def wake(self, node: Node) -> None:
        deadline = node.candidate.next_deadline()
        if deadline != float("inf"):
            self.at(node.real_time(deadline), lambda: self.tick(node))

    def tick(self, node: Node) -> None:
        if node.dead:
            return
        if node.resumes_at > self.now:
            self.at(node.resumes_at, lambda: self.tick(node))
            return
        if node.candidate.next_deadline() <= node.clock(self.now) + 1e-9:
            self.perform(node, node.candidate.tick(max(node.clock(self.now), node.candidate.next_deadline())))
        else:
            self.wake(node)

    def perform(self, node: Node, effects: list[LeaseEffect]) -> None:
        for effect in effects:
            match effect:
                case StartLeading():
                    self.elected_at.append(self.now)
                case StopLeading():  # the process becomes a candidate again
                    elector = node.candidate
                    node.candidate = LeaseCandidate(
                        elector.identity, rng=elector._rng, now=node.clock(self.now)
                    )
                case ReadLease() | WriteLease():
                    self.request(node, effect)
        self.wake(node)

    def request(self, node: Node, effect: ReadLease | WriteLease) -> None:
        rng = self.rng
        there = back = 0.005  # latencies of the request and of the answer
        lost_there = lost_back = self.is_api_down
        if not self.is_calm:
            there, back = rng.expovariate(self.api_speed), rng.expovariate(self.api_speed)
            lost_there |= rng.random() < 0.6 / self.api_speed
            lost_back |= rng.random() < 0.6 / self.api_speed
        asked_at, elector = self.now, node.candidate
        # After the timeout the candidate ignores the answer, but the request may still take effect.
        state = {"over": False}

        def answer(how: Any) -> None:
            if node.dead or state["over"]:
                return
            if node.resumes_at > self.now:
                self.at(node.resumes_at, lambda: answer(how))
                return
            state["over"] = True
            self.perform(node, how())

        def arrive() -> None:
            how = self.apply_at_api(node, effect, elector)
            if not lost_back:
                self.at(self.now + back, lambda: answer(how))

        if not lost_there:
            self.at(self.now + there, arrive)
        timeout = asked_at + REQUEST_TIMEOUT
        self.at(timeout, lambda: answer(lambda: elector.handle_failure(node.clock(self.now))))

    def apply_at_api(
        self, node: Node, effect: ReadLease | WriteLease, elector: LeaseCandidate | None = None
    ) -> Any:
        """Carry out a request.  Return a function that gives the answer to the candidate."""
        elector = elector or node.candidate
        if isinstance(effect, ReadLease):
            found = self.stored
            return lambda: elector.handle_read(found, node.clock(self.now))
        have = self.stored.resource_version if self.stored else ""
        if effect.resource_version != have:
            return lambda: elector.handle_conflict(node.clock(self.now))
        self.version += 1
        made = lease(effect.holder, self.version, transitions=effect.transitions)
        self.stored = made
        return lambda: elector.handle_written(made, node.clock(self.now))

    def run(self, until: float) -> None:
        """Run all timers up to this time, and check after each that at most one node may write."""
        while self.timers and self.timers[0][0] <= until:
            self.now, _, what = heapq.heappop(self.timers)
            what()
            writers = [node.candidate.identity for node in self.nodes if node.may_write(self.now)]
            assert len(writers) <= 1, f"at {self.now}: {writers}"
        self.now = until
        self.nodes = [node for node in self.nodes if not node.dead]

    def inject_fault(self) -> None:
        rng = self.rng
        node = rng.choice([each for each in self.nodes if not each.dead])
        leaders = [each for each in self.nodes if each.may_write(self.now)]
        if leaders and rng.random() < 0.5:
            node = leaders[0]
        match rng.choice(["pause", "jump", "kill", "stop", "away", "edit"]):
            case "pause":
                node.resumes_at = self.now + rng.uniform(0.1, 40)
            case "jump":  # the machine was suspended, or so its clock says
                node.offset += rng.uniform(0.1, 50)
                self.wake(node)
            case "kill":
                node.dead = True
                self.start()
            case "stop":
                write = node.candidate.release()
                if write is not None and not self.is_api_down:
                    self.apply_at_api(node, write)
                node.dead = True
                self.start()
            case "away":
                self.is_api_down = True
                self.at(self.now + rng.uniform(0.1, 30), self.come_back)
            case "edit" if self.stored is not None:  # another client changes the Lease, but not its holder
                self.version += 1
                self.stored = replace(self.stored, resource_version=str(self.version))

    def come_back(self) -> None:
        self.is_api_down = False

    def writer(self) -> Node | None:
        found = [node for node in self.nodes if node.may_write(self.now)]
        return found[0] if found else None


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("seed", range(30))
def test_never_two_writers(seed: int, size: int) -> None:
    simulation = simulate_faults(seed, size)
    # And as soon as the faults end there is one leader, which stays.
    simulation.is_calm, simulation.is_api_down = True, False
    for node in simulation.nodes:
        node.resumes_at = simulation.now
    simulation.timers = [timer for timer in simulation.timers if timer[2] != simulation.come_back]
    # The 8 s are a margin for requests that are still under way.
    simulation.run(simulation.now + LEASE_DURATION + RENEW_DEADLINE + 8)
    first = simulation.writer()
    assert first is not None
    elections = len(simulation.elected_at)
    simulation.run(simulation.now + 120)
    assert simulation.writer() is first
    assert len(simulation.elected_at) == elections
    assert elections > 3, "this seed caused too few faults"


def test_the_simulation_would_see_two_writers(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulation finds a leader that writes for longer than the others wait."""
    monkeypatch.setattr("allocator.leader.election.RENEW_DEADLINE", LEASE_DURATION * 5)
    with pytest.raises(AssertionError, match=r"at .*: \['c"):
        [simulate_faults(seed, 3) for seed in range(20)]


def simulate_faults(seed: int, size: int) -> Simulation:
    simulation = Simulation(seed, size)
    simulation.is_calm = False
    while simulation.now < 750:
        simulation.run(simulation.now + simulation.rng.expovariate(0.08))
        simulation.inject_fault()
    return simulation


# --------------------------------------------------------------------------------------- fence


def test_a_closed_fence_refuses_writes() -> None:
    now = 0.0
    fence = Fence(lambda: now)
    with pytest.raises(Unavailable, match="does not lead"), fence.enter():
        pass
    fence.open_until(4.0)
    with fence.enter():
        assert fence.active_writes == 1
    assert fence.active_writes == 0
    now = 4.0
    with pytest.raises(Unavailable), fence.enter():
        pass
    fence.open_until(8.0)
    fence.close()
    fence.open_until(12.0)  # a renewal that was under way; but `close` is final
    with pytest.raises(Unavailable), fence.enter():
        pass


@on_virtual_clock
async def test_only_a_leader_writes() -> None:
    async with open_cluster() as cluster:
        fence = Fence()
        api = Api(FencedTransport(cluster.api.transport, fence))
        body = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "x"}}
        with pytest.raises(Unavailable):
            await api.create(NAMESPACES, body)
        with pytest.raises(NotFound):  # reads pass the fence, and the write has not
            await api.get(NAMESPACES, "x")
        fence.open_until(float("inf"))
        await api.create(NAMESPACES, body)
        assert await api.get(NAMESPACES, "x")


def test_how_long_a_handover_takes() -> None:
    """After a crash, the Lease must expire first.  After a normal stop, it is free at once."""
    gone: list[float] = []
    for seed in range(20):
        for give_back in (False, True):
            simulation = Simulation(seed, 2)
            simulation.run(10)
            node = simulation.writer()
            assert node is not None
            if give_back:
                write = node.candidate.release()
                assert write is not None
                simulation.apply_at_api(node, write)
            node.dead = True
            elections = len(simulation.elected_at)
            simulation.run(simulation.now + 20)
            took = simulation.elected_at[elections] - 10
            gone.append(took)
            # A clock may run 5 % slow.
            assert took <= (RETRY_PERIOD * 2 if give_back else (LEASE_DURATION + RETRY_PERIOD) / 0.95)
    # The last renewal was at most one interval before the crash, and a clock may run fast.
    assert max(gone) > LEASE_DURATION - RENEW_INTERVAL * 1.06
