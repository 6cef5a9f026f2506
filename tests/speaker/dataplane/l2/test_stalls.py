"""A speaker that has stood still reads its peers' messages before it sends ARP again."""

from __future__ import annotations

import signal
from math import inf

import pytest

from speaker.dataplane.l2.stalls import QUIET_TIME, Stalls
from tests.speaker.dataplane.on_lan import V4, Prober, three_nodes
from tests.tools.waiting import wait_until


def test_only_a_late_wakeup_starts_a_quiet_time_and_only_one():
    stalls = Stalls()
    due = stalls.plan_wakeup(0.0, has_vips=True)
    assert stalls.find_quiet_time(due + 0.05) == 0
    quiet_times = [stalls.find_quiet_time(5.0 + later) for later in (0, 0.1, QUIET_TIME + 0.05)]
    assert quiet_times == pytest.approx([QUIET_TIME, QUIET_TIME - 0.1, 0])


def test_a_speaker_without_vips_may_sleep():
    stalls = Stalls()
    assert (stalls.plan_wakeup(0.0, has_vips=False), stalls.find_quiet_time(60.0)) == (inf, 0)


@pytest.mark.netns
@pytest.mark.system
@pytest.mark.alone
def test_a_speaker_that_wakes_up_leaves_the_queued_requests_to_the_new_owner(tmp_path):
    with three_nodes(tmp_path, stand_in_time=0) as (client, nodes):
        prober, hung = Prober(client), nodes["a"]
        with prober.sock:
            hung.process.send_signal(signal.SIGSTOP)
            new_owner = nodes["b"].station.mac()
            prober.probe_until(lambda: prober.last_replies_from(new_owner, 100))
            # Otherwise the VIP would return to the first candidate.
            for node in nodes.values():
                node.set_vips({"address": V4, "candidates": ("b", "a")})
            wait_until(lambda: nodes["b"].events("withdrew"))  # the other VIP
            prober.replies.clear()
            hung.process.send_signal(signal.SIGCONT)
            wait_until(lambda: hung.events("handed_over"))
            prober.read()
        assert hung.station.mac() not in {mac for _, mac in prober.replies}
