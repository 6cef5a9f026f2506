"""Simulated speakers get new VIPs, which n0 must probe.  `peak` includes its replies to self-checks."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from speaker.dataplane.ownership.conflicts import PROBES
from speaker.dataplane.ownership.effects import SendProbe
from speaker.ipc.messages import DesiredState
from tests.speaker.dataplane.one_owner import VIP, Cluster
from tests.tools.extended import extended


class Growing(Cluster):
    def __init__(self, size=3, vips=0, probe_time=0.6) -> None:
        self._probe_time, self.probes = probe_time, 0
        self.created_at: dict[str, float] = {}
        self.announced_at: dict[str, float] = {}
        super().__init__(size, vips)

    def _launch(self, name):
        self.flags = replace(self.flags, probe_time=self._probe_time)
        return super()._launch(name)

    def _perform_on_lan(self, speaker, effect) -> None:
        if isinstance(effect, SendProbe):
            self.probes += 1
            self._count_frames(speaker.name)
        super()._perform_on_lan(speaker, effect)

    def _frame(self, name, vip, *arguments) -> None:
        self.announced_at.setdefault(vip, self.now)
        super()._frame(name, vip, *arguments)

    def add(self, count, gap=0.0, untried=True, uninformed="") -> None:
        """Add VIPs, `gap` seconds apart."""
        for vip in self._make_vips(len(self.state.vips) + count, ())[-count:]:
            self.created_at[vip.address] = self.now
            vips = (*self.state.vips, replace(vip, untried=untried))
            self.state = DesiredState(self.state.generation + 1, vips)
            for name, speaker in self.speakers.items():
                if name != uninformed:
                    self._configure(speaker)
            self.run(gap)

    def fault(self) -> str:
        return self.speakers["n1"].core.self_checks.monitor.last_repliers_and_fault(VIP)[1]


@pytest.mark.parametrize(("count", "gap"), [(14, 0.1), (40, 0.4), extended(7, 0.1), extended(130, 0.0)])
def test_each_vip_of_a_burst_is_probed_and_announced_within_five_virtual_seconds(count, gap):
    lan = Growing()
    lan.add(count, gap)
    lan.run(5.0)
    assert lan.probes == PROBES * count
    assert max(lan.announced_at[vip] - at for vip, at in lan.created_at.items()) < 5
    assert lan.peak() <= 15 + 2 * count


@pytest.mark.parametrize(("old", "new", "gap"), [(0, 7, 0.0), (0, 10, 0.2), (8, 4, 0.05), (30, 2, 0.0)])
def test_a_few_new_vips_do_not_trip_arp_inspection(old, new, gap):
    lan = Growing(4, old)
    lan.add(new, gap)
    lan.run(10.0)
    assert lan.peak() <= 15


@pytest.mark.parametrize("untried", [True, False])
def test_no_peer_warns_of_a_vip_that_is_being_probed(untried):
    lan = Growing(probe_time=10.0)
    lan.add(1, untried=untried)
    lan.run(9.9)
    assert (lan.responders(VIP), lan.fault()) == ([], "")


def test_peers_still_warn_of_a_new_vip_whose_owner_never_responds():
    lan = Growing()
    lan.add(1, uninformed="n0")
    lan.run(20.0)
    assert lan.fault() == "unanswered"
