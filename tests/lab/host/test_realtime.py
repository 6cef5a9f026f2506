"""Tests that the lab takes the real-time priority from the processes of a node that it powers off.

Otherwise, while they exit, they would keep the surviving speakers from the CPU.
"""

import os
import subprocess

from lab.host.realtime import drop_realtime_priority


def test_a_process_gets_normal_priority_and_one_that_has_ended_is_skipped() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        os.sched_setscheduler(process.pid, os.SCHED_BATCH, os.sched_param(0))  # SCHED_FIFO needs privileges
        drop_realtime_priority(process.pid)
        assert os.sched_getscheduler(process.pid) == os.SCHED_OTHER
    drop_realtime_priority(process.pid)
