"""Tests for which pods the controller pauses, and for how long.

A *rival* is another controller of the same load balancer class that the leader election does not hold back,
such as MetalLB's during a migration.  `pod(*args)` is the other controller, and numbers are seconds.
`update(pods, now)` takes the pods that exist, `running(now)` returns the rivals' names, and
`next_deadline(now)` the time at which that list changes by itself.
"""

import json
import math

import pytest

from allocator.leader.rivals import EXIT_GRACE_PERIOD, TERMINATION_TIMEOUT, ControllerPod, Rivals
from allocator.settings import parse


def pod(*args, phase="Running", env=(), **metadata):
    document = {
        "metadata": {
            "name": "other",
            "namespace": "metallb-system",
            "labels": {"app": "metallb"},
            **metadata,
        },
        "spec": {"containers": [{"args": args, "env": [{"name": name} for name in env]}]},
        "status": {"phase": phase},
    }
    return ControllerPod.decode(json.dumps(document).encode())


def rivals_of(*flags):
    return Rivals(parse(flags, {"METALLB_NAMESPACE": "metallb-system", "METALLB_POD_NAME": "own"}))


CASES = {
    "MetalLB": ("--leader-elect", pod("--port=9120"), True),
    "MetalLB is about to start": ("--leader-elect", pod(phase="Pending"), True),
    "MetalLB with nameOverride": ("", pod(labels={}, env=["METALLB_POD_NAME"]), True),
    "MetalLB was evicted": ("", pod(phase="Failed"), False),
    "only a webhook": ("", pod("--webhook-mode=onlywebhook"), False),
    "another application": ("", pod(labels={"app.kubernetes.io/name": "ingress-nginx"}), False),
    "its own pod": ("", pod(name="own"), False),
    "another class": ("--lb-class=trial", pod(), False),
    "the same class": ("--lb-class=trial", pod("-lb-class", "trial"), True),
    "both use the Lease": ("--leader-elect", pod("--leader-elect", "--port=1"), False),
    "started by a shell": ("--leader-elect", pod("-c", "exec crier-controller --leader-elect"), False),
    "only the other uses the Lease": ("", pod("--leader-elect"), True),
    "extraArgs turn it off": ("--leader-elect", pod("--leader-elect", "--leader-elect=false"), True),
}
"""This controller's flags, the other pod, and whether this controller pauses."""


@pytest.mark.parametrize(("flags", "other", "pauses"), CASES.values(), ids=CASES)
def test_who_is_a_rival(flags, other, pauses):
    rivals = rivals_of(*flags.split())
    rivals.update([other], 0)
    assert bool(rivals.running(3600)) == pauses


def test_a_process_outlives_its_pod():
    rivals = rivals_of()
    rivals.update([pod()], 0)
    rivals.update([], 100)
    rivals.update([], 101)
    assert (rivals.running(101), rivals.next_deadline(101)) == (["other"], 100 + EXIT_GRACE_PERIOD)
    assert rivals.running(100 + EXIT_GRACE_PERIOD) == []


def test_a_pod_on_a_dead_node_causes_one_pause():
    """Such a pod stays terminating, and stops counting after `TERMINATION_TIMEOUT`."""
    rivals, stuck = rivals_of(), pod(deletionTimestamp="2026-01-01T00:00:00Z")
    rivals.update([stuck], 0)
    assert rivals.running(TERMINATION_TIMEOUT - 1) == ["other"]
    for now, pods in ((TERMINATION_TIMEOUT, [stuck]), (500, [stuck]), (600, [])):
        rivals.update(pods, now)
        assert (rivals.running(now), rivals.next_deadline(now)) == ([], math.inf)
