"""Tests the rules by which a member becomes alive, suspect, dead or left.

Each method of the `MemberTable` takes a message and the time, and returns broadcasts and events.  The number
in a message is the member's incarnation, the version of its state.  `Dead(1, "x", "y")` means that y declares
x dead, and `Dead(1, "x", "x")` that x leaves.  A member *refutes* such a message about itself with a higher
incarnation.  In a cluster of two, a suspect has 4 s for that, and gets two notices in the last 0.5 s; in a
larger one it has longer, until other members confirm the suspicion.

Incarnations have 32 bits, so a forged high one could never be exceeded.  Accusations above
`MAX_ACCUSED_INCARNATION` are therefore ignored, and alive messages may go beyond it only in steps of
`MAX_STEP`.  `Unrefutable` says that others may believe a higher one about "me", which must then start an
`IncarnationReset`: it leaves, and returns with a low incarnation, at first on another port (`detour_port`).
"""

import dataclasses
import ipaddress
import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from memberlist.config import Config
from memberlist.events import Conflict, Died, Joined, Left, MemberEvent, Refuted, Suspected, Updated
from memberlist.swim.incarnation_reset import IncarnationReset, detour_port
from memberlist.swim.suspicion import Suspicion
from memberlist.swim.table import (
    MAX_ACCUSED_INCARNATION,
    MAX_STEP,
    Broadcast,
    MembershipEffect,
    MemberTable,
    NotifySuspect,
    Refutation,
    Unrefutable,
)
from memberlist.wire.messages import Alive, Dead, PushNodeState, State, Suspect

ME, X, OTHER = (bytes((10, 0, 0, number)) for number in (1, 2, 3))


def start_table(**settings: Any) -> MemberTable:
    table = MemberTable(Config.lan(name="me", **settings), port=7946, rng=random.Random(1))
    table.start(ME, None, 0.0)
    return table


def alive(incarnation: int = 1, name: str = "x", addr: bytes = X, **changes: Any) -> Alive:
    return dataclasses.replace(Alive(incarnation, name, addr, 7946), **changes)


def events_of(effects: list[MembershipEffect]) -> list[MemberEvent]:
    not_events = Broadcast | Refutation | NotifySuspect | Unrefutable
    return [effect for effect in effects if not isinstance(effect, not_events)]


def event_types(effects: list[MembershipEffect]) -> list[type]:
    return [type(event) for event in events_of(effects)]


def add_members(table: MemberTable, count: int) -> None:
    for number in range(count):
        table.alive(alive(name=f"n{number}", addr=bytes((10, 0, 1, number))), 0.0)


def table_with_x(**settings: Any) -> MemberTable:
    table = start_table(**settings)
    table.alive(alive(), 0.0)
    return table


# ----------------------------------------------------------------------------------------- alive


def test_we_are_the_first_member() -> None:
    table = MemberTable(Config.lan(name="me"), port=7946, rng=random.Random(1))
    effects = table.start(ME, b"meta", 5.0)
    assert effects[0] == Broadcast("me", Alive(1, "me", ME, 7946, b"meta"))
    assert isinstance(effects[1], Joined)
    assert (table.me.state, table.me.incarnation, table.me.meta) == (State.ALIVE, 1, b"meta")


def test_a_new_member_is_broadcast() -> None:
    table = start_table()
    effects = table.alive(alive(), 1.0)
    assert effects[0] == Broadcast("x", alive())
    assert event_types(effects) == [Joined]
    assert table.members["x"].ip_and_port == ("10.0.0.2", 7946)


def test_alive_again_needs_a_higher_incarnation() -> None:
    table = table_with_x()
    table.suspect(Suspect(1, "x", "y"), 1.0)
    assert table.alive(alive(1), 2.0) == []
    assert table.members["x"].state is State.SUSPECT
    effects = table.alive(alive(2), 3.0)
    assert event_types(effects) == [Refuted]
    assert table.members["x"].changed_at == 3.0
    assert table.next_deadline() == float("inf")


def test_a_higher_incarnation_while_alive_is_no_event() -> None:
    table = table_with_x()
    effects = table.alive(alive(2), 9.0)
    assert effects == [Broadcast("x", alive(2))]
    assert table.members["x"].changed_at == 0.0


def test_changed_metadata_is_an_update() -> None:
    table = table_with_x()
    assert event_types(table.alive(alive(2, meta=b"new"), 1.0)) == [Updated]
    assert table.members["x"].meta == b"new"


@pytest.mark.parametrize(
    "change",
    [
        # `vsn` has six bytes.  The first two are the lowest and highest protocol version, from 1 on.
        {"vsn": b"\x01"},
        {"vsn": b"\x01\x05\x02"},
        {"vsn": bytes(6)},
        {"vsn": bytes((5, 1, 2, 0, 0, 0))},
        {"addr": b""},
        {"addr": b"abc"},
        {"meta": bytes(513)},  # 512 bytes is the limit
        {"node": ""},
        {"incarnation": 0},
    ],
    ids=str,
)
def test_invalid_alive_messages_are_ignored(change: dict[str, Any]) -> None:
    table = start_table()
    assert table.alive(alive(**change), 1.0) == []
    assert set(table.members) == {"me"}


def test_a_member_without_versions_is_accepted() -> None:
    table = start_table()
    table.alive(alive(vsn=b""), 1.0)
    assert not table.members["x"].speaks_protocol(3)  # without versions, no newer feature is assumed


def test_port_0_means_our_own_port() -> None:
    table = start_table()
    table.alive(alive(port=0), 1.0)
    assert table.members["x"].ip_and_port == ("10.0.0.2", 7946)


def test_another_address_is_a_conflict_while_the_owner_lives() -> None:
    table = table_with_x()
    effects = table.alive(alive(9, addr=OTHER), 1.0)
    (conflict,) = effects
    assert isinstance(conflict, Conflict)
    assert (conflict.node.name, conflict.node.address, conflict.other_address) == (
        "x",
        "10.0.0.2",
        "10.0.0.3",
    )
    assert table.members["x"].incarnation == 1
    assert table.alive(alive(9, addr=OTHER), 1.5) == [], "reported once a second"
    assert table.alive(alive(9, addr=bytes((10, 0, 0, 4))), 1.6) != [], "a third address is reported at once"
    assert table.alive(alive(9, addr=bytes((10, 0, 0, 4))), 2.7) != []


def test_our_own_name_elsewhere_is_a_conflict() -> None:
    table = start_table()
    (conflict,) = table.alive(alive(3, "me"), 1.0)
    assert isinstance(conflict, Conflict)
    assert conflict.node.name == "me"
    assert table.me.ip_and_port == ("10.0.0.1", 7946)


def test_an_ipv4_mapped_address_counts_as_another_address() -> None:
    """hashicorp/memberlist compares the bytes, too."""
    table = table_with_x()
    mapped = bytes(10) + b"\xff\xff" + X
    assert isinstance(table.alive(alive(2, addr=mapped), 1.0)[0], Conflict)


def test_another_address_may_take_a_dead_members_name_only_after_the_reclaim_time() -> None:
    table = table_with_x(dead_node_reclaim_time=10.0)
    table.dead(Dead(1, "x", "y"), 1.0)
    assert isinstance(table.alive(alive(1, addr=OTHER), 5.0)[0], Conflict)
    effects = table.alive(alive(1, addr=OTHER), 12.0)
    assert event_types(effects) == [Joined]
    assert table.members["x"].ip_and_port == ("10.0.0.3", 7946)


def test_an_unreachable_member_may_return_from_another_address() -> None:
    """`watch` is the fast failure detector, which marks a member unreachable long before it is dead."""
    table = table_with_x(watch=True)
    assert isinstance(table.alive(alive(5, addr=OTHER), 1.0)[0], Conflict), "both are alive"
    table.members["x"].unreachable = True
    assert table.alive(alive(5, addr=OTHER), 1.1) != []
    assert table.members["x"].ip_and_port == ("10.0.0.3", 7946)
    table.members["x"].unreachable = False  # in a real member, the table's caller clears it on that message
    assert table.alive(alive(1), 1.2) == [], "gossip from before the move is no conflict"
    assert isinstance(table.alive(alive(6), 1.3)[0], Conflict), "the old address lives after all"


def test_with_the_fast_failure_detector_a_dead_member_may_change_its_address_at_once() -> None:
    table = table_with_x(watch=True)
    table.dead(Dead(1, "x", "y"), 1.0)
    table.alive(alive(5, addr=OTHER), 1.1)
    assert table.members["x"].ip_and_port == ("10.0.0.3", 7946)


def test_an_accusation_that_could_not_be_refuted_is_ignored() -> None:
    table = table_with_x()
    last = 2**32 - 1
    for name, effects in (("x", []), ("me", [Unrefutable(last)])):
        for accuser in ("y", name):
            assert table.dead(Dead(last, name, accuser), 1.0) == effects
        assert table.suspect(Suspect(last, name, "y"), 1.0) == effects
    assert table.members["x"].state is table.me.state is State.ALIVE
    (refutation,) = table.dead(Dead(MAX_ACCUSED_INCARNATION, "me", "y"), 1.0)
    assert refutation == Refutation(Alive(MAX_ACCUSED_INCARNATION + 1, "me", ME, 7946, None))


def test_a_member_that_left_may_return_from_another_address_with_a_lower_incarnation() -> None:
    table = table_with_x()
    table.alive(alive(7), 0.5)
    assert event_types(table.dead(Dead(7, "x", "x"), 1.0)) == [Left]
    effects = table.alive(alive(1, addr=OTHER), 2.0)
    assert event_types(effects) == [Joined]
    assert table.members["x"].incarnation == 1


def test_members_outside_the_allowed_networks_are_ignored() -> None:
    table = start_table(cidrs_allowed=(ipaddress.ip_network("10.0.0.0/24"), ipaddress.ip_network("fd00::/8")))
    assert table.alive(alive(addr=bytes((10, 0, 1, 2))), 1.0) == []
    assert table.alive(alive(addr=bytes((10, 0, 0, 2))), 1.0) != []
    assert table.alive(alive(name="v6", addr=ipaddress.ip_address("fd00::1").packed), 1.0) != []
    assert table.alive(alive(name="no", addr=ipaddress.ip_address("2001:db8::1").packed), 1.0) == []


def test_the_application_may_refuse_a_new_member() -> None:
    table = MemberTable(
        Config.lan(name="me"),
        port=7946,
        rng=random.Random(1),
        refuse_alive=lambda node: "no" if node.name == "x" else None,
    )
    table.start(ME, None, 0.0)
    assert table.alive(alive(), 1.0) == []
    assert table.alive(alive(name="y"), 1.0) != []


# ---------------------------------------------------------------------------------- about ourselves


def test_other_metadata_about_us_is_refuted_and_ours_is_kept() -> None:
    table = start_table()
    (refutation,) = table.alive(alive(1, "me", ME, meta=b"wrong"), 1.0)
    assert refutation == Refutation(Alive(2, "me", ME, 7946, None))
    assert table.alive(alive(2, "me", ME), 1.0) == [], "our own message, gossiped back"


def test_suspect_and_dead_messages_about_us_are_refuted() -> None:
    table = start_table()
    assert table.suspect(Suspect(1, "me", "y"), 1.0) == [Refutation(Alive(2, "me", ME, 7946, None))]
    assert table.dead(Dead(9, "me", "y"), 1.0) == [Refutation(Alive(10, "me", ME, 7946, None))]
    assert table.dead(Dead(10, "me", "me"), 1.0) == [Refutation(Alive(11, "me", ME, 7946, None))]
    assert table.suspect(Suspect(3, "me", "y"), 1.0) == []  # outdated: our incarnation is 11
    assert table.me.state is State.ALIVE


def test_an_incarnation_that_cannot_be_exceeded_is_not_taken_over() -> None:
    table = start_table()
    assert table.alive(alive(2**32 - 1, "me", ME, meta=b"wrong"), 1.0) == [Unrefutable(2**32 - 1)]
    assert table.me.incarnation == 1
    # Each forged message has the highest incarnation that is still accepted, until 32 bits are used up.
    for _ in range(100):
        forged = min(max(table.me.incarnation, MAX_ACCUSED_INCARNATION) + MAX_STEP, 2**32 - 1)
        (effect,) = table.alive(alive(forged, "me", ME), 1.0)
        if effect == Unrefutable(2**32 - 1):
            break
        assert effect == Refutation(table.me.alive_message())
    assert effect == Unrefutable(2**32 - 1)
    assert table.me.incarnation == 1  # it starts over when no higher number is left


def test_the_messages_of_an_incarnation_reset_cause_no_conflict() -> None:
    table = table_with_x()
    table.alive(alive(7), 0.5)
    reset = IncarnationReset()
    reset.start(2**32 - 1, alive(7), 1.0)  # x resets a forged incarnation that this table does not have
    for message in reset.tick(100.0):  # all steps; the last is None, for the usual alive message
        if isinstance(message, Alive):
            assert table.alive(message, 100.0) == []
        elif message is not None:
            assert table.dead(message, 100.0) == []
    assert reset.next_deadline() == float("inf")


def test_a_forged_incarnation_changes_no_other_member() -> None:
    table = table_with_x()
    highest = MAX_ACCUSED_INCARNATION + MAX_STEP
    for incarnation in (2**32 - 1, 2**32 - 2, highest + 1):
        assert table.alive(alive(incarnation, meta=b"forged"), 1.0) == []
        assert table.dead(Dead(incarnation, "x", "x"), 1.0) == []
        table.alive(alive(incarnation, "unknown", bytes((10, 0, 0, 7))), 1.0)
        assert table.members["unknown"].incarnation == 1, "the member itself can correct it"  # stored as 1
    table.alive(alive(highest, meta=b"forged"), 1.0)
    assert table.alive(alive(highest + 1), 1.0) != [], "x refutes it"
    assert table.members["x"].meta is None


def test_after_leaving_messages_about_us_are_ignored() -> None:
    table = table_with_x()
    effects = table.leave(1.0)
    assert effects[0] == Broadcast("me", Dead(1, "me", "me"))
    assert event_types(effects) == [Left]
    for message in (Dead(5, "me", "y"), Dead(5, "me", "me")):
        assert table.dead(message, 2.0) == []
    assert table.suspect(Suspect(5, "me", "y"), 2.0) == []
    assert table.alive(alive(9, "me", ME), 2.0) == []
    assert table.leave(3.0) == []


def test_an_update_raises_the_incarnation() -> None:
    table = start_table()
    effects = table.update(b"new")
    assert effects[0] == Broadcast("me", Alive(2, "me", ME, 7946, b"new"))
    assert event_types(effects) == [Updated]


# ----------------------------------------------------------------------------------- suspect, dead


def test_a_suspect_is_dead_when_its_timeout_ends() -> None:
    table = table_with_x()
    effects = table.suspect(Suspect(1, "x", "y"), 10.0)
    assert effects[0] == Broadcast("x", Suspect(1, "x", "y"))
    assert event_types(effects) == [Suspected]
    warning = [NotifySuspect(table.members["x"], Suspect(1, "x", "me"))]
    for at in (13.5, 13.75):
        assert table.next_deadline() == at, "the suspect gets two notices in the last 0.5 s"
        assert table.tick(at - 0.01) == []
        assert table.tick(at) == warning
    assert table.next_deadline() == 14.0, "no third member can confirm"
    assert table.tick(13.9) == []
    effects = table.tick(14.0)
    assert effects[0] == Broadcast("x", Dead(1, "x", "me"))
    assert event_types(effects) == [Died]


def test_a_suspect_is_notified_before_a_late_confirmation_kills_it() -> None:
    table = table_with_x()
    add_members(table, 10)
    table.suspect(Suspect(1, "x", "me"), 0.0)
    for confirmer in ("n1", "n2"):
        table.suspect(Suspect(1, "x", confirmer), 10.0)
    assert table.next_deadline() < 10.0, "long overdue"  # two confirmations shorten the time to about 4 s
    warning = [NotifySuspect(table.members["x"], Suspect(1, "x", "me"))]
    assert table.tick(10.0) == warning
    table.delay_suspicions(1.0)  # gives all suspects one more second
    # The second notice follows 0.25 s after the first, plus the delay.  Death follows 0.25 s after that.
    assert table.next_deadline() == 11.25
    assert table.tick(11.25) == warning
    assert table.tick(11.49) == []
    assert event_types(table.tick(11.5)) == [Died]


def test_a_suspect_that_refutes_after_the_notice_stays_alive() -> None:
    table = table_with_x()
    table.suspect(Suspect(1, "x", "y"), 10.0)
    assert table.tick(13.5) != []
    assert event_types(table.alive(alive(2), 13.6)) == [Refuted]
    assert table.next_deadline() == float("inf")


def test_suspicions_of_unknown_dead_and_newer_members_are_ignored() -> None:
    table = table_with_x()
    table.alive(alive(5), 0.0)
    assert table.suspect(Suspect(1, "nobody", "y"), 1.0) == []
    assert table.suspect(Suspect(4, "x", "y"), 1.0) == []
    table.dead(Dead(5, "x", "y"), 1.0)
    assert table.suspect(Suspect(6, "x", "y"), 2.0) == []


def test_a_new_confirmation_is_broadcast() -> None:
    table = table_with_x()
    add_members(table, 10)
    table.suspect(Suspect(1, "x", "a"), 0.0)
    late = table.next_deadline()
    assert table.suspect(Suspect(1, "x", "a"), 1.0) == []
    assert table.suspect(Suspect(1, "x", "b"), 1.0) == [Broadcast("x", Suspect(1, "x", "b"))]
    assert table.next_deadline() < late


def test_a_suspicion_can_be_delayed() -> None:
    table = table_with_x()
    table.suspect(Suspect(1, "x", "y"), 10.0)
    table.delay_suspicions(3.0)
    assert table.next_deadline() == 16.5  # the first notice, otherwise at 13.5


def test_a_second_dead_message_is_ignored() -> None:
    table = table_with_x()
    assert table.dead(Dead(1, "nobody", "y"), 1.0) == []
    assert event_types(table.dead(Dead(1, "x", "y"), 1.0)) == [Died]
    assert table.dead(Dead(1, "x", "y"), 2.0) == []
    assert table.dead(Dead(2, "x", "x"), 2.0) == []
    assert table.members["x"].state is State.DEAD
    assert table.alive(alive(1), 3.0) == [], "the same incarnation stays dead"
    assert event_types(table.alive(alive(2), 3.0)) == [Joined]


def test_an_outdated_dead_message_is_ignored() -> None:
    table = table_with_x()
    table.alive(alive(10), 0.0)
    assert table.dead(Dead(1, "x", "y"), 1.0) == []
    assert table.members["x"].state is State.ALIVE


# --------------------------------------------------------------------------------- merge, probe, remove


def list_entry(name: str, state: int, incarnation: int = 1, last_byte: int = 9) -> PushNodeState:
    """Return an entry of another member's list, as it comes in a push/pull (an exchange over TCP)."""
    return PushNodeState(name, bytes((10, 0, 0, last_byte)), 7946, None, incarnation, state)


def test_dead_members_in_a_push_pull_become_suspects() -> None:
    table = start_table()
    for number in range(1, 5):
        table.alive(alive(name=f"n{number}", addr=bytes((10, 0, 0, number))), 0.0)
    table.suspect(Suspect(1, "n1", "y"), 0.0)
    effects = [
        *table.merge(list_entry("n1", State.ALIVE, 2, 1), 1.0),
        *table.merge(list_entry("n2", State.SUSPECT, 1, 2), 1.0),
        *table.merge(list_entry("n3", State.DEAD, 1, 3), 1.0),
        *table.merge(list_entry("n4", State.LEFT, 1, 4), 1.0),
        *table.merge(list_entry("n5", State.ALIVE, 2, 5), 1.0),
        *table.merge(list_entry("n6", 17, 2, 6), 1.0),  # an unknown state
    ]
    states = {name: member.state for name, member in table.members.items() if name != "me"}
    assert states == {
        "n1": State.ALIVE,
        "n2": State.SUSPECT,
        "n3": State.SUSPECT,
        "n4": State.LEFT,
        "n5": State.ALIVE,
    }
    assert [(type(e), e.node.name) for e in events_of(effects)] == [
        (Refuted, "n1"),
        (Suspected, "n2"),
        (Suspected, "n3"),
        (Left, "n4"),
        (Joined, "n5"),
    ]


def test_each_round_probes_every_member_once() -> None:
    table = start_table()
    add_members(table, 5)
    table.dead(Dead(1, "n4", "y"), 0.0)
    while table.next_to_probe(0.0) is not None and table._next_probe < len(table._probe_order):
        pass  # finish the first round, whose order is partly random
    probed = [member.name for member in (table.next_to_probe(1.0) for _ in range(4)) if member is not None]
    assert sorted(probed) == ["n0", "n1", "n2", "n3"]


def test_the_only_other_member_gets_every_probe_and_is_never_removed_for_its_age() -> None:
    table = table_with_x()
    assert [table.next_to_probe(hour * 3600.0).name for hour in range(20)] == ["x"] * 20


def test_a_single_member_probes_no_other() -> None:
    assert start_table().next_to_probe(0.0) is None


def test_a_new_round_of_probes_removes_the_members_that_died_or_left_over_30_s_ago() -> None:
    table = table_with_x()
    table.alive(alive(name="y", addr=OTHER), 0.0)
    table.dead(Dead(1, "x", "z"), 0.0)
    table.dead(Dead(1, "y", "y"), 25.0)
    for _ in range(4):  # more calls than members, so a new round begins
        table.next_to_probe(31.0)
    assert set(table.members) == {"me", "y"}
    for _ in range(4):
        table.next_to_probe(56.0)
    assert set(table.members) == {"me"}


def test_a_sample_has_different_other_members() -> None:
    table = start_table()
    add_members(table, 8)
    chosen = [member.name for member in table.sample(3, lambda member: member.name != "n0")]
    assert len(set(chosen)) == 3
    assert not {"me", "n0"} & set(chosen)
    assert len(table.sample(99, lambda _: True)) == 8


names = st.sampled_from(["me", "x", "y", "z"])
numbers = st.integers(0, 5)
MESSAGES = st.one_of(
    st.builds(
        alive, numbers, names, st.sampled_from([ME, X, bytes(16)]), meta=st.sampled_from([None, b"", b"m"])
    ),
    st.builds(Suspect, numbers, names, names),
    st.builds(Dead, numbers, names, names),
)


@given(st.lists(st.tuples(MESSAGES, st.floats(0, 5)), max_size=40))
def test_any_messages_keep_incarnations_growing_and_us_alive(steps: list[tuple[Any, float]]) -> None:
    table, now = start_table(), 0.0
    for message, wait in steps:
        now += wait
        before = {name: (m.incarnation, m.state) for name, m in table.members.items()}
        match message:
            case Alive():
                table.alive(message, now)
            case Suspect():
                table.suspect(message, now)
            case Dead():
                table.dead(message, now)
        table.tick(now)
        assert table.me.state is State.ALIVE
        has_suspects = any(member.state is State.SUSPECT for member in table.members.values())
        assert (table.next_deadline() < float("inf")) == has_suspects
        for name, member in table.members.items():
            assert (name in table._suspicions) == (member.state is State.SUSPECT)
            if name in before and before[name][1] is not State.LEFT:  # after a leave, it may start over
                assert member.incarnation >= before[name][0]
        assert table.next_deadline() > now


@pytest.mark.parametrize("eligible_count", [2, 40])
def test_a_sample_of_a_large_cluster_is_full_and_has_only_eligible_others(eligible_count: int) -> None:
    table = start_table()
    add_members(table, 60)
    eligible = {"me", *(f"n{number}" for number in range(eligible_count))}
    for _ in range(50):
        names = {member.name for member in table.sample(2, lambda member: member.name in eligible)}
        assert len(names) == 2
        assert names <= eligible - {"me"}


def test_members_that_join_during_a_round_make_no_member_get_two_probes() -> None:
    table, probed = start_table(), []
    for number in range(40):
        table.alive(alive(name=f"old{number}"), 0.0)
    for number in range(30):
        probed.append(table.next_to_probe(0.0).name)
        table.alive(alive(name=f"new{number}"), 0.0)
    assert len(set(probed)) == len(probed)


def test_the_counters_for_caches_follow_joins_deaths_and_returns() -> None:
    """`generation` counts all three; `population` counts only the members that were added."""
    table = start_table()
    counters = [(table.generation, table.population)]
    for handle, message in ((table.alive, alive()), (table.dead, Dead(1, "x", "y")), (table.alive, alive(2))):
        handle(message, 0.0)
        counters.append((table.generation, table.population))
    assert counters == [(1, 1), (2, 2), (3, 2), (4, 2)]


def test_a_member_is_reachable_unless_it_is_dead_or_marked_unreachable() -> None:
    table = table_with_x()
    member = table.members["x"]
    assert member.node().reachable
    member.unreachable = True
    assert not member.node().reachable
    table.dead(Dead(1, "x", "y"), 0.0)
    assert not member.node().reachable  # although the death has cleared `unreachable`


def test_a_member_keeps_its_versions_until_it_announces_others() -> None:
    table, newer = table_with_x(), bytes((1, 4, 4, 0, 0, 0))
    table.alive(alive(2, vsn=newer), 0.0)
    table.alive(alive(3, vsn=b""), 0.0)
    assert table.members["x"].vsn == newer


def test_old_messages_about_us_cause_no_refutation_but_another_address_is_a_conflict() -> None:
    table = start_table()
    table.update(b"new")
    assert table.alive(alive(1, "me", ME), 0.0) == []
    # The update has raised our incarnation to 2.  Only a lower one on the detour port would be our own reset.
    for message in (alive(1, "me", X), alive(2, "me", ME, port=detour_port(7946))):
        assert [type(event) for event in table.alive(message, 0.0)] == [Conflict]


def test_a_member_may_not_move_out_of_the_allowed_networks() -> None:
    table = table_with_x(cidrs_allowed=(ipaddress.ip_network("10.0.0.0/24"),))
    table.dead(Dead(1, "x", "x"), 0.0)
    assert table.alive(alive(2, addr=bytes((192, 0, 2, 1))), 0.0) == []


def test_a_repeated_accusation_does_not_visit_all_suspects(monkeypatch):
    table = start_table()
    add_members(table, 50)
    for number in range(50):
        table.suspect(Suspect(1, f"n{number}", "n0"), 1.0)
    deadline = table.next_deadline()
    monkeypatch.setattr(Suspicion, "next_deadline", lambda _: pytest.fail("visited"))
    assert table.suspect(Suspect(1, "n7", "n0"), 2.0) == []
    assert (table.next_deadline(), table.tick(2.0)) == (deadline, [])
