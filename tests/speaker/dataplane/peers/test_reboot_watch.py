"""Tests the port checks of one speaker without a cluster.  In `watch_b`, node b has just become away."""

from dataclasses import replace
from math import inf

import pytest

from speaker.dataplane.peers.reboots import CHECK_INTERVAL, REFUSALS, RebootWatch
from speaker.dataplane.peers.view import PeerView
from tests.speaker.dataplane.peers.viewer import Viewer

VIEW = Viewer().make_away("b")


def watch_b(view=VIEW):
    watch = RebootWatch("a")
    watch.handle_view(PeerView(), view, 0.0)
    return watch


def run_checks(watch, error, rounds):
    for _ in range(rounds):
        for check in watch.tick(watch.next_deadline()):
            watch.handle_result(check, error)


@pytest.mark.parametrize(
    ("error", "rebooting"), [(ConnectionRefusedError(), [("b", True)]), (TimeoutError(), [])]
)
def test_only_refusals_of_ports_that_were_open_show_a_reboot(error, rebooting):
    watch = watch_b()
    run_checks(watch, None, 1)
    watch.watch("b", VIEW, CHECK_INTERVAL)  # this speaker also becomes the stand-in
    run_checks(watch, error, REFUSALS)
    assert watch.list_changes(VIEW) == rebooting


def test_the_checks_end_with_the_absence():
    watch = watch_b()
    assert watch.next_deadline() == 0.0
    watch.handle_view(VIEW, replace(VIEW, away=frozenset()), 1.0)
    assert watch.next_deadline() == inf


def test_an_away_node_whose_address_gossip_does_not_know_is_not_checked():
    assert watch_b(replace(VIEW, members={})).next_deadline() == inf
