"""Tests which node `crier drain iris1` gives the VIP of `web`.  Without a fault, that is iris2."""

from __future__ import annotations

import pytest
import trio

from crier.documents.speaker_documents import SpeakerDocument, SpeakerVip
from crier.inspect.pod_client import Unreachable
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.node import Node
from crier.kube.resources import NODES
from crier_cli.drain import steps
from crier_cli.drain.node_drain import NodeDrain
from tests.crier_cli.builders import cluster
from tests.crier_cli.moving_speakers import VIP, open_command
from tests.tools.waiting import PATIENCE


@pytest.mark.parametrize(
    ("accepted", "fails_clients", "owner", "why"),
    [
        pytest.param({}, [], "iris2", "", id="no fault"),
        pytest.param({"iris2": 2}, [], "iris3", "", id="iris2 reaches only some pods"),
        pytest.param({}, ["iris2"], "iris3", "", id="iris2 fails the clients"),
        pytest.param({"iris2": 0, "iris3": 0}, [], "iris1", "through iris3 fail", id="both fail the test"),
        pytest.param({}, ["iris2", "iris3"], "iris1", "no replies from iris3", id="both fail the clients"),
        pytest.param({"iris1": 0, "iris2": 0}, [], "iris2", "", id="the pod is broken"),
    ],
)
async def test_a_drain_leaves_no_service_worse(accepted, fails_clients, owner, why) -> None:
    accepted = {"iris1": 3, "iris2": 3, "iris3": 3} | accepted
    async with open_command(accepted, undoes=fails_clients) as (command, speakers):
        await command.api.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "iris1"}})
        speakers.is_draining = True
        result = await NodeDrain(command, cluster(placed={"web": "iris1"}), "iris1").run()
        assert (await speakers.read_annotations()).get(NODE_ANNOTATION, "iris1") == owner
        is_drained = bool(Node.decode(await command.api.get(NODES, "iris1")).drained)
    assert result.complete == is_drained == (owner != "iris1")
    assert [each.after for each in result.moved] == [owner] * is_drained
    assert all(("untested" in each.handover_text) == (not accepted[owner]) for each in result.moved)
    assert why in "".join(each.why for each in result.stuck)


async def test_a_drain_gives_up_if_the_vip_keeps_going_to_a_failing_node(monkeypatch) -> None:
    """That happens without the permission to choose the node."""
    write = steps.write_node_annotation

    async def fail_over_to_iris3(command, services, node, why):
        return await write(command, services, node if node == "iris1" else "iris3", why)

    monkeypatch.setattr(steps, "write_node_annotation", fail_over_to_iris3)
    async with open_command({}, undoes=["iris3"]) as (command, speakers):
        await command.api.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "iris1"}})
        speakers.is_draining = True
        with trio.fail_after(PATIENCE):
            result = await NodeDrain(command, cluster(placed={"web": "iris1"}), "iris1").run()
    assert "have not obeyed the choice of iris2" in result.stuck[0].why


KEEPS = (SpeakerVip(VIP, owner="iris1", answering=True),)
STALE = (SpeakerVip(VIP, owner="iris1"),)
WAITS = (SpeakerVip(VIP, owner="iris2"),)
TAKES = (SpeakerVip(VIP, owner="iris2", answering=True),)
ONLY_POD = {"local": {"web": "iris1"}}


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize(
    ("state", "iris1", "iris2", "is_gone"),
    [
        pytest.param({}, KEEPS, WAITS, False, id="the owner gets no order"),
        pytest.param({}, KEEPS, TAKES, False, id="both respond"),
        pytest.param({}, None, WAITS, False, id="a silent owner has no successor"),
        pytest.param({"drains": {"iris1": "*"}}, None, WAITS, False, id="the same in a second run"),
        pytest.param({}, None, None, False, id="all are silent"),
        pytest.param({}, None, TAKES, True, id="a silent owner has handed over"),
        pytest.param({}, STALE, TAKES, True, id="an owner with a stale view has handed over"),
        pytest.param(ONLY_POD, KEEPS, (), False, id="the only candidate gets no order"),
        pytest.param(ONLY_POD, None, (), False, id="the only candidate is silent"),
        pytest.param(ONLY_POD, (), (), True, id="the only candidate lets go"),
    ],
)
async def test_a_drain_is_complete_only_if_it_sees_the_vip_leave(state, iris1, iris2, is_gone, force) -> None:
    """`iris1` and `iris2` are the VIPs that these speakers report after the order; None for silence."""

    async def fetch(pod, path, *_):
        vips = {"iris1": iris1, "iris2": iris2}.get(pod.node)
        if vips is None or path.startswith("/why"):
            raise Unreachable("no answer")
        return SpeakerDocument(pod.node, vips=vips)

    async with open_command({}) as (command, speakers):
        await command.api.create(NODES, {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "iris1"}})
        command.options.force, speakers.fetch = force, fetch
        result = await NodeDrain(command, cluster(placed={"web": "iris1"}, **state), "iris1").run()
    assert result.complete == (is_gone and (force or state is not ONLY_POD))
    assert [each.addresses for each in result.stuck] == ([] if result.complete else [(VIP,)])
