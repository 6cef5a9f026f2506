"""ARP replies that get lost in a hiccup count against no node.  The simulated speaker n0 has the VIP."""

from __future__ import annotations

import pytest

from crier.ops.hold_down import FIRST_HOLD
from speaker.dataplane.self_check.lost_replies import SUSPICION_TIMEOUT
from speaker.ipc.availability import Serving
from tests.speaker.dataplane.one_owner import VIP, Cluster


def make_cluster(**options):
    """Return a cluster that checks its VIP each second, and in which a takeover waits out each hiccup."""
    lan = Cluster(self_check_interval=1.0, **options)
    for name, speaker in lan.speakers.items():
        list(speaker.core.set_peers_without_path(frozenset(lan.speakers) - {name}))
    return lan


def flap(lan, name, seconds):
    """Cut a node off several times.  Return the faults that the self-checks have reported meanwhile."""
    faults = set()
    for _ in range(6):
        lan.unplug(name)
        lan.run(seconds)
        lan.heal()
        for _ in range(4):
            monitors = (speaker.core.self_checks.monitor for speaker in lan.speakers.values())
            faults |= {monitor.last_repliers_and_fault(VIP)[1] for monitor in monitors}
            lan.run(0.3)
    lan.run(3.0)
    return faults - {""}


@pytest.mark.parametrize("seconds", [0.8, 1.8])
def test_an_owner_keeps_its_vip_through_repeated_hiccups(seconds):
    lan = make_cluster(hiccup_time=10.0)  # enough for all of them together
    assert flap(lan, "n0", seconds) == set()
    assert (lan.takeovers, lan.owners(VIP)) == ([], {"n0"})


def test_the_hiccups_of_a_stand_in_do_not_cost_the_owner_its_vip():
    lan = make_cluster()
    lan.stop("n0")
    lan.run(3.0)
    assert flap(lan, "n1", 1.8) == set()
    assert lan.owners(VIP) == {"n0"}


def test_a_query_between_a_crash_and_the_start_of_the_stand_in_confirms_no_fault():
    """An earlier query has lost its reply by chance, so one more would do."""
    for delay in range(720, 900, 40):  # milliseconds, around the next query
        lan = Cluster(self_check_interval=1.0)
        lan.set_fault("n0", Serving.UNHEARD)
        while not lan.speakers["n1"].core.self_checks.monitor.has_unconfirmed_fault:
            lan.run(0.01)
        lan.set_fault("n0", Serving.YES)
        lan.run(delay / 1000)
        lan.crash("n0")
        lan.run(2.0)
        assert lan.speakers["n1"].core.self_checks.monitor.last_repliers_and_fault(VIP)[1] == "", delay
        assert lan.owners(VIP) == {"n0"}, delay


class PreferringCluster(Cluster):
    def _make_vips(self, count, tiers):
        return super()._make_vips(count, tiers=(1, 2))


def test_a_node_whose_replies_got_lost_tries_again_and_ever_later():
    lan = PreferringCluster(self_check_interval=1.0)
    for hold in (0.0, FIRST_HOLD):
        lan.set_fault("n0", Serving.UNHEARD)
        lan.run(8.0)
        assert lan.owners(VIP) == {"n1"}
        lan.set_fault("n0", Serving.YES)
        lan.run(hold + 5.0)
        assert lan.owners(VIP) == {"n1"}
        lan.run(SUSPICION_TIMEOUT)
        assert lan.owners(VIP) == {"n0"}


def test_lost_replies_are_still_found_after_a_hiccup():
    lan = make_cluster()
    lan.set_fault("n0", Serving.UNHEARD)
    lan.hiccup("n0", 1.5)
    lan.run(15.0)
    assert lan.owners(VIP) == {"n1"}
