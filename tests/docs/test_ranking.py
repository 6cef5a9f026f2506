"""Tests that the manual lists the reasons of the ranking, in the ranking's order."""

import re
from pathlib import Path

from crier.election.ranking import DOUBTS, Reason

PAGE = Path(__file__).parents[2] / "docs/internals/failover.md"


def test_the_two_lists_have_all_reasons_in_their_order():
    head = PAGE.read_text("utf-8").partition("\n## The ranking\n")[2].partition("\n## ")[0]
    lists = [re.findall(r"\(`([a-z_]+)`", block) for block in head.split("\n\n") if block.startswith("1. ")]
    reasons = list(Reason)
    assert lists == [reasons[reasons.index(Reason.PREFERRED) : reasons.index(DOUBTS[0])], list(DOUBTS)]
