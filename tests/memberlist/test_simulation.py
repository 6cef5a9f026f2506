"""Tests whole clusters in simulated time.

`start_cluster(seed, size)` runs the members n0, n1, ... for `settle` seconds.  SWIM probes them, and reports
`Suspected`, and then `Refuted` or after seconds `Died`.  In addition, up to three *watchers* ping each member
every 80 ms.  All report it `Unreachable` once half of them *vote* against it, by a SWIM suspicion.  A member
that hears nobody is *isolated*: it votes against nobody, but reports all others `Unreachable` itself.

`first_reports(simulation, Event)` has the time of the first such event in `log` for each (reporter, subject).
`all_agree` is true if each running member reaches exactly the running ones.  `crash` turns a host off,
`freeze` stops a process for some seconds, and `jump` sets its clock forward.  `lateness` delays all timers,
and `ping_hosts` adds ICMP pings.  `view(name)` is a member's table of members, and `wait_until_unreachable`
returns the seconds after which each member reports a failure.  A *push/pull* is the exchange of whole member
lists over TCP.  A host's `core` is its protocol logic, whose output `_perform` sends, and its `clock` is the
offset from the simulation's time.  `start` boots a member that knows nobody until `join(member, through)`.
"""

import random

import pytest

from memberlist import (
    Conflict,
    Delegate,
    Died,
    Joined,
    Left,
    Reachable,
    Refuted,
    Suspected,
    Unreachable,
)
from memberlist.testing import Simulation, secure_wire
from memberlist.watchers import assignment as watcher_assignment
from memberlist.wire.messages import Dead
from tests.memberlist.churn import all_agree, assert_bounded_memory, simulate_churn
from tests.memberlist.simulated_cluster import (
    first_reports,
    for_each_seed,
    start_cluster,
    wait_until_unreachable,
)

DETECTION_TIME = 0.08 * (1.3 + 2) + 0.005
"""1.3 intervals from an early ping to the next one, 2 until the suspicion, and the time on the network."""


# ----------------------------------------------------------------------------------------- crashes


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 4, 12])
def test_every_survivor_detects_a_crash_in_time(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size)
    simulation.crash("n1")
    seconds = wait_until_unreachable(simulation, "n1")
    assert max(seconds) < DETECTION_TIME
    assert min(seconds) > 0.15, "not before a node that froze for 0.15 s would be back"


@for_each_seed
def test_swim_declares_the_member_dead_and_removes_it(seed: int) -> None:
    simulation = start_cluster(seed, 5)
    simulation.crash("n4")
    simulation.run(8.0)
    assert set(first_reports(simulation, Died)) == {(who, "n4") for who in simulation.running}
    simulation.run(60.0)  # a dead member is removed after 30 s
    assert all("n4" not in simulation.view(who) for who in simulation.running)
    assert set(first_reports(simulation, Unreachable)) == {(who, "n4") for who in simulation.running}


@for_each_seed
@pytest.mark.parametrize("watch", [False, True])
def test_swim_detects_a_crash_with_and_without_watchers(seed: int, watch: bool) -> None:
    simulation = start_cluster(seed, 6, watch=watch)
    simulation.crash("n2")
    assert simulation.run_until(
        lambda: set(first_reports(simulation, Died)) == {(who, "n2") for who in simulation.running}, limit=40
    )
    assert {subject for _, subject in first_reports(simulation, Suspected)} == {"n2"}
    assert bool(first_reports(simulation, Unreachable)) == watch, "only watchers report that"


@for_each_seed
def test_the_last_of_three_members_reports_both_others_as_unreachable(seed: int) -> None:
    simulation = start_cluster(seed, 3)
    simulation.crash("n1")
    simulation.crash("n2")
    simulation.run(0.6)
    assert set(first_reports(simulation, Unreachable)) == {("n0", "n1"), ("n0", "n2")}  # n0 is isolated


@for_each_seed
def test_the_crash_of_eight_of_twenty_members_is_detected_in_about_a_second(seed: int) -> None:
    """Some watchers fail together with the members that they watch.  Other members replace them."""
    simulation = start_cluster(seed, 20)
    rack = {f"n{number}" for number in range(8)}
    at = simulation.now
    for name in rack:
        simulation.crash(name)
    simulation.run(1.5)
    unreachable = first_reports(simulation, Unreachable)
    assert set(unreachable) == {(who, subject) for who in simulation.running for subject in rack}
    assert max(unreachable.values()) - at < 1.2


@for_each_seed
def test_crashes_are_detected_although_the_cache_of_watcher_rankings_is_too_small(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    places = 19  # a ranking lists the other 19 members as possible watchers of one; the cache gets room for 3
    monkeypatch.setattr(watcher_assignment, "MAX_RANKED", 3 * places)
    simulation = start_cluster(seed, 20)
    rack = [f"n{number}" for number in range(6)]
    for name in rack:
        simulation.crash(name)
    for _ in range(20):
        simulation.run(0.05)
        for host in simulation.hosts.values():
            assert host.core.detector is not None
            assert len(host.core.detector._assignment._rankings) <= 3
    for who in simulation.running:
        assert {name for name, node in simulation.view(who).items() if not node.reachable} == set(rack)


@for_each_seed
def test_a_crash_is_detected_in_a_lossy_network(seed: int) -> None:
    simulation = start_cluster(seed, 8)
    simulation.network.loss = 0.05  # 5 % of the packets
    simulation.run(5.0)
    assert first_reports(simulation, Unreachable) == {}
    simulation.crash("n3")
    assert max(wait_until_unreachable(simulation, "n3")) <= 1.0


# ----------------------------------------------------------------------------------- false alarms


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 7])
@pytest.mark.variants
def test_a_bad_network_makes_no_member_unreachable(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size)
    simulation.network.loss = 0.05
    simulation.network.duplicate = 0.05
    simulation.network.latency = (0.0001, 0.02)
    simulation.run(30.0)
    assert first_reports(simulation, Unreachable) == {}
    assert first_reports(simulation, Died) == {}
    assert_bounded_memory(simulation, size)  # no member's tables or queues have kept growing


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_node_frozen_for_150_ms_stays_reachable(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size)
    for number in range(20):
        simulation.freeze(f"n{number % size}", 0.15)
        simulation.run(0.7)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_longer_freeze_is_noticed_and_repaired_at_once(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size)
    simulation.freeze("n1", 0.6)
    simulation.run(0.59)
    others = [name for name in simulation.running if name != "n1"]
    assert set(first_reports(simulation, Unreachable)) == {(who, "n1") for who in others}
    simulation.run(0.5)
    assert all_agree(simulation)
    back = first_reports(simulation, Reachable)
    assert set(back) == {(who, "n1") for who in others}, "and n1 has accused nobody after its freeze"
    assert set(first_reports(simulation, Refuted)) == set(back)
    simulation.run(10)
    assert first_reports(simulation, Died) == {}


@for_each_seed
def test_a_watcher_that_was_paused_suspects_no_member(seed: int) -> None:
    simulation = start_cluster(seed, 4)
    simulation.jump("n1", 5.0)
    simulation.run(1.0)
    assert not first_reports(simulation, Unreachable)
    simulation.freeze("n2", 3.0)
    simulation.run(3.0)
    simulation.log.clear()
    simulation.run(5.0)
    accused = {subject for _, subject in first_reports(simulation, Unreachable)}
    assert accused == set()
    assert simulation.hosts["n1"].core.late_count > 0  # it has noticed that it missed a deadline


@for_each_seed
def test_late_timers_on_all_members_cause_no_suspicion(seed: int) -> None:
    simulation = start_cluster(seed, 5, lateness=0.06)
    simulation.run(30.0)
    assert first_reports(simulation, Unreachable) == {}
    assert first_reports(simulation, Died) == {}


@for_each_seed
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("lateness", [0.1, 0.2, 0.5])
def test_members_that_are_always_late_still_detect_a_crash(seed: int, size: int, lateness: float) -> None:
    """All timers fire late, as on nodes whose processors are overloaded."""
    simulation = start_cluster(seed, size, settle=5.0, lateness=lateness)
    at = simulation.now
    simulation.crash("n1")
    simulation.run(10.0)
    unreachable, died = first_reports(simulation, Unreachable), first_reports(simulation, Died)
    assert set(unreachable) == set(died) == {(who, "n1") for who in simulation.running}
    # The usual times, 0.26 s and 5 s, plus the lateness of each timer on the way.
    assert max(unreachable.values()) - at < 0.26 + 4 * lateness
    assert max(died.values()) - at < 5.0 + 8 * lateness


def test_a_late_member_that_has_sent_no_ping_does_not_take_itself_for_isolated() -> None:
    simulation = start_cluster(11, 3, settle=5.0, lateness=0.5)
    simulation.crash("n1")
    simulation.run(10.0)
    assert {subject for _, subject in first_reports(simulation, Unreachable)} == {"n1"}


@for_each_seed
def test_lateness_and_loss_cause_few_and_short_mistakes(seed: int) -> None:
    """A late watcher sends fewer pings, and each of them may get lost."""
    simulation = start_cluster(seed, 3, lateness=0.2)
    simulation.network.loss = 0.05
    simulation.run(60.0)
    alarms = [
        (at, who, event.node.name) for at, who, event in simulation.log if isinstance(event, Unreachable)
    ]
    assert len(alarms) <= 2
    simulation.network.loss = 0.0
    assert simulation.run_until(lambda: all_agree(simulation), limit=2.0)
    assert first_reports(simulation, Died) == {}


@for_each_seed
def test_a_broken_link_between_two_members_makes_neither_unreachable(seed: int) -> None:
    """Indirect pings still work.  The link is interrupted in one direction, then in both."""
    simulation = start_cluster(seed, 5)
    simulation.network.cut.add(("n0", "n1"))  # (sender, receiver)
    simulation.run(15.0)
    simulation.network.cut.add(("n1", "n0"))
    simulation.run(15.0)
    assert first_reports(simulation, Unreachable) == {}
    assert first_reports(simulation, Died) == {}


@for_each_seed
def test_a_slow_node_does_not_flap(seed: int) -> None:
    """All packets for n1 are 0.25 s late.  After a first wrong suspicion, its watchers wait longer."""
    simulation = start_cluster(seed, 4)
    simulation.network.slow["n1"] = 0.25
    simulation.run(10.0)
    simulation.log.clear()
    simulation.run(20.0)
    later = [at for at, _, event in simulation.log if isinstance(event, Unreachable)]
    # Each of the three other members reports an alarm.
    assert len(later) <= 3, "at most one more wrong alarm, when the watchers forget the first one"
    assert first_reports(simulation, Died) == {}


# -------------------------------------------------------------------------------------- partitions


@for_each_seed
def test_both_sides_of_a_short_partition_are_unreachable_to_each_other_until_its_end(seed: int) -> None:
    simulation = start_cluster(seed, 6)
    left, right = {"n0", "n1", "n2", "n3"}, {"n4", "n5"}
    simulation.partition(left, right)
    simulation.run(1.2)
    across = {(a, b) for a in left for b in right} | {(b, a) for a in left for b in right}
    assert set(first_reports(simulation, Unreachable)) == across
    simulation.heal()
    assert simulation.run_until(lambda: all_agree(simulation), limit=5.0)


@for_each_seed
def test_one_join_ends_a_long_partition(seed: int) -> None:
    simulation = start_cluster(seed, 7)
    left, right = {"n0", "n1", "n2"}, {"n3", "n4", "n5", "n6"}
    simulation.partition(left, right)
    simulation.run(60.0)
    assert set(simulation.view("n0")) == left
    assert set(simulation.view("n3")) == right
    simulation.heal()
    simulation.join("n0", "n3")
    # Gossip may miss a member.  The next push/pull informs it.
    assert simulation.run_until(lambda: all_agree(simulation), limit=60.0)


@for_each_seed
@pytest.mark.parametrize("size", [3, 12])
def test_an_isolated_member_makes_no_member_unreachable_for_the_others(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size)
    others = {f"n{number}" for number in range(1, size)}
    simulation.partition({"n0"}, others)
    simulation.run(1.0)
    unreachable = set(first_reports(simulation, Unreachable))
    assert unreachable == {("n0", name) for name in others} | {(name, "n0") for name in others}
    detector = simulation.hosts["n0"].core.detector
    assert detector is not None
    assert detector.isolated
    simulation.heal()
    assert simulation.run_until(lambda: all_agree(simulation), limit=2.0)
    assert {subject for _, subject in first_reports(simulation, Reachable)} == {
        f"n{number}" for number in range(size)
    }
    simulation.log.clear()
    simulation.run(5.0)
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("ping_hosts", [False, True])
@pytest.mark.parametrize("dead", [set(), {"n1"}])
@pytest.mark.variants
def test_after_a_silence_of_the_switch_watchers_vote_only_against_the_dead(seed, ping_hosts, dead) -> None:
    simulation = start_cluster(seed, 12, ping_hosts=ping_hosts, probe_interval=0)  # probes would suspect, too
    simulation.partition(*({name} for name in simulation.running))
    simulation.run(1.0)
    for name in dead:
        simulation.crash(name)
    simulation.heal()
    simulation.run(2.0)
    assert set(first_reports(simulation, Suspected)) == {
        (who, name) for who in simulation.running for name in dead
    }
    for who in simulation.running:
        assert {name for name, node in simulation.view(who).items() if not node.reachable} == dead


@for_each_seed
def test_a_member_notices_that_the_last_other_one_on_its_side_has_failed(seed: int) -> None:
    """n0 already votes against members beyond the partition, in vain, when n3 crashes and isolates it."""
    simulation = start_cluster(seed, 5, ping_hosts=True)
    simulation.partition({"n0", "n3"}, {"n1", "n2", "n4"})
    simulation.run(0.05)
    simulation.crash("n3")
    simulation.run(1.5)
    assert not any(node.reachable for name, node in simulation.view("n0").items() if name != "n0")


@for_each_seed
def test_after_an_isolation_the_delegate_learns_which_addresses_are_pinged_again(seed: int) -> None:
    """The kernel may wait for an answer to an ARP request that got lost, and send no packet meanwhile."""
    prepared: list[str] = []

    class Recorder(Delegate):
        def reconnecting(self, address: str) -> None:
            prepared.append(address)

    simulation = start_cluster(seed, 5, delegate=lambda name: Recorder() if name == "n0" else None)
    simulation.partition({"n0"}, {f"n{number}" for number in range(1, 5)})
    simulation.run(10.0)
    assert prepared == []
    simulation.heal()
    assert simulation.run_until(lambda: all_agree(simulation), limit=2.0)
    # n0 has lost four members, and need not ping the one from which it hears first.
    assert len(set(prepared)) >= 3, "one member has ended the isolation with its packet"


@for_each_seed
def test_a_new_member_that_joins_an_isolated_one_makes_only_itself_reachable(seed: int) -> None:
    """The packets of the new member do not show that the members beyond the partition are reachable."""
    simulation = start_cluster(seed, 5)
    simulation.crash("n3")
    simulation.partition({"n3", "n4"}, {"n0", "n1", "n2"})
    simulation.run(3.0)
    simulation.log.clear()
    simulation.start("n3")
    simulation.join("n3", "n4")
    simulation.run(2.0)
    assert simulation.view("n4")["n3"].reachable
    assert set(first_reports(simulation, Reachable)) <= {("n4", "n3")}


@for_each_seed
def test_a_member_that_returns_by_tcp_during_an_isolation_is_reachable_afterwards(seed: int) -> None:
    simulation = start_cluster(seed, 4)
    simulation.crash("n1")
    simulation.run(0.6)
    simulation.partition({"n0"}, {"n1", "n2", "n3"})
    simulation.run(1.0)
    detector = simulation.hosts["n0"].core.detector
    assert detector is not None
    assert detector.isolated
    simulation.start("n1")
    simulation.heal()
    # n0 gets no UDP packets, so it stays isolated while n1 joins it over TCP.
    simulation.network.udp_blocked = {(name, "n0") for name in ("n1", "n2", "n3")}
    simulation.join("n1", "n0")
    simulation.join("n1", "n2")
    simulation.run(0.1)
    simulation.heal()
    assert simulation.run_until(lambda: all_agree(simulation), limit=4.0)


@pytest.mark.variants
@for_each_seed
@pytest.mark.parametrize("tenths", range(35, 85, 5))
def test_a_returning_member_does_not_make_others_unreachable(seed: int, tenths: int) -> None:
    """The returning member has declared all others dead, and gossips this."""
    simulation = start_cluster(seed, 3)
    simulation.partition({"n0"}, {"n1", "n2"})
    simulation.run(tenths / 10)
    simulation.log.clear()
    simulation.heal()
    simulation.run(6.0)
    stayed = {("n1", "n2"), ("n2", "n1")}
    assert not stayed & (set(first_reports(simulation, Died)) | set(first_reports(simulation, Unreachable)))


def test_a_repeated_dead_message_leaves_a_member_that_replies_reachable() -> None:
    simulation = start_cluster(0, 3)
    host = simulation.hosts["n1"]
    dead = Dead(host.core.table.members["n2"].incarnation, "n2", "n0")  # n0 declares n2 dead
    for _ in range(2):  # while the watchers reach n2, the message counts only as a suspicion
        host.core.handle_packet([dead], simulation.hosts["n0"].address, simulation.now + host.clock)
    assert simulation.view("n1")["n2"].reachable


@for_each_seed
@pytest.mark.parametrize("size", [3, 6])
def test_a_member_that_can_send_but_not_receive_is_detected(seed: int, size: int) -> None:
    simulation = start_cluster(seed, size)
    simulation.network.cut |= {(f"n{number}", "n0") for number in range(1, size)}
    simulation.run(1.5)
    assert {(f"n{number}", "n0") for number in range(1, size)} <= set(first_reports(simulation, Unreachable))
    assert {subject for who, subject in first_reports(simulation, Unreachable) if who != "n0"} == {"n0"}


# ------------------------------------------------------------------------------ coming and going


@for_each_seed
def test_all_members_know_of_a_leave_at_once(seed: int) -> None:
    simulation = start_cluster(seed, 10)
    at = simulation.now
    simulation.leave("n3")
    simulation.run(0.4)
    left = first_reports(simulation, Left)
    assert set(left) == {(f"n{number}", "n3") for number in range(10)}  # n3 reports its own leave, too
    assert max(left.values()) - at < 0.3
    simulation.crash("n3")
    simulation.run(20.0)
    assert first_reports(simulation, Died) == {}
    assert first_reports(simulation, Unreachable) == {}


@for_each_seed
@pytest.mark.parametrize("away", [0.05, 2.0, 20.0])
def test_a_restarted_member_is_taken_back(seed: int, away: float) -> None:
    simulation = start_cluster(seed, 5)
    simulation.crash("n2")
    simulation.run(away)
    simulation.start("n2")
    simulation.join("n2", "n0")
    assert simulation.run_until(lambda: all_agree(simulation), limit=5.0)
    simulation.run(10.0)
    assert all_agree(simulation)


@for_each_seed
@pytest.mark.parametrize("away", [0.05, 0.4, 2.0, 20.0])
@pytest.mark.variants
def test_a_member_returns_from_another_address(seed: int, away: float) -> None:
    simulation = start_cluster(seed, 5)
    simulation.crash("n2")
    simulation.run(away)
    simulation.log.clear()
    simulation.start("n2", address="10.9.9.9")
    simulation.join("n2", "n0")

    def returned() -> bool:
        nodes = [simulation.view(member)["n2"] for member in simulation.running]
        return all(node.address == "10.9.9.9" and node.reachable for node in nodes)

    assert simulation.run_until(returned, limit=1.0), f"seed {seed}"
    simulation.run(40.0)  # late messages about the former address must not undo the return
    assert returned(), "old gossip about the former address"
    assert all_agree(simulation)
    if away >= 0.3:  # before that, the old address still counts as alive
        assert first_reports(simulation, Conflict) == {}  # two living members with one name


@pytest.mark.parametrize(("address", "is_answered"), [(None, True), ("10.9.9.9", False)], ids=["same", "new"])
def test_a_ping_in_flight_reaches_a_restarted_member_only_at_its_former_address(
    address: str | None, is_answered: bool
) -> None:
    simulation = start_cluster(0, 2)
    simulation.crash("n1")
    core, clock = simulation.hosts["n0"].core, simulation.hosts["n0"].clock
    seq_no, ping = core.ping(core.table.members["n1"], simulation.now + clock)
    simulation._perform(simulation.hosts["n0"], ping)
    simulation.start("n1", address=address)
    simulation.run(0.01)
    assert (seq_no not in core._pings) is is_answered  # `_pings` are those that wait for an ack


@for_each_seed
def test_repeated_crashes_are_detected_equally_fast(seed: int) -> None:
    simulation = start_cluster(seed, 3)
    for _ in range(5):
        simulation.log.clear()
        simulation.crash("n2")
        assert max(wait_until_unreachable(simulation, "n2")) < DETECTION_TIME
        simulation.start("n2")
        simulation.join("n2", "n0")
        assert simulation.run_until(lambda: all_agree(simulation), limit=5.0)
        simulation.run(0.5)


@for_each_seed
def test_separate_members_become_a_cluster(seed: int) -> None:
    simulation = Simulation(seed=seed, size=16, joined=False, watch=True, wire=secure_wire(label="blue"))
    for number in range(1, 16):
        simulation.at(0.05 * number, lambda n=number: simulation.join(f"n{n}", f"n{n - 1}"))  # type: ignore[misc]
    assert simulation.run_until(lambda: all_agree(simulation), limit=60.0)
    assert len(first_reports(simulation, Joined)) == 16 * 16  # each member reports all, including itself


@for_each_seed
def test_all_members_know_of_a_join_at_once_even_without_gossip(seed: int) -> None:
    simulation = start_cluster(seed, 12, gossip_nodes=0)  # a new member also announces itself to each one
    simulation.start("n12")
    simulation.join("n12", "n0")
    simulation.run(0.05)
    assert all("n12" in simulation.view(who) for who in simulation.running)


@for_each_seed
def test_metadata_reaches_all_members(seed: int) -> None:
    class Meta(Delegate):
        meta = b"old"

        def node_meta(self, limit: int) -> bytes:
            return self.meta

    metas = {f"n{number}": Meta() for number in range(8)}
    simulation = start_cluster(seed, 8, delegate=metas.__getitem__)
    assert {node.meta for node in simulation.view("n5").values()} == {b"old"}
    metas["n0"].meta = b"new"
    host = simulation.hosts["n0"]
    simulation._perform(host, host.core.update(simulation.now + host.clock)[1])  # announces the new metadata
    # Gossip takes a second.  The push/pull reaches members that it has missed.
    assert simulation.run_until(
        lambda: all(simulation.view(who)["n0"].meta == b"new" for who in simulation.running), limit=60.0
    )


@for_each_seed
def test_churn_ends_in_agreement(seed: int) -> None:
    """Random crashes, restarts and partitions must kill no healthy member, and all must agree in the end."""
    simulate_churn(seed, (9, 3, 14)[seed % 3])  # the cluster's size; the function asserts both


def test_the_simulator_wakes_no_host_before_its_deadline() -> None:
    """A wake-up that a rounding error makes too early would repeat for ever."""
    simulation = Simulation(seed=1, size=1)
    host, rng = simulation.hosts["n0"], random.Random(1)
    for _ in range(100):
        host.clock, host.wake_at = rng.uniform(256, 300), float("inf")
        deadline = host.core._swim_deadline = rng.uniform(900, 1000)
        simulation._rearm(host)  # sets `wake_at`, in the simulation's time, from the core's deadline
        assert host.wake_at + host.clock >= deadline


@for_each_seed
def test_a_member_returns_while_some_still_know_that_it_left(seed: int) -> None:
    simulation = start_cluster(seed, 6)
    simulation.leave("n5")
    simulation.run(0.5)
    simulation.crash("n5")
    others = [name for name in simulation.running if name != "n5"]

    def have_forgotten_it() -> list[str]:
        return [name for name in others if "n5" not in simulation.view(name)]

    assert simulation.run_until(lambda: bool(have_forgotten_it()), limit=60.0)
    assert len(have_forgotten_it()) < len(others), "some must still know that it has left"
    simulation.start("n5")
    simulation.join("n5", have_forgotten_it()[0])
    assert simulation.run_until(lambda: all_agree(simulation), limit=8.0), f"seed {seed}"
    simulation.run(40.0)
    assert all_agree(simulation)


def test_the_same_seed_gives_the_same_run() -> None:
    def history(seed: int) -> tuple[object, int]:
        simulation = start_cluster(seed, 6, wire=secure_wire())
        simulation.network.loss = 0.1
        simulation.crash("n2")
        simulation.run(5.0)
        return simulation.log, simulation.packets

    assert history(5) == history(5) != history(6)


# ------------------------------------------------------------------------------------------ scale


@pytest.mark.extended
def test_a_hundred_members_detect_a_crash() -> None:
    simulation = start_cluster(1, 100, settle=1.0)
    at = simulation.now
    simulation.crash("n7")
    simulation.run(0.6)
    unreachable = first_reports(simulation, Unreachable)
    assert set(unreachable) == {(who, "n7") for who in simulation.running}
    assert max(unreachable.values()) - at < 0.30
    assert_bounded_memory(simulation, 100)


@pytest.mark.parametrize("large_size", [24, 60])
@pytest.mark.variants
def test_the_load_of_a_member_does_not_grow_with_the_cluster(large_size: int) -> None:
    def packets_a_second(size: int) -> float:
        simulation = start_cluster(1, size, settle=3.0)
        simulation.packets = 0
        simulation.run(3.0)
        return simulation.packets / size / 3

    assert packets_a_second(large_size) < 1.2 * packets_a_second(12)
