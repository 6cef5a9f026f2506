"""Tests which nodes a speaker reports.  A report has the Unix time at which each node was found down."""

from __future__ import annotations

import pytest

from speaker.features.pod_failover.lost_nodes import update_report
from speaker.ipc.messages import MemberStatus

NODES = {"a", "b"}


def member(*, reachable: bool = False, **state: bool) -> MemberStatus:
    return MemberStatus("b", "192.0.2.2", 7946, "alive", reachable, **state)


@pytest.mark.parametrize("state", [{}, {"in_hiccup": True}, {"away": True}, {"away": True, "hung": True}])
def test_the_loss_of_a_speaker_alone_is_not_reported(state: dict[str, bool]) -> None:
    assert update_report({}, [member(**state)], NODES, 1.0) == {}


def test_a_node_that_is_down_keeps_its_first_time_until_it_works_again() -> None:
    report = update_report({}, [member(down=True)], NODES, 1.0)
    for members in ([member(down=True)], [member()], [], [member(reachable=True, down=True)]):
        assert update_report(report, members, NODES, 2.0) == {"b": 1.0}
    for back in (member(reachable=True), member(away=True)):
        assert update_report(report, [back], NODES, 3.0) == {}


def test_a_deleted_node_is_not_reported() -> None:
    assert update_report({"b": 1.0}, [member(down=True)], {"a"}, 2.0) == {}
