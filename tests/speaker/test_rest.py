"""The timers of an idle speaker share their wake-ups.  Each test starts its tasks between two ticks."""

from __future__ import annotations

import socket
from types import SimpleNamespace

import trio

from crier.ops.gc_tuning import collect_regularly
from memberlist import Keyring, metallb_key
from speaker.dataplane import main, supervisor
from speaker.dataplane.dataplane import DataPlane
from speaker.dataplane.l2.links import Excluded
from speaker.dataplane.l2.responder import Layer2
from speaker.dataplane.l2.stalls import HEARTBEAT_INTERVAL
from speaker.dataplane.peers import key_rotation
from speaker.dataplane.settings import DataPlaneSettings
from tests.speaker.features import running_features
from tests.speaker.features.running_features import after_each_input
from tests.tools.virtual import with_seeds
from tests.tools.wakeups import record_steps

cluster = running_features.cluster
SECONDS = 30


@with_seeds(1)
async def test_the_timers_of_the_data_plane_use_the_wakeups_of_the_heartbeat(monkeypatch, nursery, tmp_path):
    monkeypatch.setattr(Layer2, "is_responding", True)
    (key_file := tmp_path / "key").write_bytes(b"secret")
    plane = DataPlane(DataPlaneSettings("a"), None, Excluded(()))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for task, *arguments in (
            (plane.l2._repeat_gratuitous,),
            (plane.reports.run,),
            (supervisor._wait_until_hung, ours, lambda: False),
            (key_rotation.follow_key_file, Keyring([metallb_key(b"secret")]), key_file),
            (collect_regularly, main.COLLECT_INTERVAL),
        ):
            await trio.sleep(0.03)
            nursery.start_soon(task, *arguments)
        await trio.sleep(0.03)
        steps = await record_steps(SECONDS)
    (heartbeats,) = (times for name, times in steps.items() if name.endswith("_repeat_gratuitous"))
    assert len(heartbeats) == SECONDS / HEARTBEAT_INTERVAL
    assert len(steps) == 5
    assert {time for times in steps.values() for time in times} == set(heartbeats)


@with_seeds(1)
async def test_the_timers_of_the_control_plane_wake_it_only_at_whole_seconds(cluster, monkeypatch):
    monkeypatch.setattr("crier.net.kube_proxy.http_get", report_working_kube_proxy)
    await trio.sleep(0.3)
    async with after_each_input(cluster):
        await trio.sleep(0.3)
        steps = await record_steps(SECONDS)
    timers = ("ServingTests._run", "_warn_of_local_sharing", "KubeProxyWatch.run", "collect_regularly")
    regular = [times for name, times in steps.items() if name.endswith(timers)]
    assert len(regular) == len(timers)
    assert {time % 1 for times in regular for time in times} == {0}


async def report_working_kube_proxy(*_):
    return SimpleNamespace(state="works", text="")
