"""Tests the words for the reasons of the ranking."""

import math

import pytest

from crier.election.ranking import Reason
from crier.election.reason_texts import REASON_TEXTS, describe_owner, describe_reason


def test_each_reason_has_its_own_words():
    assert len({REASON_TEXTS[reason] for reason in Reason}) == len(Reason)


def test_the_code_of_a_later_release_is_shown_with_its_end():
    assert describe_reason("too_hot", 60).endswith("'too_hot' (until 1970-01-01T00:01:00Z)")


@pytest.mark.parametrize("until", [0, 1e300, -1e15, math.nan])
def test_an_end_that_is_no_time_is_left_out(until):
    assert describe_reason("cordoned", until) == REASON_TEXTS[Reason.CORDONED]


def test_a_doubt_is_not_given_as_the_merit_of_an_owner():
    assert describe_owner("cordoned").startswith("no other node is better")
    assert describe_owner("placed") == REASON_TEXTS[Reason.PLACED]
