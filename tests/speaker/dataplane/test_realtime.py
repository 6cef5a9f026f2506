"""Tests of speaker/dataplane/realtime.py and bgp_lite/host/realtime.py: the priority that a process gets."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

# Refuses SCHED_FIFO, runs the code under test, and prints its own nice value and that of a child.
PROGRAM = """
import errno, json, os, subprocess, sys
set_scheduler = os.sched_setscheduler
def refuse(pid, policy, param):
    if policy & ~os.SCHED_RESET_ON_FORK == os.SCHED_FIFO:
        raise PermissionError(errno.EPERM, "as in a pod")
    set_scheduler(pid, policy, param)
os.sched_setscheduler = refuse
%s
child = [sys.executable, "-c", "import os; print(os.getpriority(os.PRIO_PROCESS, 0))"]
print(json.dumps([os.getpriority(os.PRIO_PROCESS, 0), int(subprocess.check_output(child))]))
"""


@pytest.mark.parametrize(
    ("start", "priorities"),
    [
        ("from speaker.dataplane.realtime import use_realtime_priority as do; do()", [-20, 0]),
        ("from bgp_lite.host.realtime import prioritize; prioritize()", [-20, 0]),
    ],
)
@pytest.mark.root
def test_a_process_without_real_time_priority_gets_the_best_nice_value(start, priorities):
    """The data plane's children, the control plane among them, keep the usual one."""
    output = subprocess.check_output([sys.executable, "-c", PROGRAM % start], text=True)
    assert json.loads(output.splitlines()[-1]) == priorities
