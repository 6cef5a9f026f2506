"""Tests that a speaker leaves an untried address to a host that has it already.

An address is *untried* while the controller would still choose another one for the Service.  `apply_state`
gives speaker a its VIPs, and returns effects; `actions` leaves out events, records and gratuitous ARP.
`set_reachable` names the running peers, and `receive_record_from` says that a peer owns the VIP.  A speaker
may respond after `handle_first_contact`.  It sends ARP probes for `probe_time` seconds; for a tried address
only if it is new.  `handle_frame` is a reply from `MAC`.  The policy `DEFEND` uses a tried address anyway.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.conflicts import RETRY_INTERVAL
from speaker.dataplane.ownership.effects import SendProbe, StartResponding, StopResponding
from speaker.ipc.messages import DesiredState, Vip
from speaker.settings import ConflictPolicy
from tests.speaker.ownership_helpers import (
    MAC,
    OTHER_HOST,
    VIP,
    actions,
    apply_state,
    events,
    receive_record_from,
    set_reachable,
)

PROBE, STARTS = SendProbe(VIP, None), StartResponding(VIP, None)  # None: on any interface
UNTRIED, TRIED = True, False


def desired_state(*untried: bool, candidates: tuple[str, ...] = ("a", "b")) -> DesiredState:
    """Return a desired state with one Service for each value.  They share the VIP."""
    vips = (Vip(VIP, (f"ns/{number}",), candidates, untried=each) for number, each in enumerate(untried))
    return DesiredState(1, tuple(vips))


def speaker_without_vips(policy: ConflictPolicy = ConflictPolicy.DEFEND) -> Ownership:
    ownership = Ownership("a", has_gossip=True, policy=policy, probe_time=0.6)
    ownership.handle_gossip_start(0.0)
    set_reachable(ownership, {"b"}, 0.0)
    ownership.handle_first_contact(0.0)
    apply_state(ownership, desired_state(), 0.0)
    return ownership


@pytest.mark.parametrize("policy", list(ConflictPolicy))
def test_an_untried_address_is_left_to_another_host_whatever_the_policy(policy: ConflictPolicy) -> None:
    ownership = speaker_without_vips(policy)
    assert apply_state(ownership, desired_state(UNTRIED), 5.0) == [PROBE]
    effects = ownership.handle_frame(VIP, OTHER_HOST, 5.1)
    assert (events(effects), actions(effects)) == ([("taken", MAC)], [StopResponding(VIP)])


def test_the_policy_decides_if_the_controller_has_no_other_address() -> None:
    ownership = speaker_without_vips()
    apply_state(ownership, desired_state(UNTRIED), 5.0)
    ownership.handle_frame(VIP, OTHER_HOST, 5.1)
    assert actions(apply_state(ownership, desired_state(TRIED), 5.2)) == []
    assert actions(ownership.tick(5.1 + RETRY_INTERVAL)) == [PROBE]
    assert actions(ownership.handle_frame(VIP, OTHER_HOST, 5.2 + RETRY_INTERVAL)) == [STARTS]


def test_the_policy_decides_if_a_shared_address_is_untried_for_only_one_service() -> None:
    ownership = speaker_without_vips()
    apply_state(ownership, desired_state(UNTRIED, TRIED), 5.0)
    assert actions(ownership.handle_frame(VIP, OTHER_HOST, 5.1)) == [STARTS]


def test_an_untried_address_is_probed_even_if_it_is_older_than_the_speaker() -> None:
    ownership = Ownership("a", has_gossip=True, probe_time=0.6)
    ownership.handle_gossip_start(0.0)
    apply_state(ownership, desired_state(UNTRIED), 0.0)
    effects = [*set_reachable(ownership, {"b"}, 0.0), *ownership.handle_first_contact(0.0)]
    while not actions(effects):
        effects = ownership.tick(ownership.next_deadline())
    assert actions(effects) == [PROBE]


def test_an_untried_address_is_probed_each_time_a_service_gets_it() -> None:
    ownership = speaker_without_vips()
    apply_state(ownership, desired_state(UNTRIED), 5.0)
    ownership.handle_frame(VIP, OTHER_HOST, 5.1)
    apply_state(ownership, desired_state(), 5.2)
    assert actions(apply_state(ownership, desired_state(UNTRIED), 4000.0)) == [PROBE]


@pytest.mark.parametrize(("was_answered", "first_step"), [(False, PROBE), (True, STARTS)])
def test_a_takeover_waits_for_probes_only_if_no_node_has_responded(was_answered, first_step):
    ownership = speaker_without_vips()
    apply_state(ownership, desired_state(UNTRIED, candidates=("b", "a")), 5.0)
    if was_answered:
        receive_record_from(ownership, "b", 5.6)
    assert actions(set_reachable(ownership, set(), 7.0)) == [first_step]
