"""Tests on which side of a partition a node is, by the numbers of the nodes that it reaches and knows."""

from __future__ import annotations

import pytest

from speaker.ipc import messages
from speaker.ipc.connectivity import Connectivity, Side
from speaker.ipc.messages import Members


@pytest.mark.parametrize(
    ("reached", "known", "side"),
    [
        (1, 1, Side.MAJORITY),
        (1, 2, Side.ALONE),
        (2, 3, Side.MAJORITY),
        (2, 4, Side.HALF),
        (2, 5, Side.MINORITY),
        (10, 100, Side.MINORITY),
        (9, 100, Side.FEW),  # less than a tenth
        (1, 100, Side.ALONE),
    ],
)
def test_the_side_follows_from_the_count(reached: int, known: int, side: Side) -> None:
    assert Connectivity(reached, known).side is side


def test_a_member_that_is_no_speaker_makes_no_majority() -> None:
    assert Connectivity.count({"a", "b", "c"}, {"a", "tool"}) == Connectivity(1, 3)  # speakers, reached


def test_the_control_plane_gets_the_value() -> None:
    sent = Members((), joined=True, connectivity=Connectivity(2, 5))
    assert messages.decode(messages.encode(sent)[messages.HEADER :]) == sent
