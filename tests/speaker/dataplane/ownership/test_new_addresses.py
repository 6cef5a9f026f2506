"""Tests which addresses count as new, so that their owner first sends ARP probes.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `starting` returns one whose
first desired state has the VIP.  Until `probed_until`, a peer's self-check expects no ARP reply for the VIP.
An *untried* address has just been chosen by the controller.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.conflicts import MAX_PROBE_DELAY
from speaker.dataplane.ownership.effects import SendProbe
from speaker.dataplane.ownership.record import UNKNOWN_VIP_TTL
from speaker.dataplane.ownership.timers import LONG_AGO
from tests.speaker.dataplane.ownership.one_speaker import STARTS, Node, vip_entry
from tests.speaker.ownership_helpers import SPEAKER_B, VIP, actions, events

PROBE_TIME = 0.6


def starting(me, **fields):
    ownership = Ownership(me, has_gossip=False, probe_time=PROBE_TIME)
    ownership.apply_changes({VIP: (vip_entry("ab", **fields),)}, 0.0)
    return ownership


def test_peers_give_the_owner_of_a_new_address_time_for_its_probes():
    node = Node("b", probe_time=PROBE_TIME)
    node.set_candidates("abcd")
    assert node.vip.probed_until == pytest.approx(node.now + PROBE_TIME + MAX_PROBE_DELAY)


@pytest.mark.parametrize(("untried", "until"), [(False, LONG_AGO), (True, PROBE_TIME + MAX_PROBE_DELAY)])
def test_a_starting_speaker_expects_probes_only_for_an_untried_address_and_only_once(untried, until):
    ownership = starting("b", untried=untried)
    ownership.apply_changes({VIP: (vip_entry("abc", untried=untried),)}, 5.0)
    assert ownership.vip_state(VIP).probed_until == pytest.approx(until)


def test_an_address_of_the_first_desired_state_is_new_when_it_returns_much_later():
    ownership = starting("a")
    ownership.apply_changes({VIP: ()}, 1.0)
    assert ownership.apply_changes({VIP: (vip_entry("ab"),)}, 2 * UNKNOWN_VIP_TTL) == [SendProbe(VIP, None)]


def test_a_known_speaker_is_no_address_conflict_even_without_gossip():
    ownership = starting("a", untried=True)
    effects = ownership.handle_frame(VIP, SPEAKER_B, 0.1)
    assert (actions(effects), events(effects)) == ([STARTS], [("took_over", "")])
    ownership.handle_frame(VIP, SPEAKER_B, 0.2)
    assert events(ownership.tick(1.0)) == [("contradicted", SPEAKER_B.mac)]
