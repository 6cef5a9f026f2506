"""Checks in a whole cluster that a VIP leaves a healthy node only for a reason, and harms no client.

The controller chooses a VIP's node, prefers one with a pod, and writes it into `NODE_ANNOTATION`.  Before a
move, the owner tests the target with a SYN (`FAILED_TARGETS`).  Afterwards, the new owner lists the clients
that get no replies (`UNANSWERED`), and the move is undone if the former owner has answered one of them
(`ANSWERED_BEFORE`).  The speakers report this in annotations of the ServiceL2Status (`read_report`).
Persistence lets connections survive a move.  `set_pods` changes only the EndpointSlice: no pod stops.
"""

from __future__ import annotations

import json
import signal
from contextlib import closing

import pytest
import trio

from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION, NODE_ANNOTATION
from crier.kube.model.move_history import MOVES_ANNOTATION
from crier.kube.model.states import (
    ANSWERED_BEFORE_ANNOTATION,
    FAILED_TARGETS_ANNOTATION,
    UNANSWERED_ANNOTATION,
)
from speaker.features.handovers.former_owner import POLL_INTERVAL
from speaker.features.handovers.reporter import REVIEW_INTERVAL
from tests.e2e.web import WEB, find_server, open_web
from tests.tools.waiting import until

pytestmark = pytest.mark.system


async def test_a_vip_leaves_only_a_cordoned_node_and_a_terminating_pod_and_resets_nothing() -> None:
    async with open_web() as web:
        with closing(web.connect()) as connection:
            server = find_server(connection)
            web.set_pods(web.third)
            await web.cluster.ready()
            await trio.sleep(2 * REVIEW_INTERVAL)  # the owner reviews its VIP, and must not give it away
            assert web.read_annotation(NODE_ANNOTATION) == web.first
            web.cordon(web.first)
            await until(lambda: web.find_owner() == web.third)
            assert find_server(connection) == server
        await until(lambda: any("is cordoned" in each for each in web.list_events("NodeChanged")))
        web.cordon(web.first, is_cordoned=False)

        web.api.merge(WEB, {"spec": {"externalTrafficPolicy": "Local"}})
        await until(lambda: {web.try_request() for _ in range(10)} == {web.third})
        with closing(web.connect()) as connection:
            web.set_pods(web.first, web.second, terminating=web.third)  # so the VIP must leave `third`
            await until(lambda: web.try_request() in (web.first, web.second))
            await until(lambda: any("terminating" in each for each in web.list_events("NodeChanged")))
            assert find_server(connection) == web.third

        def list_reasons() -> list[str]:
            return [each["why"] for each in json.loads(web.read_annotation(MOVES_ANNOTATION))["moves"]]

        last = web.read_annotation(NODE_ANNOTATION)
        await until(lambda: web.find_owner() == last)
        await web.cluster.ready()  # the controller has seen the new owner
        web.cluster.power_off(last)
        await until(lambda: list_reasons()[0] == f"no answer from {last}")
        assert list_reasons()[1:3] == [
            f"the pods on {web.third} were terminating",
            f"{web.first} was cordoned or shut down",
        ]


async def test_a_vip_stays_with_its_only_pod_when_the_speaker_of_a_cordoned_node_stops() -> None:
    async with open_web() as web:
        web.set_pods(web.first)
        await until(lambda: {web.try_request() for _ in range(10)} == {web.first})
        web.cordon(web.first)
        await web.cluster.ready()
        web.cluster.speaker(web.first).send(signal.SIGTERM)

        async def has_stand_in() -> bool:
            return (await web.cluster.status(web.second))["vips"][0]["stand_in_for"] == web.first

        await until(has_stand_in)
        web.set_pods(web.third)  # the node is drained now
        await until(lambda: web.find_owner() in (web.second, web.third))


async def test_without_persistence_a_vip_moves_when_it_is_idle_or_to_its_pod_at_the_shutdown() -> None:
    async with open_web(has_persistence=False) as web:
        with closing(web.connect()) as connection:
            server = find_server(connection)
            web.set_pods(web.third)
            web.cordon(web.first)
            await web.cluster.ready()
            await trio.sleep(2 * REVIEW_INTERVAL)  # the owner checks whether the VIP is idle, and it is not
            assert (web.find_owner(), find_server(connection)) == (web.first, server)
            web.cluster.speaker(web.first).send(signal.SIGTERM)
            successor = await until(web.find_owner, lambda owner: owner not in ("", web.first))
            assert successor == web.third  # its pod's node, and not the election's `second`

        web.set_pods(web.second)
        web.cordon(web.third)  # the connection is closed now, so the VIP is idle
        await until(lambda: web.find_owner() == web.second)
        assert web.try_request() == web.second


async def test_a_vip_does_not_move_to_a_node_that_fails_a_test_and_returns_if_its_clients_fail() -> None:
    async with open_web() as web:
        lan = web.cluster.lan
        web.drop(lan.switch, "bridge", f'iifname "{web.second}" ip saddr {web.vip}')  # drops its SYN-ACKs
        web.set_pods(web.second)
        web.cordon(web.third)
        web.cordon(web.first)
        await until(lambda: web.read_report(FAILED_TARGETS_ANNOTATION) == web.second)
        # The VIP stays on `first`, which passes the request to the pod on `second`.
        assert (web.read_annotation(NODE_ANNOTATION), web.try_request()) == (web.first, web.second)

        # Now only the node's firewall drops the client's packets, which no test from another node shows.
        web.drop(lan.nodes[web.second].netns, "ip", f"ip saddr {lan.client.ipv4} ip daddr {web.vip}")
        web.drop(lan.switch, "bridge")  # so the next test succeeds
        await until(lambda: web.find_owner() == web.second)

        # Failed attempts of a host that the Service has never served are no evidence.
        await until(lambda: web.forge_syn("172.30.0.99") or web.read_report(UNANSWERED_ANNOTATION))
        await trio.sleep(5 * POLL_INTERVAL)  # the former owner reads that report meanwhile
        assert (web.find_owner(), web.read_report(ANSWERED_BEFORE_ANNOTATION)) == (web.second, "")

        await until(web.try_request)  # the real client fails until the move is undone
        await until(lambda: web.find_owner() == web.first)
        assert web.read_annotation(AVOIDED_NODES_ANNOTATION).startswith(f"{web.second}=")  # for a while
        await until(lambda: web.list_events("MoveUndone"))
