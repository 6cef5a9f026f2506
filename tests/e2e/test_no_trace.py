"""With the shipped defaults, a short pause or an outage of the whole LAN leaves no trace.

Each case is one trial of `lab/nemesis/traces`.  The cases of one size share a cluster.
"""

from __future__ import annotations

from contextlib import contextmanager

import pytest

from lab.application.cluster import ApplicationSettings
from lab.nemesis.traces.cluster import open_cluster
from lab.nemesis.traces.faults import Fault, FaultKind
from lab.nemesis.traces.report import list_problems, summarize
from lab.nemesis.traces.trial import run_trial

pytestmark = [pytest.mark.system, pytest.mark.alone]

OUTAGES = (FaultKind.SWITCH_REBOOT, FaultKind.SILENT_SWITCH)
FAULTS = [
    *(Fault(FaultKind.PAUSE, seconds) for seconds in (0.3, 1.5, 4)),
    *(Fault(kind, seconds) for seconds in (8, 30) for kind in OUTAGES),
]
USUAL = Fault(FaultKind.PAUSE, 1.5), Fault(FaultKind.SWITCH_REBOOT, 8)
"""The faults that CI plays."""


def name_fault(fault):
    return f"{fault.kind.name.lower()}-{fault.seconds:g}"


@contextmanager
def run_cluster(nodes):
    with open_cluster(ApplicationSettings(nodes), print) as cluster:
        cluster.set_up()
        yield cluster


def check_no_trace(cluster, fault):
    trial = run_trial(cluster, fault)
    print(summarize(trial))
    problems = list_problems(trial)
    assert not problems, "\n".join(problems)


class TestThreeNodes:
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, kube_programs):
        with run_cluster(3) as opened:
            yield opened

    @pytest.mark.parametrize(
        "fault",
        [fault if fault in USUAL else pytest.param(fault, marks=pytest.mark.long) for fault in FAULTS],
        ids=name_fault,
    )
    def test_afterwards_nothing_has_changed(self, cluster, fault):
        check_no_trace(cluster, fault)


@pytest.mark.long
class TestOtherSizes:
    @pytest.fixture(scope="class", params=[2, 4], ids="{}-nodes".format)
    @classmethod
    def cluster(cls, request, kube_programs):
        with run_cluster(request.param) as opened:
            yield opened

    @pytest.mark.parametrize("fault", FAULTS, ids=name_fault)
    def test_afterwards_nothing_has_changed(self, cluster, fault):
        check_no_trace(cluster, fault)
