"""Tests how the owner of a VIP checks a peer's order, with a fake API."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
import trio

from crier.kube.errors import unavailable
from speaker.features.serving import feature
from speaker.ipc.verdicts import NodeVerdict, VerdictKind
from tests.speaker.features.serving.world import World

ORDER = NodeVerdict("192.0.2.1", "n0", VerdictKind.ORDER, "n1", 5, "n1", is_for_cordon=False)


async def respond():
    await trio.sleep(0.1)


async def refuse():
    raise unavailable("connection refused")


@pytest.mark.parametrize(
    ("responses", "obeys"),
    [
        ([respond] * 5, False),
        ([trio.sleep_forever, refuse, respond, respond, respond], False),  # one of several servers works
        ([trio.sleep_forever] * 5, True),
        ([refuse] * 5, True),
    ],
)
async def test_only_an_owner_that_reaches_no_api_server_obeys(autojump_clock, responses, obeys):
    world = World().add("web")
    owner = world.speakers["n0"]
    owner.ownership.handle_verdicts([ORDER], world.now)
    world.read_cases("n0")
    sent, left = [], iter(responses)
    api = Mock(get=lambda *_: next(left)())
    context = Mock(dataplane=world.planes["n0"].dataplane, api=api, send=sent.append)
    context.settings = Mock(node_name="n0", hiccup_time=2.0)
    context.take_client_attempts = dict
    with trio.move_on_after(4):
        async with trio.open_nursery() as nursery:
            await feature.ServingTests(context).start(nursery)
    kinds = {verdict.kind for message in sent for verdict in message.verdicts}
    assert (kinds, api.restart_watches.call_count) == (({VerdictKind.MUST_LEAVE}, 0) if obeys else (set(), 1))
