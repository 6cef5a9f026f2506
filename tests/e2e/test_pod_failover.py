"""Checks that `--pod-failover` takes pods out of the Services only if their node is down.

With that flag, the controller marks the pods of a node as unready when the speakers report it dead.  The test
first causes faults that only look like that.  `steady` waits until the cluster has recovered.
"""

from __future__ import annotations

import os
import signal

import pytest
import trio

from lab.cluster import API_PORT
from lab.host import netns
from lab.host.process import descendants
from tests.e2e.probed_cluster import Lab, open_lab
from tests.tools.waiting import PATIENCE, until

pytestmark = pytest.mark.long

DURATION = 3.0
"""Seconds for which each fault lasts.  Speakers report a dead node after half a second."""


async def drop(lab: Lab, node: str, *matches: str) -> None:
    """Drop packets in a node's kernel for `DURATION` seconds."""
    rules = "".join(f"add rule inet faults {match} drop\n" for match in matches)
    chains = "".join(
        f"add chain inet faults {hook} {{ type filter hook {hook} priority -300; }}\n"
        for hook in ("input", "output")
    )
    netns.nft(lab.cluster.lan.nodes[node].netns, f"add table inet faults\n{chains}{rules}")
    await trio.sleep(DURATION)
    netns.nft(lab.cluster.lan.nodes[node].netns, "delete table inet faults\n")


def signal_speaker(lab: Lab, node: str, number: signal.Signals) -> None:
    speaker = lab.cluster.speaker(node)
    for pid in (speaker.pid, *descendants(speaker.pid)):
        os.kill(pid, number)


def has_acted(lab: Lab) -> bool:
    """Return True if a controller has made pods unready since the start of the lab."""
    log = lab.cluster.processes.all["controller"].log  # a controller that starts again uses the same file
    return "pods_unready" in log.read_text(encoding="utf-8")


async def test_only_a_dead_node_loses_its_pods() -> None:
    async with open_lab(services="voice", pod_failover=True) as lab:  # one UDP Service
        cluster, lan = lab.cluster, lab.cluster.lan
        cluster.kill_speaker("node-1")
        await cluster.speaker("node-1").wait(PATIENCE)
        await trio.sleep(DURATION)
        cluster.start_speaker("node-1")
        await lab.runner.steady()

        await cluster.stop_speaker("node-2")
        await trio.sleep(DURATION)
        cluster.start_speaker("node-2")
        await lab.runner.steady()

        signal_speaker(lab, "node-3", signal.SIGSTOP)
        await trio.sleep(DURATION)
        signal_speaker(lab, "node-3", signal.SIGCONT)
        await lab.runner.steady()

        other = lan.nodes["node-2"].ipv4
        await drop(lab, "node-1", f"input ip saddr {other}", f"output ip daddr {other}")
        await drop(lab, "node-3", f"output tcp dport {API_PORT}")
        lan.lose("node-2", 0.2)  # a fifth of its frames
        await trio.sleep(DURATION)
        lan.heal("node-2")
        await lab.runner.steady()

        api = cluster.processes.all["api"]
        api.send(signal.SIGSTOP)
        await trio.sleep(DURATION)
        api.send(signal.SIGCONT)
        cluster.kill_controller()
        await cluster.processes.all["controller"].wait(PATIENCE)
        await cluster.start_controller()
        await lab.runner.steady()

        assert not has_acted(lab)
        cluster.power_off("node-1")
        await until(lambda: has_acted(lab))
