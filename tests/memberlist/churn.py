"""Simulates a cluster with random crashes, restarts, partitions and other faults, in a network that loses
packets.

It checks that no healthy member is declared dead, that the memory stays limited, and that all running members
have the same member list in the end.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

from memberlist import Died, State, Unreachable
from memberlist.testing import Simulation
from memberlist.watchers.pending_pings import MAX_UNANSWERED, Purpose

FAULTS = 25
SETTLE_TIME = 60.0
"""Simulated seconds after the last fault until all members must have the same member list."""
NOTICE_TIME = 2.0
"""Simulated seconds after a crash until all running members must have noticed it, besides its timeout."""


def simulate_churn(seed: int, size: int) -> Simulation:
    """Simulate the history of one seed.  Raises AssertionError with the seed if a check fails."""
    simulation = Simulation(seed=seed, size=size, watch=True)
    rng = random.Random(f"churn {seed}")
    simulation.run(2.0)
    simulation.log.clear()
    simulation.network.loss, simulation.network.duplicate = 0.02, 0.02
    simulation.network.latency = (0.0001, rng.choice((0.001, 0.005, 0.015)))
    faulty: set[str] = set()
    for name in _inject_faults(simulation, rng):
        faulty.add(name)
        simulation.run(rng.uniform(0.1, 2.0))
        assert_bounded_memory(simulation, size, f"seed {seed}")
    died = {event.node.name for _, _, event in simulation.log if isinstance(event, Died)}
    assert died <= faulty, f"seed {seed}: {died - faulty} never failed"
    simulation.network.loss = simulation.network.duplicate = 0.0
    for name in simulation.running:
        simulation.join(name, simulation.running[0])
    agreed = simulation.run_until(lambda: all_agree(simulation), limit=SETTLE_TIME, step=0.5)
    assert agreed, f"seed {seed}: no agreement"
    simulation.log.clear()
    victim = rng.choice(simulation.running)
    longest_timeout = _find_longest_timeout(simulation, victim)
    simulation.crash(victim)
    simulation.run(NOTICE_TIME + longest_timeout)
    noticed = {
        who
        for _, who, event in simulation.log
        if isinstance(event, Unreachable) and event.node.name == victim
    }
    assert noticed == set(simulation.running), f"seed {seed}: the crash of {victim}"
    assert_bounded_memory(simulation, size, f"seed {seed}")
    return simulation


def _find_longest_timeout(simulation: Simulation, name: str) -> float:
    """Return the seconds for which a member may be silent.  They grow if it has paused before."""
    hosts = (simulation.hosts[watcher] for watcher in simulation.running)
    return max(
        host.core.detector.failure_timeouts(simulation.now + host.clock).get(name, 0.0) for host in hosts
    )


def _inject_faults(simulation: Simulation, rng: random.Random) -> Iterator[str]:
    """Cause one random fault after the other, and yield the name of the affected member."""
    enough = len(simulation.hosts) // 2 + 1
    for _ in range(FAULTS):
        name = rng.choice(sorted(simulation.hosts))
        running = simulation.hosts[name].running
        expendable = running and len(simulation.running) > enough
        match rng.randrange(6):
            case 0 if expendable:
                simulation.crash(name)
            case 1 if not running:
                simulation.start(name)
                simulation.join(name, rng.choice(sorted(simulation.running)))
            case 2 if expendable:
                simulation.leave(name)
                simulation.run(0.5)
                simulation.crash(name)
            case 3 if running:
                simulation.freeze(name, rng.uniform(0.1, 2.0))
            case 4 if running:
                simulation.partition({name}, set(simulation.hosts) - {name})
                simulation.run(rng.uniform(0.1, 3.0))
                simulation.heal()
            case 5 if running:
                simulation.jump(name, rng.uniform(0.01, 10.0))
            case _:
                continue
        yield name


def all_agree(simulation: Simulation) -> bool:
    """Return True if, for each running member, exactly the running members are reachable."""
    running = set(simulation.running)
    return all(_reaches_exactly(simulation, name, running) for name in running)


def _reaches_exactly(simulation: Simulation, name: str, running: set[str]) -> bool:
    members = simulation.hosts[name].core.table.members
    return {member.name for member in members.values() if member.reachable} == running and all(
        members[name].state is State.ALIVE for name in running
    )


def assert_bounded_memory(simulation: Simulation, size: int, context: str = "") -> None:
    """Check that the tables of a core do not grow without limit."""
    for name in simulation.running:
        core = simulation.hosts[name].core
        detector = core.detector
        assert detector is not None
        watched = detector._watched.values()
        assert len(core.table.members) == len(core.table._probe_order) <= size, context
        assert len(core.broadcasts) <= size, context
        assert len(core._ping_server.indirect_pings) < 100, context
        assert len(watched) <= size, context
        to_watched = [
            ping
            for member in watched
            for purpose in (Purpose.WATCH, Purpose.STREAM)
            for ping in detector._pings.list_send_times(purpose, member.member.name)
        ]
        assert len(to_watched) <= 2 * MAX_UNANSWERED * len(watched), context
        assert len(detector._pings) - len(to_watched) <= 100 + size, (
            context
        )  # network tests, and lost members
        assert len(detector._votes._votes) <= size, context
