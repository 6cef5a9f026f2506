"""Tests the probes for a new VIP, and the cases in which a node answers without probes."""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.conflicts import RETRY_INTERVAL
from speaker.dataplane.ownership.effects import (
    Effect,
    RepeatGratuitous,
    SendProbe,
    StartResponding,
    StopResponding,
)
from speaker.dataplane.ownership.state import Probing
from speaker.dataplane.peers.sender import Sender
from speaker.ipc.messages import DesiredState, Vip
from speaker.settings import ConflictPolicy
from tests.speaker.announcers import (
    MAC,
    OTHER_HOST,
    SPEAKER_B,
    UNKNOWN,
    VIP,
    acts,
    apply,
    desired,
    phase,
    reported,
    sees,
    take,
)

TIME = 0.6
ANSWERS = [StartResponding(VIP, None)]


def member(
    me: str = "a", others: Iterable[str] = ("b",), policy: ConflictPolicy = ConflictPolicy.DEFEND
) -> Ownership:
    """Return an announcer whose first desired state had no VIPs."""
    announcer = Ownership(me, has_gossip=True, policy=policy, probe_time=TIME)
    announcer.handle_gossip_start(0.0)
    sees(announcer, set(others), 0.0)
    announcer.handle_first_contact(0.0)
    apply(announcer, DesiredState(1, ()), 0.0)
    return announcer


def probing(policy: ConflictPolicy = ConflictPolicy.DEFEND, others: Iterable[str] = ("b",)) -> Ownership:
    """Return an announcer that has started to probe for a VIP at time 1.0."""
    announcer = member(others=others, policy=policy)
    assert apply(announcer, desired("a", "b", generation=2), 1.0) == [SendProbe(VIP, None)]
    assert not announcer.is_responding
    return announcer


def until_idle(announcer: Ownership, end: float = 10.0) -> list[tuple[float, Effect]]:
    """Run `Ownership` until nothing is due before `end`.  Return its actions and their times."""
    actions: list[tuple[float, Effect]] = []
    while (at := announcer.next_deadline()) < end:
        actions += [(round(at, 6), effect) for effect in acts(announcer.tick(at))]
    return actions


def test_a_new_vip_is_probed_for_three_times_and_then_answered() -> None:
    assert until_idle(probing()) == [
        (1.2, SendProbe(VIP, None)),
        (1.4, SendProbe(VIP, None)),
        (1.6, StartResponding(VIP, None)),
    ]


def test_a_probe_time_of_zero_disables_probes() -> None:
    announcer = Ownership("a", has_gossip=False)
    apply(announcer, DesiredState(1, ()), 0.0)
    assert acts(apply(announcer, desired("a", generation=2), 1.0)) == ANSWERS


def test_the_first_desired_state_is_answered_without_probes_even_if_it_comes_in_parts() -> None:
    announcer = Ownership("a", has_gossip=False, probe_time=TIME)
    first = {f"192.0.2.{n}": (Vip(f"192.0.2.{n}", ("n/s",), ("a",)),) for n in range(4)}
    effects = [
        *announcer.apply_changes({address: first[address] for address in list(first)[:2]}, 0.0, more=True),
        *announcer.apply_changes({address: first[address] for address in list(first)[2:]}, 0.0),
    ]
    assert acts(effects) == [StartResponding(address, None) for address in first]


def test_a_take_over_never_waits_for_probes() -> None:
    """The VIP is new, but another node had to probe for it."""
    for change in (set[str](), {"b"}):
        announcer = member()
        assert apply(announcer, desired("b", "a", generation=2), 1.0) == []
        if change:
            assert acts(apply(announcer, desired("a", "b", generation=3), 1.1)) == ANSWERS
        else:
            assert acts(sees(announcer, change, 1.1)) == ANSWERS
            sees(announcer, {"b"}, 2.0)
            assert acts(take(announcer, "b", 2.1)) == [StopResponding(VIP)]
            assert acts(sees(announcer, change, 7.0)) == ANSWERS


def test_a_speaker_that_has_not_joined_yet_does_not_probe() -> None:
    announcer = Ownership("a", has_gossip=True, probe_time=TIME)
    apply(announcer, DesiredState(1, ()), 0.0)
    announcer.handle_gossip_start(0.0)
    apply(announcer, desired("a", generation=2), 0.5)
    assert acts(announcer.handle_first_contact(1.0)) == ANSWERS


@pytest.mark.parametrize("policy", list(ConflictPolicy))
@pytest.mark.parametrize("also_probing", [False, True])
def test_an_address_of_another_host_is_reported_and_the_policy_decides(
    policy: ConflictPolicy, also_probing: bool
) -> None:
    announcer = probing(policy)
    effects = announcer.handle_frame(VIP, OTHER_HOST, 1.1, probing=also_probing)
    assert reported(effects)[0] == ("conflict", MAC)
    vip = announcer.vip(VIP)
    assert vip is not None
    assert vip.claimed_by == MAC
    assert acts(effects) == ([StopResponding(VIP)] if policy is ConflictPolicy.YIELD else ANSWERS)
    assert until_idle(announcer) == []


def test_an_address_left_to_another_host_is_probed_for_again_whatever_arrives_meanwhile() -> None:
    announcer = probing(ConflictPolicy.YIELD)
    announcer.handle_frame(VIP, OTHER_HOST, 1.1)
    retry = 1.1 + RETRY_INTERVAL
    for now in (2.0, 5.0, 9.0):
        assert announcer.handle_frame(VIP, OTHER_HOST, now) == []
        assert announcer.next_deadline() == retry
    assert until_idle(announcer, retry + TIME + 1.0)[-1] == (round(retry + TIME, 6), *ANSWERS)
    assert announcer.handle_frame(VIP, OTHER_HOST, 70.0) == [], "an owner defends the VIP"
    assert RepeatGratuitous(VIP, 1) in announcer.tick(71.0)


def test_an_address_left_to_another_host_can_be_removed_or_move() -> None:
    for state in (DesiredState(3, ()), desired("b", generation=3)):
        announcer = probing(ConflictPolicy.YIELD)
        announcer.handle_frame(VIP, OTHER_HOST, 1.1)
        assert apply(announcer, state, 2.0) == [StopResponding(VIP)]
        take(announcer, "b", 2.0)
        assert announcer.next_deadline() == float("inf")


def test_an_address_that_another_speaker_has_is_taken_over() -> None:
    announcer = probing()
    assert acts(announcer.handle_frame(VIP, SPEAKER_B, 1.1)) == ANSWERS
    assert until_idle(announcer) == []


def test_an_unidentified_sender_may_be_a_speaker_so_the_conflict_follows_the_answer() -> None:
    announcer = probing()
    assert acts(announcer.handle_frame(VIP, UNKNOWN, 1.1)) == ANSWERS
    assert reported(announcer.tick(2.0)) == [("conflict", MAC)]


@pytest.mark.parametrize("sender", [SPEAKER_B, UNKNOWN])
def test_two_speakers_that_probe_at_the_same_time_are_no_conflict(sender: Sender) -> None:
    announcer = probing()
    assert announcer.handle_frame(VIP, sender, 1.1, probing=True) == []
    assert phase(announcer) is Probing


def test_a_probe_of_another_host_for_an_owned_vip_is_no_conflict() -> None:
    announcer = probing()
    until_idle(announcer)
    assert announcer.handle_frame(VIP, OTHER_HOST, 9.0, probing=True) == []
    assert announcer.next_deadline() == float("inf")


def test_an_address_seen_before_is_not_probed_for_again() -> None:
    announcer = probing()
    until_idle(announcer)
    apply(announcer, DesiredState(3, ()), 6.0)
    assert acts(apply(announcer, desired("a", generation=4), 7.0)) == ANSWERS


def test_probing_ends_when_the_vip_is_removed_moves_or_the_speaker_leaves() -> None:
    for state in (DesiredState(3, ()), desired("b", generation=3)):
        announcer = probing()
        assert apply(announcer, state, 1.1) == [StopResponding(VIP)]
        take(announcer, "b", 1.1)
        assert announcer.next_deadline() == float("inf")
    announcer = probing()
    assert announcer.leave(1.1) == [StopResponding(VIP)]
    assert not announcer.is_responding
    announcer = probing(others=())
    assert sees(announcer, {"b"}, 1.1) == [], "still the first candidate"


def test_other_interfaces_are_used_for_the_next_probe() -> None:
    announcer = probing()
    assert apply(announcer, desired("a", "b", interfaces=("eth1",), generation=3), 1.1) == []
    eth1 = frozenset({"eth1"})
    assert until_idle(announcer) == [
        (1.2, SendProbe(VIP, eth1)),
        (1.4, SendProbe(VIP, eth1)),
        (1.6, StartResponding(VIP, eth1)),
    ]


def test_many_new_vips_are_probed_for_in_groups() -> None:
    announcer = member(others=())
    vips = tuple(Vip(f"10.0.{n >> 8}.{n & 255}", ("n/s",), ("a",)) for n in range(1000))
    probes: dict[float, int] = {}
    first: dict[str, float] = {}
    answered: dict[str, float] = {}
    now, effects = 1.0, apply(announcer, DesiredState(2, vips), 1.0)
    while True:
        for effect in effects:
            if isinstance(effect, SendProbe):
                probes[round(now, 6)] = probes.get(round(now, 6), 0) + 1
                first.setdefault(effect.address, now)
            elif isinstance(effect, StartResponding):
                answered[effect.address] = now
        if (at := announcer.next_deadline()) == float("inf"):
            break
        now = max(now, at)
        effects = announcer.tick(now)
    assert len(first) == len(answered) == 1000
    assert max(probes.values()) <= 2 * 64
    assert all(answered[address] >= first[address] + TIME - 1e-6 for address in first)
    assert max(answered.values()) < 1.0 + TIME + 1000 / 64 * 0.03
