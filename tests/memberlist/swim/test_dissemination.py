"""Tests how the member "me" spreads news about itself, and when it gossips.

`start_core` returns the protocol of "me" at 10.0.0.1:7946, without I/O.  `add_members` lets it know others,
at 10.0.0.2 and so on.  All start in incarnation (version) 1.  `watch=True` adds the fast failure detector,
whose *watchers* ping a member often.  `run_timers` lets virtual time pass.  `find_sent(Type, effects)` lists
(receiver, message).  Gossip goes to three random members in each round.  `Dead(1, "me", "x")` means that x
declares "me" dead in incarnation 1, and `Suspect` reads likewise.  `Dead(1, "a", "a")` is a leave.
"""

import pytest

from memberlist.effects import BroadcastFinished
from memberlist.swim.incarnation_reset import MIN_RESET_INTERVAL, detour_port
from memberlist.swim.table import MAX_INCARNATION
from memberlist.wire.messages import Alive, Dead, Suspect
from tests.memberlist.one_core import SENDER, add_members, find_sent, run_timers, sent_messages, start_core

MANY = "abcdefghijkl"
FORGED = Dead(MAX_INCARNATION, "me", "x")  # cannot be refuted, because no incarnation is higher


@pytest.mark.parametrize("watch", [False, True])
@pytest.mark.parametrize(
    ("act", "kind"),
    [
        pytest.param(lambda core: core.update(0.0), Alive, id="an update"),
        pytest.param(lambda core: core.leave(0.0), Dead, id="a leave"),
        pytest.param(
            lambda core: core.handle_packet([Suspect(1, "me", "a")], SENDER, 0.0), Alive, id="refuting"
        ),
    ],
)
def test_only_with_the_fast_failure_detector_own_news_goes_to_all_members_at_once(act, kind, watch):
    core = add_members(start_core(watch=watch), *MANY)
    act(core)
    receivers = {receiver for receiver, _ in find_sent(kind, run_timers(core, 0.0, 0.01))}
    assert (len(receivers) == len(MANY)) is watch


def test_each_update_is_reported_finished_once_even_if_its_last_copy_leaves_with_a_ping():
    """`update` returns a token, which is finished after enough copies of its Alive, in gossip or pings."""
    core, tokens, effects = add_members(start_core(), "a"), [], []
    for now in (0.0, 2.0):
        tokens.append(core.update(now)[0])
        effects += run_timers(core, now, now + 0.9)
        assert BroadcastFinished(tokens[-1]) in effects
        # The member a acks no ping, so only a higher incarnation keeps it alive.
        core.handle_packet([Alive(9 + int(now), "a", bytes((10, 0, 0, 2)), 7946)], SENDER, now + 0.9)
    # The last receiver leaves, which finishes all open tokens.  None may be reported again.
    effects += core.handle_packet([Dead(99, "a", "a")], SENDER, 4.0)
    assert [effect.token for effect in effects if isinstance(effect, BroadcastFinished)] == sorted(
        set(tokens)
    )
    assert len(set(tokens)) == 2


def test_a_member_that_has_left_announces_no_update():
    core = add_members(start_core(watch=True), "a")
    core.leave(0.0)
    core.update(0.0)
    assert {message for _, message in find_sent(Alive | Dead, run_timers(core, 0.0, 0.5))} == {
        Dead(1, "me", "me")
    }


def test_rounds_of_gossip_keep_their_interval_although_other_timers_fire():
    core = add_members(start_core(), *MANY)
    core.update(5.0)
    assert find_sent(Alive, core.tick(5.0))  # `tick` runs the timers that are due
    assert not find_sent(Alive, core.tick(5.0 + core.config.gossip_interval / 2))


@pytest.mark.parametrize(
    ("watch", "news", "is_delayed"),
    [
        pytest.param(True, Suspect(1, "a", "b"), True, id="the watchers have told all members"),
        pytest.param(True, Dead(1, "a", "a"), False, id="no suspicion"),
        pytest.param(False, Suspect(1, "a", "b"), False, id="no watchers"),
    ],
)
def test_gossip_of_a_suspicion_waits_one_round_for_the_fast_failure_detector(watch, news, is_delayed):
    core = add_members(start_core(watch=watch), "a", "b")
    run_timers(core, 0.0, 0.0)
    core.handle_packet([news], SENDER, 0.2)
    gossip = [
        effect for effect in core.tick(0.2) if [message for _, message in sent_messages([effect])] == [news]
    ]
    assert bool(gossip) is not is_delayed  # `gossip`: the packets that carry nothing but the news


def test_an_observer_spreads_its_own_leave_and_the_suspicions_of_others():
    core = add_members(start_core(observe=True), "a", "b")  # it never probes or suspects on its own
    core.handle_packet([Suspect(1, "a", "b")], SENDER, 0.0)
    core.leave(0.0)
    sent = {message for _, message in sent_messages(run_timers(core, 0.0, 1.0))}
    assert sent == {Suspect(1, "a", "b"), Dead(1, "me", "me")}


def test_a_suspect_gets_a_notice_before_it_is_declared_dead():
    core = add_members(start_core(probe_interval=0), "a")  # no probes, which would carry the suspicion, too
    core.handle_packet([Suspect(1, "a", "b")], SENDER, 0.0)
    # A suspect has 4 s to refute.  Shortly before the end, "me" repeats the suspicion in its own name.
    assert ("10.0.0.2", Suspect(1, "a", "me")) in sent_messages(run_timers(core, 0.0, 4.0))
    assert not core.node("a").reachable


def list_own_news(core, start, end):
    """Return the distinct messages about "me" in their order, each as its type, incarnation and port."""
    sent = (
        message
        for _, message in find_sent(Alive | Dead, run_timers(core, start, end))
        if message.node == "me"
    )
    return list(dict.fromkeys((type(each), each.incarnation, getattr(each, "port", None)) for each in sent))


def test_after_a_forged_incarnation_the_member_leaves_and_returns_but_not_too_often():
    """Peers accept a lower incarnation only from a member that has left, and returns with another port."""
    core = add_members(start_core(probe_interval=0), "a")
    core.handle_packet([FORGED], SENDER, 0.0)
    assert list_own_news(core, 0.0, 5.0) == [
        (Dead, MAX_INCARNATION, None),
        (Alive, 0, detour_port(7946)),  # any other port, and an incarnation below the real one
        (Dead, 0, None),
        (Alive, 2, 7946),  # the real port, and the next incarnation
    ]
    for now, resets in ((5.0, False), (MIN_RESET_INTERVAL, True)):
        core.handle_packet([FORGED], SENDER, now)
        assert bool(list_own_news(core, now, now + 4)) is resets


@pytest.mark.parametrize("leaves_first", [False, True])
def test_a_member_that_leaves_does_not_return_because_of_a_forged_incarnation(leaves_first):
    core = add_members(start_core(probe_interval=0), "a")
    steps = [lambda: core.handle_packet([FORGED], SENDER, 0.0), lambda: core.leave(0.0)]
    for step in reversed(steps) if leaves_first else steps:
        step()
    assert list_own_news(core, 0.0, 5.0) == [(Dead, 1, None)]  # only its ordinary leave
