"""Tests `crier rebalance` while the cluster changes.  test_lan.py tests it with real speakers."""

from __future__ import annotations

import io
from argparse import Namespace
from typing import Any

import pytest

from crier.diagnosis.address_groups import AddressGroup
from crier.diagnosis.spread import Relocation
from crier.inspect.pod_client import PodClient, Via
from crier_cli.common.command import CliError, Command
from crier_cli.common.output import Output
from crier_cli.rebalance import _plan, rebalance
from tests.allocator.clusters import SYSTEM, open_cluster
from tests.crier_cli.builders import cluster


async def test_a_service_that_was_deleted_meanwhile_does_not_stop_the_others() -> None:
    """A cluster in which a pipeline creates and deletes Services changes during each run."""
    options: Any = Namespace(move_timeout=0.0, lan=None)
    text = io.StringIO()
    async with open_cluster() as world:
        pods = PodClient(world.api, SYSTEM, Via.PROXY, 1.0)
        command = Command(options, world.api, pods, Output(text))
        moves = tuple(
            Relocation(AddressGroup((address,), (f"default/{name}",)), "iris1", "iris2")
            for name, address in (("first", "10.20.30.1"), ("second", "10.20.30.2"))
        )
        result = await rebalance(command, cluster(), moves, dry_run=False)
        pods.close()
    assert (result.complete, result.moved, result.stuck) == (True, (), ())
    assert text.getvalue().count("deleted meanwhile") == 2


async def test_no_vip_moves_to_the_node_that_its_annotation_still_names(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """The same annotation again would move nothing.  The node has lost only some of its VIPs."""
    services = {f"s{number}": (f"10.20.30.{number}",) for number in range(1, 7)}
    owners = dict(zip(services, ["iris1", "iris2", "iris2", "iris2", "iris3", "iris3"], strict=True))
    early = cluster(
        services,
        placed={name: node.replace("2", "1") for name, node in owners.items()},
        owners={services[name][0]: node for name, node in owners.items()},
    )
    states = [early, early, settled := cluster(services, placed=owners)]

    async def read_cluster(*_: object) -> object:
        return states.pop(0) if states else early

    monkeypatch.setattr("crier_cli.rebalance.read_cluster", read_cluster)
    command: Any = Namespace(options=Namespace(move_timeout=30.0, dry_run=False))
    state, (move,) = await _plan(command)
    assert (state, move.before, move.after) == (settled, "iris2", "iris1")
    with pytest.raises(CliError, match="other nodes still keep the VIPs of iris1"):
        await _plan(command)
