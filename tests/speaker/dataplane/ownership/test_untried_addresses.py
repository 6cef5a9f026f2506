"""A speaker announces no untried address that another host has.  The controller chooses another one."""

from __future__ import annotations

import pytest

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.conflicts import RETRY_INTERVAL
from speaker.dataplane.ownership.effects import SendProbe, StartResponding, StopResponding
from speaker.ipc.messages import DesiredState, Vip
from speaker.settings import ConflictPolicy
from tests.speaker.announcers import (
    MAC,
    OTHER_HOST,
    VIP,
    acts,
    apply_state,
    receive_record_from,
    reported,
    set_reachable,
)

PROBE, ANSWER = SendProbe(VIP, None), StartResponding(VIP, None)


def state(*untried: bool, candidates: tuple[str, ...] = ("a", "b")) -> DesiredState:
    """Return a desired state with one Service for each value.  They share the VIP."""
    vips = (Vip(VIP, (f"ns/{number}",), candidates, untried=each) for number, each in enumerate(untried))
    return DesiredState(1, tuple(vips))


def member(policy: ConflictPolicy = ConflictPolicy.DEFEND) -> Ownership:
    ownership = Ownership("a", has_gossip=True, policy=policy, probe_time=0.6)
    ownership.handle_gossip_start(0.0)
    set_reachable(ownership, {"b"}, 0.0)
    ownership.handle_first_contact(0.0)
    apply_state(ownership, state(), 0.0)
    return ownership


@pytest.mark.parametrize("policy", list(ConflictPolicy))
def test_it_is_left_to_the_host_whatever_the_policy(policy: ConflictPolicy) -> None:
    ownership = member(policy)
    assert apply_state(ownership, state(True), 5.0) == [PROBE]
    effects = ownership.handle_frame(VIP, OTHER_HOST, 5.1)
    assert (reported(effects), acts(effects)) == ([("taken", MAC)], [StopResponding(VIP)])


def test_the_policy_decides_if_the_controller_has_no_other_address() -> None:
    ownership = member()
    apply_state(ownership, state(True), 5.0)
    ownership.handle_frame(VIP, OTHER_HOST, 5.1)
    assert acts(apply_state(ownership, state(False), 5.2)) == []
    assert acts(ownership.tick(5.1 + RETRY_INTERVAL)) == [PROBE]
    assert acts(ownership.handle_frame(VIP, OTHER_HOST, 5.2 + RETRY_INTERVAL)) == [ANSWER]


def test_the_policy_decides_if_one_of_its_services_asks_for_it() -> None:
    ownership = member()
    apply_state(ownership, state(True, False), 5.0)
    assert acts(ownership.handle_frame(VIP, OTHER_HOST, 5.1)) == [ANSWER]


def test_it_is_probed_even_if_it_is_older_than_the_speaker() -> None:
    ownership = Ownership("a", has_gossip=True, probe_time=0.6)
    ownership.handle_gossip_start(0.0)
    apply_state(ownership, state(True), 0.0)
    effects = [*set_reachable(ownership, {"b"}, 0.0), *ownership.handle_first_contact(0.0)]
    while not acts(effects):
        effects = ownership.tick(ownership.next_deadline())
    assert acts(effects) == [PROBE]


def test_it_is_probed_each_time_a_service_gets_it() -> None:
    ownership = member()
    apply_state(ownership, state(True), 5.0)
    ownership.handle_frame(VIP, OTHER_HOST, 5.1)
    apply_state(ownership, state(), 5.2)
    assert acts(apply_state(ownership, state(True), 4000.0)) == [PROBE]


@pytest.mark.parametrize(("was_answered", "first_step"), [(False, PROBE), (True, ANSWER)])
def test_a_take_over_waits_for_probes_only_if_no_node_has_answered(
    was_answered: bool, first_step: object
) -> None:
    ownership = member()
    apply_state(ownership, state(True, candidates=("b", "a")), 5.0)
    if was_answered:
        receive_record_from(ownership, "b", 5.6)
    assert acts(set_reachable(ownership, set(), 7.0)) == [first_step]
