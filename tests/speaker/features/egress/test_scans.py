"""Shows when conntrack is scanned, and what counts as port exhaustion.

Egress SNAT scans conntrack to count the source ports in use.  Regular scans are 5 to 30 s apart, and take 2 %
of a CPU.  `note_scan` takes (CPU time, size of conntrack), and `is_due` (size of conntrack, this node's ports
or None if it can claim no more).  Growth by an eighth of the ports is a *burst*, whose early scans may take
10 %.  A *sweep* deletes stale UDP entries after each regular scan, and at least every 15 s.
"""

from __future__ import annotations

from socket import IPPROTO_TCP

import pytest

from speaker.features.egress.exhaustion import REPORT_TIME, ExhaustedPorts
from speaker.features.egress.flows import MAX_DESTINATIONS, Flow, Usage
from speaker.features.egress.scan_schedule import ScanSchedule
from tests.speaker.features.egress.builders import VIP


def count(servers):
    """Return the usage of one flow to each of these servers, which are numbers."""
    usage = Usage()
    for port, server in enumerate(servers):
        usage.add(Flow(b"", VIP.packed, port, server.to_bytes(4), 443, IPPROTO_TCP))
    return usage


@pytest.mark.parametrize(("cpu_time", "interval"), [(0.01, 5), (0.2, 10), (8, 30)])
def test_the_interval_grows_with_the_cost_up_to_a_limit(cpu_time, interval):
    schedule = ScanSchedule()
    schedule.note_scan(cpu_time, 0, now=0)
    assert [schedule.is_due(0, 2048, now) for now in (interval - 0.1, interval)] == [False, True]


def test_a_burst_causes_an_early_scan_on_a_node_that_can_claim_more_ports():
    schedule = ScanSchedule()
    schedule.note_scan(0.02, 1000, now=0)
    assert schedule.is_due(1300, 2048, now=0.25)
    assert not schedule.is_due(1300, 2048, now=0.1)
    assert not schedule.is_due(1100, 2048, now=0.25)
    assert not schedule.is_due(9000, None, now=0.25)


def test_early_scans_skip_the_sweep_but_cannot_starve_it():
    schedule, sweeps = ScanSchedule(), []
    for now in (*range(20), 24):  # only the first scan and the last are regular
        if schedule.begin_sweep_if_due(now):
            sweeps.append(now)
        schedule.note_scan(0.01, 0, now)
    assert sweeps == [0, 15, 24]


def test_the_busiest_destination_is_found_among_many_with_bounded_memory():
    usage = count(number if number % 10 else 0 for number in range(20000))
    assert usage.most_to_one_destination == 2000
    assert len(usage.destinations) <= MAX_DESTINATIONS


@pytest.mark.parametrize(
    ("servers", "failed", "drops"), [([1] * 250, 7, 7), ([1] * 250, 0, 0), (range(250), 7, 0)]
)
def test_exhaustion_needs_both_drops_and_a_busy_destination(servers, failed, drops):
    # The VIP has 256 ports, and a destination is busy with half of them.  The third argument of `update` is
    # conntrack's counter `insert_failed`.  `recent` lists a VIP for `REPORT_TIME`, and `drops` is a total.
    exhausted, scan = ExhaustedPorts(), ({VIP: count(servers)}, {VIP: 256})
    exhausted.update(*scan, 100, now=0)
    exhausted.update(*scan, 100 + failed, now=5)
    assert (VIP in exhausted.recent) == bool(drops)
    exhausted.update(*scan, 100 + failed, now=5 + REPORT_TIME)
    assert (exhausted.recent, exhausted.drops[VIP]) == ({}, drops)
