"""Runs the drill's steps on a virtual clock, over lossy paths.

`Site` stands for the cluster, the probes and the user, who cuts the power when asked.  In layer 2, the VIP
moves from iris1 to iris2, which is then cut off.  With BGP, ECMP spreads the probes over all three nodes.
"""

import math
import random
import re
from contextlib import nullcontext
from dataclasses import dataclass, field
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import trio
from trio.testing import MockClock

from crier.inspect.local_probe import ClientLocation
from crier_cli.drill import steps
from crier_cli.drill.client import INTERVAL
from crier_cli.drill.plan import Plan
from crier_cli.drill.verdict import Judge, conclude
from tests.crier_cli.builders import NODES, cluster
from tests.crier_cli.drill.probes import lossy_path, make_probe

FIRST, VICTIM, _ = NODES
WIFI = {"packets": 0.02, "bursts": 0.02}
seeds = pytest.mark.parametrize("seed", range(10))
modes = pytest.mark.parametrize("is_routed", [False, True], ids=["layer2", "bgp"])


@dataclass
class Site:
    seed: int
    path: dict
    is_routed: bool = False
    outage: float = 0.1
    hiccup_time: float = 0.0
    offline: float = 0.0
    """Seconds for which the client is offline on the way to the rack."""
    node_loss: dict = field(default_factory=dict)
    asked_at: float = math.inf
    owner: str = FIRST
    address = "192.0.2.200"
    key = "test/drill"

    async def pin(self, node):
        self.owner = node

    async def read_owner(self):
        return self.owner

    async def read_takeover_time(self, _):
        return None

    async def is_back(self, _):
        return True

    def choose_entry(self, at, chance):
        if 0 < at - self.asked_at < self.offline:
            return "-"
        since_cut = at - self.asked_at - self.offline - 1
        nodes = NODES if self.is_routed else [self.owner]
        if since_cut > self.outage:
            nodes = [node for node in nodes if node != VICTIM] or [FIRST]
        node = chance.choice(nodes)
        is_lost = (node == VICTIM and since_cut > 0) or chance.random() < self.node_loss.get(node, 0)
        return "-" if is_lost else node


class SimulatedSteps(steps.Steps):
    _open_connections = nullcontext

    async def _count_connections(self, step):
        return step

    async def _probe(self, task_status):
        site = self._service
        chance = random.Random(f"ECMP {site.seed}")
        task_status.started()
        for number, fate in enumerate(lossy_path(site.seed, **site.path)):
            at = number * INTERVAL
            if at > trio.current_time():
                await trio.sleep(steps.POLL_INTERVAL)
            if self.instruction:
                site.asked_at = min(site.asked_at, at)
            entry = site.choose_entry(at, chance)
            self.observations.add(make_probe(at, entry if entry == "-" else fate or entry))


def drill(site):
    """Return the problem of a drill with --power-off, and the failover's outage in seconds."""

    async def read_cluster(*_):
        return cluster()

    plan = Plan(NODES, ()) if site.is_routed else Plan((FIRST, VICTIM), (FIRST, VICTIM))
    command = SimpleNamespace(options=SimpleNamespace(power_off=True, wait=60, node=[VICTIM]))
    judge = Judge(site.address, ClientLocation("203.0.113.2"), site.is_routed, hiccup_time=site.hiccup_time)
    run = SimulatedSteps(command, site, plan, judge)
    clock = SimpleNamespace(perf_counter=trio.current_time)
    with patch.multiple(steps, time=clock, read_cluster=read_cluster, FAILOVER_TIMEOUT=10):
        trio.run(run.run, lambda _: None, clock=MockClock(autojump_threshold=0))
    verdict, remedy = conclude(run.finished, is_complete=run.is_complete)
    outages = (step.outage_ms / 1000 for step in run.finished if step.kind == "power-off")
    return verdict if remedy else "", next(outages, None)


@seeds
@pytest.mark.parametrize(("outage", "hiccup_time"), [(0.1, 0), (2.45, 2)])
def test_slight_loss_changes_neither_the_verdict_nor_the_outage(seed, outage, hiccup_time):
    site = Site(seed, WIFI, outage=outage, hiccup_time=hiccup_time)
    assert drill(site) == ("", pytest.approx(outage, abs=0.1))


@seeds
@modes
def test_slight_loss_hides_no_slow_failover(seed, is_routed):
    problem, outage = drill(Site(seed, WIFI, is_routed, outage=3))
    assert problem.startswith("the failover from iris2 took")
    assert outage == pytest.approx(3, abs=0.3)


@seeds
@modes
def test_heavy_loss_ends_the_drill_with_its_figure_before_the_power_cut(seed, is_routed):
    problem, _ = drill(site := Site(seed, {"packets": 0.2}, is_routed))
    assert re.match(r"[45]\d\.\d % of new connections fail while nothing moves", problem)
    assert site.asked_at == math.inf


@seeds
@pytest.mark.parametrize("node", [FIRST, VICTIM])
def test_a_node_that_loses_clearly_more_fails(seed, node):
    problem, _ = drill(Site(seed, WIFI, node_loss={node: 0.25}))
    assert f"of new connections fail through {node}, but" in problem


@seeds
@modes
def test_after_the_clients_own_pause_the_real_cut_is_measured(seed, is_routed):
    assert drill(Site(seed, WIFI, is_routed, outage=0.5, offline=3)) == ("", pytest.approx(0.5, abs=0.3))


def test_a_cut_without_a_takeover_fails():
    problem, _ = drill(Site(0, WIFI, outage=math.inf))
    assert problem.startswith("no node took over from iris2")
