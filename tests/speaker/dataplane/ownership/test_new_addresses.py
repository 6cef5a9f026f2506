"""Tests which addresses count as new, so that their owner first sends ARP probes.

A `Node` is one of the speakers a to d; strings have a letter for each node.  `starting` returns one whose
first desired state has the VIP.  Until `probed_until`, a peer's self-check expects no ARP reply for the VIP.
An *untried* address has just been chosen by the controller.
"""

from __future__ import annotations

import pytest

from crier.election.move_causes import NO_OTHER_OWNER
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.conflicts import MAX_PROBE_DELAY
from speaker.dataplane.ownership.decision import SLOW_START_TIME, TURN_TIMEOUT
from speaker.dataplane.ownership.effects import SendProbe, StopResponding
from speaker.dataplane.ownership.record import UNKNOWN_VIP_TTL
from speaker.dataplane.ownership.timers import LONG_AGO
from speaker.settings import ConflictPolicy
from tests.speaker.dataplane.ownership.one_speaker import STARTS, Node, event_reasons, vip_entry
from tests.speaker.ownership_helpers import METALLB, OTHER_HOST, SPEAKER_B, VIP, actions, events

PROBE_TIME = 0.6


def starting(me, **fields):
    ownership = Ownership(me, has_gossip=False, probe_time=PROBE_TIME)
    ownership.apply_changes({VIP: (vip_entry("ab", **fields),)}, 0.0)
    return ownership


def test_peers_give_the_owner_of_a_new_address_time_for_its_probes():
    node = Node("b", probe_time=PROBE_TIME)
    node.set_candidates("abcd")
    assert node.vip.probed_until == pytest.approx(node.now + PROBE_TIME + MAX_PROBE_DELAY)


@pytest.mark.parametrize(("further_vips", "delay"), [(0, 0.0), (1, 0.0), (9, SLOW_START_TIME)])
def test_the_second_candidate_probes_a_new_address_when_the_first_has_had_its_time(further_vips, delay):
    node = Node("b", probe_time=PROBE_TIME)
    others = (f"192.0.2.{100 + number}" for number in range(further_vips))
    node.ownership.apply_changes({each: (vip_entry("acd", address=each),) for each in others}, node.now)
    effects = node.set_candidates("abcd") + node.wait(PROBE_TIME + delay + TURN_TIMEOUT - 0.01)
    assert actions(effects) == []
    assert actions(node.wait(PROBE_TIME + 0.02))[:4] == [SendProbe(VIP, None)] * 3 + [STARTS]


def test_the_second_candidate_does_not_take_an_address_that_the_first_has_left_to_another_host():
    node = Node("b", probe_time=PROBE_TIME, policy=ConflictPolicy.YIELD)
    effects = node.set_candidates("abcd") + node.wait(PROBE_TIME + TURN_TIMEOUT)
    effects += node.receive_arp(OTHER_HOST) + node.set_reachable("abc") + node.wait(5)
    assert actions(effects) == [SendProbe(VIP, None), StopResponding(VIP)]


def test_a_speaker_without_records_gets_all_the_time_for_a_new_address():
    node = Node("b", METALLB, probe_time=PROBE_TIME)
    assert actions(node.set_candidates("abcd") + node.wait(60)) == []


@pytest.mark.parametrize(("untried", "until"), [(False, LONG_AGO), (True, PROBE_TIME + MAX_PROBE_DELAY)])
def test_a_starting_speaker_expects_probes_only_for_an_untried_address_and_only_once(untried, until):
    ownership = starting("b", untried=untried)
    ownership.apply_changes({VIP: (vip_entry("abc", untried=untried),)}, 5.0)
    assert ownership.vip_state(VIP).probed_until == pytest.approx(until)


def test_an_address_of_the_first_desired_state_is_new_when_it_returns_much_later():
    ownership = starting("a")
    ownership.apply_changes({VIP: ()}, 1.0)
    assert ownership.apply_changes({VIP: (vip_entry("ab"),)}, 2 * UNKNOWN_VIP_TTL) == [SendProbe(VIP, None)]


def test_a_reply_of_a_speaker_without_records_is_no_address_conflict():
    node = Node("a", METALLB, probe_time=PROBE_TIME, policy=ConflictPolicy.YIELD)
    assert actions(node.set_candidates("abcd")) == [SendProbe(VIP, None)]
    effects = node.receive_arp(SPEAKER_B)
    assert (actions(effects), events(effects)) == ([STARTS], [("took_over", "")])


@pytest.mark.parametrize("policy", ConflictPolicy)
def test_the_reason_tells_a_new_address_from_one_that_all_speakers_had_left(policy):
    """With `yield`, both starts have probes."""
    node = Node("a", probe_time=PROBE_TIME, policy=policy)
    assert event_reasons(node.set_candidates("abcd") + node.wait(60)) == "new address"

    node.ownership = Ownership("a", has_gossip=True, probe_time=PROBE_TIME, policy=policy)
    effects = node.set_reachable("abcd") + node.set_candidates("abcd")
    effects += node.ownership.handle_first_contact(node.now) + node.wait(60)
    assert event_reasons(effects) == NO_OTHER_OWNER


def test_the_reason_says_that_the_other_host_has_gone():
    node = Node("a", probe_time=PROBE_TIME, policy=ConflictPolicy.YIELD)
    node.set_candidates("abcd")
    node.receive_arp(OTHER_HOST)
    assert event_reasons(node.wait(60)) == "the other host has gone"
