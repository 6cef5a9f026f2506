"""Tests the exchange of member lists (push/pull), join, leave, and observers, which only forward gossip.

`start_core` returns the protocol of the member "me" at 10.0.0.1, without I/O.  `add_members` lets it know
others, at 10.0.0.2 and so on.  Packets come from `SENDER`, 10.9.9.9.  `run_timers(core, start, end)` lets
virtual time pass, and returns the effects.  `find_sent(Type, effects)` lists the receiver and the content of
each sent message of a type.  `sent_messages` does so for all types.  `core.serve` handles a peer's request,
and `core.merge` its reply.  `vsn` has the lowest, highest and current version of the protocol, then the same
for the application.  Each member's current version must lie in the ranges of all living members; "me" and
`VSN` have (1, 5, 2, 0, 0, 0).  `leave` returns a token, and `BroadcastFinished(token)` says that the message
was gossiped often enough.  `Dead(1, "x", "y")` means that y declares x (incarnation 1) dead, likewise
`Suspect`; `Dead(1, "x", "x")` that x leaves.  An interval of 0 turns its timer off.
"""

import random
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from memberlist.config import Config
from memberlist.core import Core
from memberlist.delegate import Delegate
from memberlist.effects import BroadcastFinished, StartPushPull
from memberlist.errors import JoinError
from memberlist.events import Node
from memberlist.wire.messages import VSN, Ack, Dead, Ping, PushNodeState, PushPull, State, Suspect, User
from tests.memberlist.one_core import SENDER, add_members, find_sent, run_timers, sent_messages, start_core

OWN, PEER, THIRD = (bytes((10, 0, 0, number)) for number in (1, 2, 3))


def member_list(*names: str, vsn: bytes = VSN, state: int = State.ALIVE, user: bytes = b"") -> PushPull:
    """Return a request to join (`True`), with these members and the application's state `user`."""
    # The fields: name, address, port, metadata, incarnation, state, versions.
    states = (PushNodeState(n, bytes((10, 0, 1, i)), 7946, None, 1, state, vsn) for i, n in enumerate(names))
    return PushPull(True, tuple(states), user)


def test_the_answer_to_a_push_pull_is_our_state_before_the_merge() -> None:
    core = add_members(start_core(), "x")
    answer, _ = core.serve(member_list("new"), 1.0)
    assert isinstance(answer, PushPull)
    assert {node.name for node in answer.nodes} == {"me", "x"}
    assert set(core.table.members) == {"me", "x", "new"}


def test_user_state_goes_both_ways_and_empty_is_not_delivered() -> None:
    merged: list[tuple[bytes, bool]] = []

    class States(Delegate):
        def local_state(self, join: bool) -> bytes:
            return b"mine"

        def merge_remote_state(self, state: bytes, join: bool) -> None:
            merged.append((state, join))

    core = start_core(States())
    answer, _ = core.serve(member_list("x", user=b"yours"), 1.0)
    core.merge(member_list("x"), join=False, now=1.0)
    assert isinstance(answer, PushPull)
    assert answer.user_state == b"mine"
    assert merged == [(b"yours", True)]


def test_a_refused_merge_changes_nothing() -> None:
    class Strict(Delegate):
        def refuse_merge(self, nodes: tuple[Node, ...]) -> str | None:
            return "not these" if any(node.name == "bad" for node in nodes) else None

    core = start_core(Strict())
    with pytest.raises(JoinError, match="merge refused: not these"):
        core.merge(member_list("x", "bad"), join=True, now=1.0)
    answer, effects = core.serve(member_list("bad"), 1.0)
    assert isinstance(answer, PushPull)  # a refused peer still gets the own list
    assert (effects, set(core.table.members)) == ([], {"me"})
    core.merge(member_list("bad"), join=False, now=1.0)
    assert set(core.table.members) == {"me", "bad"}, "only a join is asked about"  # in `refuse_merge`


@pytest.mark.parametrize(
    ("vsn", "fits"),
    [
        ((1, 5, 2, 0, 0, 0), True),
        ((1, 5, 5, 0, 0, 0), True),
        ((3, 5, 3, 0, 0, 0), False),  # the 2 of "me" is too low for x
        ((1, 1, 1, 0, 0, 0), False),  # or too high
        ((1, 5, 2, 2, 5, 4), False),  # for the application, "me" accepts only version 0
        ((1, 5, 2, 0, 3, 1), False),
        ((1, 5, 6, 0, 0, 0), False),
    ],
    ids=str,
)
def test_incompatible_versions_are_refused_by_both_sides(vsn: tuple[int, ...], fits: bool) -> None:
    client, server, remote = start_core(), start_core(), member_list("x", vsn=bytes(vsn))
    server.serve(remote, 1.0)
    if fits:
        client.merge(remote, join=False, now=1.0)
    else:
        with pytest.raises(JoinError, match="version"):
            client.merge(remote, join=False, now=1.0)
    expected = {"me", "x"} if fits else {"me"}
    assert set(client.table.members) == set(server.table.members) == expected


def test_a_tcp_ping_is_answered_only_if_it_names_this_member() -> None:
    core = start_core()
    assert core.serve(Ping(5, "me"), 1.0) == (Ack(5), [])
    assert core.serve(Ping(5, "other"), 1.0) == (None, [])
    assert core.serve(User(b""), 1.0) == (None, [])


def test_a_member_that_leaves_still_answers_pings() -> None:
    core = add_members(start_core(), "a", "b")
    token, effects = core.leave(1.0)
    assert BroadcastFinished(token) not in effects
    effects = run_timers(core, 1.0, 5.0)
    assert ("10.0.0.2", Dead(1, "me", "me")) in sent_messages(effects)
    assert BroadcastFinished(token) in effects
    assert find_sent(Ack, core.handle_packet([Ping(1, "me")], SENDER, 5.0)) == [("10.9.9.9", Ack(1))]
    token, effects = core.leave(6.0)
    assert BroadcastFinished(token) in effects, "it was sent before"


def test_a_single_member_leaves_at_once() -> None:
    token, effects = start_core().leave(1.0)
    assert BroadcastFinished(token) in effects


def test_an_observer_probes_no_member_and_broadcasts_no_suspicion() -> None:
    core = add_members(start_core(observe=True, watch=True, push_pull_interval=0), "x", "y")
    assert run_timers(core, 0.0, 60.0) == []  # not even for `watch`, the fast failure detector
    core.handle_packet([Suspect(1, "x", "y")], SENDER, 60.0)
    effects = run_timers(core, 60.0, 80.0)
    assert {type(m) for _, m in sent_messages(effects)} == {Suspect}, "what another says is passed on"
    assert core.table.members["x"].state is State.DEAD  # the suspicion has timed out
    assert find_sent(Ping, effects) == []


def test_push_pulls_go_to_one_live_member() -> None:
    core = add_members(start_core(probe_interval=0), "x", "y")
    core.handle_packet([Dead(1, "y", "z")], SENDER, 0.0)
    effects = run_timers(core, 0.0, 200.0)
    started = [e for e in effects if isinstance(e, StartPushPull)]
    assert 5 <= len(started) <= 7  # one in 30 s by default
    assert {e.to for e in started} == {("10.0.0.2", 7946)}  # x


def test_members_that_start_together_probe_at_different_times() -> None:
    firsts = set()
    for seed in range(20):
        core = Core(Config.lan(name="me"), address="10.0.0.1", port=1, now=0.0, rng=random.Random(seed))
        firsts.add(round(core.prober.next_probe_at, 3))
    assert len(firsts) > 15


@pytest.mark.parametrize(
    ("entries", "is_duplicate"),
    [
        pytest.param([("me", PEER), ("x", THIRD)], True, id="the sender has the name"),
        pytest.param([("me", THIRD)], True, id="the only entry is the sender behind NAT"),
        pytest.param([("me", THIRD), ("x", PEER)], False, id="this member before its restart"),
        pytest.param([("me", OWN)], False, id="this member has joined itself"),
        pytest.param([("x", PEER)], False, id="another name"),
        pytest.param([("me", b"odd")], False, id="an invalid address"),
    ],
)
def test_a_peer_with_the_own_name_is_refused(entries, is_duplicate) -> None:
    """`entries` are the names and addresses in the list that `PEER` sends to "me", which is at `OWN`."""
    remote = PushPull(
        True, tuple(PushNodeState(*entry, 7946, None, 1, State.ALIVE, VSN) for entry in entries), b""
    )
    with pytest.raises(JoinError, match="has the name") if is_duplicate else nullcontext():
        start_core().check_duplicate_name(remote, ("10.0.0.2", 7946))


@pytest.mark.parametrize(
    ("state", "expected"),
    [(State.SUSPECT, (State.SUSPECT, True)), (State.LEFT, (State.LEFT, False)), (99, (State.DEAD, False))],
)
def test_the_application_sees_the_states_of_a_joining_list_and_an_unknown_one_as_dead(
    state, expected
) -> None:
    delegate = Mock(Delegate, wraps=Delegate())
    start_core(delegate).serve(member_list("x", state=state), 1.0)
    ((node,),) = delegate.refuse_merge.call_args.args  # the application's chance to refuse the join
    assert (node.state, node.reachable) == expected


def test_only_living_members_limit_the_versions_and_one_without_versions_is_refused() -> None:
    only_version_5 = bytes((5, 5, 5, 0, 0, 0))
    start_core().merge(member_list("x", vsn=only_version_5, state=State.DEAD), join=True, now=1.0)
    with pytest.raises(JoinError, match="x speaks protocol version 0"):  # no versions count as 0
        start_core().merge(member_list("x", vsn=b""), join=True, now=1.0)
