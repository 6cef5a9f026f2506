"""Tests how often the speaker asks this node's kube-proxy."""

from __future__ import annotations

import pytest
import trio

from speaker.controlplane import kube_proxy
from speaker.controlplane.kube_proxy import CHECK_INTERVAL, MAX_FAILURES, REST_INTERVAL, KubeProxyWatch, Reply


async def test_few_questions_while_kube_proxy_works_and_a_failure_is_known_soon(monkeypatch, autojump_clock):
    """Each question takes processor time, also on nodes that do not balance."""
    state, asked = "works", []

    async def ask(host, port, path):
        asked.append(trio.current_time())
        return Reply(state)

    monkeypatch.setattr(kube_proxy, "ask", ask)
    watch = KubeProxyWatch("a")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.sleep(9.5 * REST_INTERVAL)
        assert len(asked) == 10
        state = "absent"
        await trio.sleep(REST_INTERVAL + MAX_FAILURES * CHECK_INTERVAL)
        assert watch.problem == "does not run"
        state = "works"
        await trio.sleep(REST_INTERVAL)
        assert not watch.problem
        nursery.cancel_scope.cancel()
    assert asked[1] - asked[0] == pytest.approx(REST_INTERVAL)
