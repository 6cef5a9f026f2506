"""Tests changes of thousands of VIPs: each call of `Ownership` handles at most a batch of them.

`set_reachable` says which peers gossip reaches, and `apply_state` sets the VIPs.  Both take the time last,
and return effects; `StopGratuitous` shows that a handover has begun.  A `Record` is (version, owner,
responder).  A VIP goes to the first candidate that runs.  After `handle_first_contact`, a new speaker may
respond; `leave` hands all its VIPs over.  `speakers={}` makes the peers speakers of MetalLB, which confirm no
handover.
A query is the owner's *offer* of a VIP, which this speaker takes after `OFFER_DELAY`.
`tick` handles the next batch.
"""

from __future__ import annotations

import pickle
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from speaker.dataplane.ownership.all_vips import BATCH_SIZE, Ownership
from speaker.dataplane.ownership.effects import (
    Effect,
    RepeatGratuitous,
    StartResponding,
    StopGratuitous,
    StopResponding,
)
from speaker.dataplane.ownership.handover import HANDOVER_TIMEOUT, OFFER_DELAY
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.ownership.retransmits import REMIND_INTERVAL, RETRANSMIT_DELAYS, RecordRetransmitter
from speaker.dataplane.ownership.state import Idle, Owned
from speaker.dataplane.ownership.timers import TimerQueue, Timers, WorkQueue
from speaker.ipc.messages import DesiredState, Vip
from tests.speaker.ownership_helpers import apply_state, joined_speaker, receive_record_from, set_reachable
from tests.tools.extended import extended

VIP_COUNT = 0
"""The number of VIPs.  The fixture below sets it for each test."""


@pytest.fixture(autouse=True, params=[400, extended(10_000)])
def _with_many_vips(request, monkeypatch):
    monkeypatch.setitem(globals(), "VIP_COUNT", request.param)


def address(number: int) -> str:
    return f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"


def many_vips(*candidates: str, generation: int = 1, count: int | None = None) -> DesiredState:
    return DesiredState(
        generation, tuple(Vip(address(n), (f"n/{n}",), candidates) for n in range(count or VIP_COUNT))
    )


def cluster_of_two(me: str, other: str, *candidates: str) -> Ownership:
    """Return the `Ownership` of `me` after its decisions about many VIPs.  `other` is MetalLB's speaker."""
    ownership = Ownership(me, has_gossip=True)
    ownership.handle_gossip_start(0.0)
    set_reachable(ownership, {other}, 0.0, speakers={})
    ownership.handle_first_contact(0.0)
    apply_state(ownership, many_vips(*candidates), 0.0)
    run_due_work(ownership, 0.0)
    return ownership


def count_of(kind: type, effects: list[Effect]) -> int:
    return sum(isinstance(effect, kind) for effect in effects)


def run_due_work(ownership: Ownership, now: float) -> list[Effect]:
    """Do everything that is due, and check that each call does only a limited part of it."""
    all_effects: list[Effect] = []
    while ownership.next_deadline() <= now:
        effects = ownership.tick(now)
        per_vip = StartResponding | StopGratuitous | StopResponding | RepeatGratuitous
        assert count_of(per_vip, effects) <= 2 * BATCH_SIZE  # a batch of decisions, and one of timers
        all_effects += effects
    return all_effects


def test_a_takeover_of_many_vips_is_done_in_batches_the_first_at_once() -> None:
    ownership = cluster_of_two("b", "a", "a", "b")
    assert not ownership.is_responding
    first = [e.address for e in set_reachable(ownership, set(), 1.0) if isinstance(e, StartResponding)]
    assert len(first) == BATCH_SIZE
    rest = [e.address for e in run_due_work(ownership, 1.0) if isinstance(e, StartResponding)]
    assert sorted(first + rest) == sorted(address(n) for n in range(VIP_COUNT))


def test_a_node_that_returns_during_the_takeover_is_offered_the_first_batch_back() -> None:
    ownership = cluster_of_two("b", "a", "a", "b")
    set_reachable(ownership, set(), 1.0)
    effects = set_reachable(ownership, {"a"}, 1.0) + run_due_work(ownership, 1.0)
    assert StopGratuitous(address(0)) in effects


def test_the_first_batch_of_a_takeover_has_none_of_the_vips_that_the_node_owns_already() -> None:
    ownership = cluster_of_two("b", "a", "a", "b")
    own = many_vips("b", "a", count=VIP_COUNT // 2).vips
    apply_state(ownership, DesiredState(2, own + many_vips("a", "b").vips[len(own) :]), 1.0)
    run_due_work(ownership, 1.0)
    assert sum(map(ownership.owns, ownership.addresses())) == len(own)
    assert count_of(StartResponding, set_reachable(ownership, set(), 2.0)) == BATCH_SIZE


def test_many_new_vips_are_applied_in_batches() -> None:
    ownership = Ownership("a", has_gossip=False)
    assert count_of(StartResponding, apply_state(ownership, many_vips("a"), 0.0)) == BATCH_SIZE
    last = address(VIP_COUNT - 1)
    # A query about a queued VIP causes its decision at once, so one VIP less remains for the batches.
    assert StartResponding(last, None) in ownership.handle_query([last], "b", 0.0), "a query does not wait"
    assert count_of(StartResponding, run_due_work(ownership, 0.0)) == VIP_COUNT - BATCH_SIZE - 1
    assert not ownership.has_pending_changes
    assert apply_state(ownership, many_vips("a", generation=2), 1.0) == [], "the same again"
    assert not ownership.has_queued_work


def test_a_death_is_handled_before_waiting_changes_of_the_desired_state() -> None:
    ownership = cluster_of_two("b", "a", "a", "b")
    apply_state(
        ownership, DesiredState(2, (*many_vips("a", "b").vips, Vip("192.0.2.1", ("n/new",), ("b",)))), 1.0
    )
    apply_state(ownership, many_vips("a", "b", "c", generation=3), 1.0)
    effects = set_reachable(ownership, set(), 1.0)
    assert count_of(StartResponding, effects) == BATCH_SIZE
    run_due_work(ownership, 1.0)
    assert all(ownership.owns(address(n)) for n in range(VIP_COUNT))
    assert ownership.vip_state("192.0.2.1") is None  # the second change has removed it again


def test_many_unconfirmed_handovers_end_in_batches() -> None:
    ownership = cluster_of_two("a", "b", "a", "b")
    effects = [*ownership.leave(1.0), *run_due_work(ownership, 1.0)]
    assert count_of(StopGratuitous, effects) == VIP_COUNT
    assert ownership.is_responding
    assert count_of(StopResponding, run_due_work(ownership, 1.0 + HANDOVER_TIMEOUT)) == VIP_COUNT
    assert not ownership.is_responding


@pytest.mark.parametrize("event", ["a new record", "the speaker stops"])
def test_an_offer_ends_with_an_event_whose_decision_is_still_queued(event: str) -> None:
    """Otherwise two speakers would respond, or one that is about to exit."""
    # This is speaker b, the first candidate.  But a owns all VIPs, and offers b the one in the last batch.
    ownership = joined_speaker("b", "b", "a", others="a")
    addresses = [address(number) for number in range(3 * BATCH_SIZE)]
    ownership.handle_records([(each, Record(5, "a", "a")) for each in addresses], 0.0)
    apply_state(ownership, many_vips("b", "a", generation=2, count=len(addresses)), 0.0)
    run_due_work(ownership, 0.0)
    ownership.handle_query(addresses[-1:], "a", 1.0)
    if event == "a new record":
        ownership.handle_records([(each, Record(6, "a", "a")) for each in addresses], 1.001, "a")
    else:
        ownership.leave(1.001)
    assert count_of(StartResponding, run_due_work(ownership, 1.0 + OFFER_DELAY)) == 0


def test_a_record_that_comes_before_the_decision_ends_the_handover_at_once() -> None:
    ownership = cluster_of_two("b", "a", "b", "a")
    set_reachable(ownership, {"a"}, 0.5)  # a is no longer a speaker of MetalLB
    apply_state(ownership, many_vips("a", "b", generation=2), 1.0)
    last = address(VIP_COUNT - 1)
    assert ownership.owns(last), "its turn has not come yet"  # the change of this VIP is still queued
    effects = receive_record_from(ownership, "a", 1.0, last)  # a says that it responds now
    assert StopResponding(last) in effects


@settings(max_examples=25, deadline=None)
@given(st.integers(0, 2**32))
def test_the_result_does_not_depend_on_the_order_of_batches_and_inputs(seed: int) -> None:
    """Compare a speaker that gets inputs between batches with one that finishes everything first."""
    rng = random.Random(seed)
    count = 5 * BATCH_SIZE
    interrupted, uninterrupted = (Ownership("a", has_gossip=True) for _ in range(2))
    for ownership in (interrupted, uninterrupted):
        ownership.handle_gossip_start(0.0)
        ownership.handle_first_contact(0.0)
    now = 0.0
    for generation in range(1, 12):
        now += rng.uniform(0.0, 0.2)
        names = ["a", "b", "c"]
        rng.shuffle(names)
        if rng.random() < 0.5:
            news = many_vips(*names, generation=generation, count=rng.randrange(count))
            apply_state(interrupted, news, now)
            apply_state(uninterrupted, news, now)
        else:
            alive = {name for name in names if rng.random() < 0.6}
            set_reachable(interrupted, alive, now, speakers={})
            set_reachable(uninterrupted, alive, now, speakers={})
        run_due_work(uninterrupted, now)
        if rng.random() < 0.5:
            interrupted.tick(now)
    for ownership in (interrupted, uninterrupted):
        while ownership.next_deadline() < float("inf"):
            ownership.tick(max(now, ownership.next_deadline()))
    assert interrupted.addresses() == uninterrupted.addresses()
    for each in interrupted.addresses():
        mine, other = interrupted.vip_state(each), uninterrupted.vip_state(each)
        assert mine is not None
        assert other is not None
        assert (mine.owner, type(mine.phase)) == (other.owner, type(other.phase))
        assert type(mine.phase) in (Idle, Owned)  # no takeover or handover is unfinished
    assert interrupted.is_responding is any(interrupted.owns(each) for each in interrupted.addresses())


# ----------------------------------------------------------------------------------------- the structures


@given(st.lists(st.tuples(st.sampled_from("abcdef"), st.none() | st.integers(0, 9))), st.integers(0, 9))
def test_a_timer_queue_has_one_time_for_each_key(steps: list[tuple[str, int | None]], now: int) -> None:
    timers, model = TimerQueue(), dict[str, float]()
    for key, at in steps:
        if at is None:
            timers.drop(key)
            model.pop(key, None)
        else:
            timers.set(key, at)
            model[key] = at
    assert timers.next_deadline() == min(model.values(), default=float("inf"))
    due = sorted((at, key) for key, at in model.items() if at <= now)
    assert [*timers.pop_due(now, 2), *timers.pop_due(now, 99)] == [key for _, key in due]  # 2, 99: limits
    assert len(timers) == len(model) - len(due)


@given(st.lists(st.tuples(st.sampled_from("abcdef"), st.sampled_from(["put", "pop", "take"]))))
def test_a_work_queue_keeps_the_newest_value_and_the_order(steps: list[tuple[str, str]]) -> None:
    queue: WorkQueue[int] = WorkQueue()
    model: dict[str, int] = {}
    for number, (key, what) in enumerate(steps):
        if what == "put":
            queue.put(key, number)
            model[key] = number
        elif what == "pop":
            assert queue.pop(key) == model.pop(key, None)
        else:
            for taken, value in queue.take(1):
                assert model.pop(taken) == value
        assert len(queue) == len(model)
    assert dict(queue.take(99)) == model
    queue.put_all("xy", 1)
    assert [key for key, _ in queue.take(99)] == ["x", "y"]


def test_timers_queues_and_retransmissions_keep_nothing_of_a_removed_vip() -> None:
    timers, queue, retransmitter = structures = Timers([int]), WorkQueue(), RecordRetransmitter()
    timers.set("removed", 1.0, reason=0)
    list(timers.pop_due(1.0, limit=1))
    queue.put("removed", 0)
    queue.pop("removed")
    list(queue.take(1))
    retransmitter.broadcast("removed", 0.0, effects=[])
    retransmitter.set_peer_to_remind("removed", "b", 0.0)
    retransmitter.stop("removed")
    # This call drops outdated heap entries.  The pickle then shows every string that is still referenced.
    retransmitter.timers.next_deadline()
    assert b"removed" not in pickle.dumps(structures)


def test_decisions_delay_neither_a_reminder_nor_the_repetition_of_a_broadcast() -> None:
    """Each decision calls `set_peer_to_remind`: a peer that must act gets the VIP's record regularly."""
    retransmitter = RecordRetransmitter()
    for now in (0.0, REMIND_INTERVAL / 2):
        retransmitter.set_peer_to_remind("vip", "b", now)
    assert retransmitter.timers.next_deadline() == REMIND_INTERVAL
    retransmitter.broadcast("vip", 1.0, effects=[])
    retransmitter.set_peer_to_remind("vip", "c", 1.0)
    assert retransmitter.timers.next_deadline() == 1.0 + RETRANSMIT_DELAYS[0]
