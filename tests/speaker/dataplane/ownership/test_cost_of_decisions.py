"""Tests that the usual decisions about a VIP look only at the nodes that they concern.

A failover decides about thousands of VIPs on each speaker.  `WatchedNames` is the set of running speakers,
and notes which names are looked up in it.  The VIP's first candidates are a and b, and a owns it.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.speaker.dataplane.ownership.views import MANY, in_large_cluster


class WatchedNames(frozenset):
    def __init__(self, _):
        self.asked = set()

    def __contains__(self, name):
        self.asked.add(name)
        return super().__contains__(name)


@pytest.mark.parametrize(("running", "owner"), [("ab", "a"), ("b", "b")], ids=["it follows", "it takes over"])
def test_a_speaker_that_waits_for_no_turn_ignores_the_later_candidates(running, owner):
    node = in_large_cluster("b", running=(*running, "c", *MANY))
    names = WatchedNames((*running, *MANY))
    node.ownership.update_members(replace(node.ownership.peers, reachable=names), node.now)
    node.receive_record("a", "a")
    names.asked.clear()
    node.set_candidates(("a", "b", *MANY))
    assert (node.vip.owner, names.asked) == (owner, {"a", "b"})
