"""Tests how often the speaker asks this node's kube-proxy, and what it concludes.

It asks /healthz every 10 s (`IDLE_INTERVAL`), and every 2 s (`CHECK_INTERVAL`) after a failure.  After
`MAX_FAILURES` (5), kube-proxy no longer `works`, and the node gets no new VIPs.  Once it `has_failed`, the
node also loses its VIPs; that takes 30 s if it has worked before.  After a second failure, it must work for
at least 60 s.  On a node that is being deleted, /healthz fails and /livez works.  A `Reply` is (state, body);
"absent" means a closed port.  `problem` is the warning for users, and `changed` gets each new conclusion.
"""

from __future__ import annotations

import pytest
import trio

from crier.net import kube_proxy
from crier.net.kube_proxy import Reply
from speaker.controlplane.kube_proxy import CHECK_INTERVAL, IDLE_INTERVAL, MAX_FAILURES, KubeProxyWatch
from speaker.ipc.messages import KubeProxyState


async def test_a_kube_proxy_is_found_at_the_ipv6_loopback_address(monkeypatch):
    async def http_get(host, port, path):
        return Reply("works" if host == "::1" else "absent")

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    watch = KubeProxyWatch("a")
    await watch.check()
    assert watch.works


async def test_few_queries_while_kube_proxy_works_and_a_failure_is_known_soon(monkeypatch, autojump_clock):
    """Each query takes processor time."""
    state, asked = "works", []

    async def http_get(host, port, path):
        if path == "/healthz":
            asked.append(trio.current_time())
        return Reply(state)

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    watch = KubeProxyWatch("a")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.sleep(9.5 * IDLE_INTERVAL)
        assert len(asked) == 10
        state = "absent"
        await trio.sleep(IDLE_INTERVAL + MAX_FAILURES * CHECK_INTERVAL)
        assert watch.problem == "does not run"
        state = "works"
        await trio.sleep(IDLE_INTERVAL)
        assert not watch.problem
        nursery.cancel_scope.cancel()
    assert asked[1] - asked[0] == pytest.approx(IDLE_INTERVAL)


SYNC = "kubeproxy_sync_proxy_rules_"
PENDING = f"{SYNC}endpoint_changes_pending 0\n{SYNC}last_queued_timestamp_seconds 1.7e+09\n"


@pytest.mark.parametrize(
    ("metrics", "has_rules"),
    [
        (f"{PENDING}{SYNC}last_timestamp_seconds 0\n", False),
        (PENDING, False),
        (f"{PENDING}{SYNC}last_timestamp_seconds 1.7e+09\n", True),
        (f'{PENDING}{SYNC}last_timestamp_seconds{{ip_family="IPv6"}} 1.7e+09\n', True),
        ("", True),
        ("another_program 1\n", True),
    ],
    ids=["zero", "no series", "synced", "with labels", "no metrics", "other metrics"],
)
async def test_a_healthy_kube_proxy_works_unless_its_metrics_show_no_sync(monkeypatch, metrics, has_rules):
    """/healthz succeeds before kube-proxy has written rules.  Foreign metrics prove nothing."""
    paths, reported = [], []

    async def http_get(host, port, path):
        paths.append(path)
        return Reply("works", metrics if path == "/metrics" else "")

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    watch = KubeProxyWatch("a", changed=lambda state: reported.append(state.works))
    await watch.check()
    assert (watch.works, watch.problem) == (has_rules, "")
    metrics = f"{SYNC}last_timestamp_seconds 1.7e+09\n"
    await watch.check()
    assert reported == ([True] if has_rules else [False, True])
    # Once kube-proxy works, the speaker no longer fetches the metrics.
    paths.clear()
    await watch.check()
    assert paths == ["/healthz"], "the metrics are long"


@pytest.mark.parametrize(("livez", "warnings"), [("works", 0), ("unhealthy", 1)])
async def test_a_failing_healthz_warns_unless_the_node_is_being_deleted(monkeypatch, livez, warnings):
    async def http_get(host, port, path):
        return Reply(livez if path == "/livez" else "unhealthy")

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    recorded = []  # Kubernetes Events
    watch = KubeProxyWatch("a", recorded.append)
    for _ in range(MAX_FAILURES):
        await watch.check()
    assert (watch.works, len(recorded), bool(watch.problem)) == (False, warnings, bool(warnings))


class Watched:
    """A kube-proxy that replies as the test says, and what the data plane learns of it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.reported: list[KubeProxyState] = []
        self._state = "absent"
        self._watch = KubeProxyWatch("a", changed=self.reported.append)
        monkeypatch.setattr(kube_proxy, "http_get", self._ask)

    async def _ask(self, *_: object) -> Reply:
        return Reply(self._state)

    async def stay(self, state: str, seconds: float) -> KubeProxyState:
        self._state = state
        for _ in range(round(seconds / CHECK_INTERVAL)):
            await self._watch.check()
            await trio.sleep(CHECK_INTERVAL)
        return self.reported[-1]


WORKS, UNCONFIRMED, FAILED = (
    KubeProxyState(works=True),
    KubeProxyState(works=False),  # no new VIPs, but the node keeps those that it has
    KubeProxyState(works=False, has_failed=True),
)


async def test_a_kube_proxy_that_never_ran_has_failed_until_it_starts(monkeypatch, autojump_clock):
    proxy = Watched(monkeypatch)
    assert await proxy.stay("absent", 10) == FAILED  # five checks, without the 30 s for a restart
    # No metrics say when it has written its first rules, so it gets the time of one more check.
    assert await proxy.stay("works", 2) == FAILED
    assert await proxy.stay("works", 2) == WORKS


async def test_an_update_of_kube_proxy_is_no_failure_but_its_end_is(monkeypatch, autojump_clock):
    proxy = Watched(monkeypatch)
    for state, seconds in (("works", 2), ("absent", 24), ("works", 2), ("absent", 30)):
        await proxy.stay(state, seconds)
    assert proxy.reported == [WORKS, UNCONFIRMED, WORKS, UNCONFIRMED, FAILED]


async def test_a_kube_proxy_that_flaps_gets_no_vip_back_until_it_is_steady(monkeypatch, autojump_clock):
    proxy = Watched(monkeypatch)
    for _ in range(10):
        await proxy.stay("works", 40)
        await proxy.stay("absent", 40)
    assert proxy.reported.count(WORKS) == 2, "at the start, and after the first failure"
    assert await proxy.stay("works", 70) == WORKS


async def test_a_node_that_is_being_deleted_stops_serving_at_once(monkeypatch, autojump_clock):
    async def http_get(host, port, path):
        return Reply("works" if path == "/livez" else "unhealthy")

    monkeypatch.setattr(kube_proxy, "http_get", http_get)
    reported = []
    await KubeProxyWatch("a", changed=reported.append).check()
    assert reported == [FAILED]
