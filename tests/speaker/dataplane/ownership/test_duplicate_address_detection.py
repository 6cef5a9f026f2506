"""Tests the probes for a new VIP, and the cases in which a node responds without probes.

`apply_state(ownership, desired_state(*candidates), now)` gives speaker a one VIP, which the first reachable
candidate owns.  `set_reachable` says which peers gossip reaches.  `actions` leaves out of the returned
effects the events, gossip and the gratuitous ARP of a takeover.  `handle_frame` delivers ARP for the VIP from
`MAC`; with `probing`, it is only a probe.  `receive_record_from` delivers a peer's gossip that it owns the
VIP.  Three probes (RFC 5227) are spread over `PROBE_TIME`.  If another host replies, only the policy `YIELD`
leaves the address to it.  In an effect, None means all interfaces, and `StopResponding` also ends the probes.
"""

from __future__ import annotations

from collections.abc import Iterable

import pytest

from speaker.dataplane.l2.budget import WINDOW
from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.conflicts import PROBES, RETRY_INTERVAL
from speaker.dataplane.ownership.effects import (
    Effect,
    RepeatGratuitous,
    SendProbe,
    SendRecord,
    StartResponding,
    StopResponding,
)
from speaker.dataplane.ownership.state import Idle, Probing
from speaker.dataplane.peers.sender import Sender
from speaker.ipc.messages import DesiredState, Vip
from speaker.settings import ConflictPolicy
from tests.speaker.ownership_helpers import (
    MAC,
    OTHER_HOST,
    SPEAKER_B,
    UNKNOWN_SENDER,
    VIP,
    actions,
    apply_state,
    desired_state,
    events,
    phase_of,
    receive_record_from,
    set_reachable,
)

PROBE_TIME = 0.6
STARTS = [StartResponding(VIP, None)]


def speaker_without_vips(
    me: str = "a", others: Iterable[str] = ("b",), policy: ConflictPolicy = ConflictPolicy.DEFEND
) -> Ownership:
    """Return a speaker whose first desired state had no VIPs."""
    ownership = Ownership(me, has_gossip=True, policy=policy, probe_time=PROBE_TIME)
    ownership.handle_gossip_start(0.0)
    set_reachable(ownership, set(others), 0.0)
    ownership.handle_first_contact(0.0)  # it has joined its peers, and may respond
    apply_state(ownership, DesiredState(1, ()), 0.0)
    return ownership


def probing(policy: ConflictPolicy = ConflictPolicy.DEFEND, others: Iterable[str] = ("b",)) -> Ownership:
    """Return a speaker that has started to probe for a VIP at time 1.0."""
    ownership = speaker_without_vips(others=others, policy=policy)
    assert apply_state(ownership, desired_state("a", "b", generation=2), 1.0) == [SendProbe(VIP, None)]
    assert not ownership.is_responding
    return ownership


def until_idle(ownership: Ownership, end: float = 10.0) -> list[tuple[float, Effect]]:
    """Run `Ownership` until nothing is due before `end`.  Return its actions and their times."""
    timed: list[tuple[float, Effect]] = []
    while (at := ownership.next_deadline()) < end:
        timed += [(round(at, 6), effect) for effect in actions(ownership.tick(at))]
    return timed


def test_a_new_vip_is_probed_for_three_times_before_the_speaker_responds() -> None:
    assert until_idle(probing()) == [
        (1.2, SendProbe(VIP, None)),
        (1.4, SendProbe(VIP, None)),
        (1.6, StartResponding(VIP, None)),
    ]


def test_the_first_desired_state_gets_replies_without_probes_even_if_it_comes_in_parts() -> None:
    """The VIPs that a speaker gets at its start are probably in use already, so clients are waiting."""
    ownership = Ownership("a", has_gossip=False, probe_time=PROBE_TIME)
    first = {f"192.0.2.{n}": (Vip(f"192.0.2.{n}", ("n/s",), ("a",)),) for n in range(4)}
    effects = [
        *ownership.apply_changes({address: first[address] for address in list(first)[:2]}, 0.0, more=True),
        *ownership.apply_changes({address: first[address] for address in list(first)[2:]}, 0.0),
    ]
    assert actions(effects) == [StartResponding(address, None) for address in first]


def test_a_takeover_never_waits_for_probes() -> None:
    """The VIP is new, but the probes were the task of b, its first owner."""
    ownership = speaker_without_vips()
    assert apply_state(ownership, desired_state("b", "a", generation=2), 1.0) == []
    assert actions(set_reachable(ownership, set(), 1.1)) == STARTS
    set_reachable(ownership, {"b"}, 2.0)
    assert actions(receive_record_from(ownership, "b", 2.1)) == [StopResponding(VIP)]
    assert actions(set_reachable(ownership, set(), 7.0)) == STARTS


def test_a_new_vip_that_moves_here_does_not_wait_for_probes() -> None:
    ownership = speaker_without_vips()
    assert apply_state(ownership, desired_state("b", "a", generation=2), 1.0) == []
    assert actions(apply_state(ownership, desired_state("a", "b", generation=3), 1.1)) == STARTS


def test_a_speaker_that_has_not_joined_yet_does_not_probe() -> None:
    ownership = Ownership("a", has_gossip=True, probe_time=PROBE_TIME)
    apply_state(ownership, DesiredState(1, ()), 0.0)
    ownership.handle_gossip_start(0.0)
    apply_state(ownership, desired_state("a", generation=2), 0.5)
    assert actions(ownership.handle_first_contact(1.0)) == STARTS


@pytest.mark.parametrize("policy", list(ConflictPolicy))
@pytest.mark.parametrize("also_probing", [False, True])
def test_an_address_of_another_host_is_reported_and_the_policy_decides(policy, also_probing):
    ownership = probing(policy)
    effects = ownership.handle_frame(VIP, OTHER_HOST, 1.1, probing=also_probing)
    assert events(effects)[0] == ("conflict", MAC)  # the kind of the reported event, and the sender
    vip = ownership.vip_state(VIP)
    assert vip.claimed_by == MAC  # the status names the other host
    assert actions(effects) == ([StopResponding(VIP)] if policy is ConflictPolicy.YIELD else STARTS)
    assert until_idle(ownership) == []


def test_an_address_left_to_another_host_is_probed_for_again_whatever_arrives_meanwhile() -> None:
    ownership = probing(ConflictPolicy.YIELD)
    ownership.handle_frame(VIP, OTHER_HOST, 1.1)
    retry = 1.1 + RETRY_INTERVAL  # 10 s later; by then, the other host is silent
    for now in (2.0, 5.0, 9.0):
        assert ownership.handle_frame(VIP, OTHER_HOST, now) == []
        assert ownership.next_deadline() == retry
    assert until_idle(ownership, retry + PROBE_TIME + 1.0)[-1] == (round(retry + PROBE_TIME, 6), *STARTS)
    assert ownership.handle_frame(VIP, OTHER_HOST, 70.0) == [], "an owner defends the VIP"
    assert RepeatGratuitous(VIP, Series.ONCE) in ownership.tick(71.0)  # the defence, after a delay


def test_an_address_left_to_another_host_can_be_removed_or_move() -> None:
    for state in (DesiredState(3, ()), desired_state("b", generation=3)):
        ownership = probing(ConflictPolicy.YIELD)
        ownership.handle_frame(VIP, OTHER_HOST, 1.1)
        assert apply_state(ownership, state, 2.0) == [StopResponding(VIP)]
        receive_record_from(ownership, "b", 2.0)  # else a timer would keep reminding b to respond
        assert ownership.next_deadline() == float("inf")


def test_a_peer_that_replies_and_says_that_it_owns_the_address_is_no_conflict() -> None:
    ownership = probing(ConflictPolicy.YIELD)
    ownership.tick(1.2)
    ownership.tick(1.4)
    effects = ownership.handle_frame(VIP, SPEAKER_B, 1.59)  # just before the end of the probes
    assert effects == [SendRecord(VIP, "b")]
    effects += ownership.tick(1.6) + ownership.tick(1.8) + receive_record_from(ownership, "b", 1.9)
    assert events(effects) == []
    assert phase_of(ownership) is Idle


@pytest.mark.parametrize("policy", list(ConflictPolicy))
def test_another_program_on_the_machine_of_a_peer_is_a_conflict(policy: ConflictPolicy) -> None:
    """keepalived replies with the MAC address of b, whose speaker has no record for the VIP."""
    ownership, effects = probing(policy), []
    while phase_of(ownership) is Probing:
        now = ownership.next_deadline()
        effects += [each for _ in range(100) for each in ownership.handle_frame(VIP, SPEAKER_B, now - 0.01)]
        effects += ownership.tick(now)
    assert effects.count(SendRecord(VIP, "b")) == PROBES + 1
    assert events(effects)[0] == ("conflict", SPEAKER_B.mac)
    assert ownership.is_responding is (policy is not ConflictPolicy.YIELD)


@pytest.mark.parametrize("change", ["the first candidate fails", "this node becomes the first candidate"])
def test_a_speaker_that_yields_probes_every_address_that_no_speaker_has_used(change: str) -> None:
    """The first candidate, b, may have left the address to another host."""
    ownership = speaker_without_vips(policy=ConflictPolicy.YIELD)
    apply_state(ownership, desired_state("b", "a", generation=2), 1.0)
    if change == "the first candidate fails":
        effects = set_reachable(ownership, set(), 1.1)
    else:
        effects = apply_state(ownership, desired_state("a", "b", generation=3), 1.1)
    assert actions(effects) == [SendProbe(VIP, None)]


def test_an_unidentified_sender_may_be_a_speaker_so_the_vip_is_taken_and_then_defended() -> None:
    ownership = probing()
    assert actions(ownership.handle_frame(VIP, UNKNOWN_SENDER, 1.1)) == STARTS
    assert events(ownership.tick(2.0)) == [("conflict", MAC)]  # reported with the delayed defence


@pytest.mark.parametrize("sender", [SPEAKER_B, UNKNOWN_SENDER])
def test_two_speakers_that_probe_at_the_same_time_are_no_conflict(sender: Sender) -> None:
    ownership = probing()
    assert ownership.handle_frame(VIP, sender, 1.1, probing=True) == []
    assert phase_of(ownership) is Probing


def test_a_probe_of_another_host_for_an_owned_vip_is_no_conflict() -> None:
    ownership = probing()
    until_idle(ownership)
    assert ownership.handle_frame(VIP, OTHER_HOST, 9.0, probing=True) == []
    assert ownership.next_deadline() == float("inf")


@pytest.mark.parametrize("owner", ["a", "b"])
@pytest.mark.parametrize(("absence", "expected"), [(1, STARTS), (3600, [SendProbe(VIP, None)])])
def test_an_address_is_probed_for_again_only_after_a_long_absence(owner, absence, expected) -> None:
    ownership = speaker_without_vips()
    apply_state(ownership, desired_state(owner, generation=2), 1.0)
    until_idle(ownership, 2.0)
    apply_state(ownership, DesiredState(3, ()), 86400.0)
    assert actions(apply_state(ownership, desired_state("a", generation=4), 86400.0 + absence)) == expected


def test_an_address_left_to_another_host_is_probed_for_even_after_a_short_absence() -> None:
    ownership = probing(ConflictPolicy.YIELD)
    ownership.handle_frame(VIP, OTHER_HOST, 1.1)
    apply_state(ownership, DesiredState(3, ()), 2.0)
    assert actions(apply_state(ownership, desired_state("a", generation=4), 3.0)) == [SendProbe(VIP, None)]


def test_probing_ends_when_the_vip_is_removed_moves_or_the_speaker_leaves() -> None:
    for state in (DesiredState(3, ()), desired_state("b", generation=3)):
        ownership = probing()
        assert apply_state(ownership, state, 1.1) == [StopResponding(VIP)]
        receive_record_from(ownership, "b", 1.1)  # else a timer would keep reminding b to respond
        assert ownership.next_deadline() == float("inf")
    ownership = probing()
    assert ownership.leave(1.1) == [StopResponding(VIP)]
    assert not ownership.is_responding
    # In contrast, the probes continue if a peer joins that is only the second candidate.
    ownership = probing(others=())
    assert set_reachable(ownership, {"b"}, 1.1) == [], "still the first candidate"


def test_other_interfaces_are_used_for_the_next_probe() -> None:
    ownership = probing()
    assert apply_state(ownership, desired_state("a", "b", interfaces=("eth1",), generation=3), 1.1) == []
    eth1 = frozenset({"eth1"})
    assert until_idle(ownership) == [
        (1.2, SendProbe(VIP, eth1)),
        (1.4, SendProbe(VIP, eth1)),
        (1.6, StartResponding(VIP, eth1)),
    ]


def test_many_new_vips_are_probed_for_in_groups() -> None:
    ownership = speaker_without_vips(others=())
    vips = tuple(Vip(f"10.0.{n >> 8}.{n & 255}", ("n/s",), ("a",)) for n in range(1000))
    probes: dict[float, int] = {}
    first: dict[str, float] = {}
    answered: dict[str, float] = {}
    now, effects = 1.0, apply_state(ownership, DesiredState(2, vips), 1.0)
    while True:
        for effect in effects:
            if isinstance(effect, SendProbe):
                probes[round(now, 6)] = probes.get(round(now, 6), 0) + 1
                first.setdefault(effect.address, now)
            elif isinstance(effect, StartResponding):
                answered[effect.address] = now
        if (at := ownership.next_deadline()) == float("inf"):
            break
        now = max(now, at)
        effects = ownership.tick(now)
    assert len(first) == len(answered) == 1000
    # A group of 64 starts every 0.02 s, and can coincide with the later probes of another group.
    assert max(probes.values()) <= 2 * 64
    assert all(answered[address] >= first[address] + PROBE_TIME - 1e-6 for address in first)
    # The budget has two frames for each VIP in a window.
    assert all(sum(count for at, count in probes.items() if 0 <= at - start < 1) <= 2000 for start in probes)
    assert max(answered.values()) < 1.0 + PROBE_TIME + 4 * WINDOW
