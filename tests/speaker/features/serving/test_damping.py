"""Tests to which nodes, and how often, failed tests may move a VIP."""

from speaker.features.serving.cases import MoveLimits
from speaker.features.serving.damping import PERIOD, RecentFailures
from speaker.ipc.verdicts import NodeVerdict, VerdictKind

VIP = "192.0.2.1"


def fail(failures, node, successor, now):
    failures.update({(node, VIP): NodeVerdict(VIP, node, VerdictKind.FAILS, "tester", 60, successor)}, now)


def test_the_third_move_is_the_last_for_ten_minutes():
    failures = RecentFailures()
    for now, (node, successor) in enumerate(["ab", "ab", "bc", "c ", "cd"]):
        assert failures.find_limits(VIP, now).may_move
        fail(failures, node, successor.strip(), now)
    assert failures.find_limits(VIP, PERIOD - 1) == MoveLimits(frozenset("abc"), may_move=False)
    assert failures.find_limits(VIP, PERIOD + 1) == MoveLimits(frozenset("bc"), may_move=True)
    assert failures.find_limits("192.0.2.2", 5) == MoveLimits()
