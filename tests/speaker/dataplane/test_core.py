"""How `DataPlaneCore` connects gossip, ownership, self-checks and timers, in the simulation.

`SpeakerSimulation` runs speakers in virtual time.  `crash` and `stop` end only a speaker, and `power_off` its
node.  `owners(vip)` are the nodes that get the packets, and `responders(vip)` the speakers that reply to ARP.
`outages` lists (VIP, begin, end).  `set_leaving` cordons a node.

A node keeps its VIP without its speaker for `stand_in_time` seconds, while a peer, the *stand-in*, does proxy
ARP for it.  A *self-check* is a speaker's own ARP request for a VIP.  The fault `UNHEARD` drops a node's
frames about VIPs, and `CUT_OFF` all its frames but gossip.  The BPF program keeps connections alive when a
VIP moves.  `failover_time` is the target for the outage after a node fails, by default 0.1 s.  Regular
self-checks come every `self_check_interval` seconds; 0 turns all self-checks off.
"""

from __future__ import annotations

import pytest

from memberlist import State
from speaker.dataplane.effects import MarkNodesLost, Snapshot
from speaker.dataplane.l2.respond import Use
from speaker.dataplane.ownership.all_vips import BPF_READY_TIMEOUT
from speaker.dataplane.peers.view import PingNode
from speaker.dataplane.self_check.monitor import REPLY_TIMEOUT
from speaker.ipc.availability import Serving
from tests.speaker.speaker_simulation import SpeakerSimulation


class Cluster(SpeakerSimulation):
    """Three speakers at rest, with one VIP.  `equal`: no node is preferred, so VIPs do not move back."""

    def __init__(self, **options) -> None:
        self.effects = []
        super().__init__(
            **{"seed": 1, "size": 3, "vips": 1, "stand_in_time": 300.0, "equal": True, **options}
        )
        self.run(4.0)
        self.vip = self.state.vips[0].address
        self.owner, self.second, self.third = self.state.vips[0].candidates  # in the order of succession
        self.outages.clear()

    def _perform_effect(self, speaker, effect) -> None:
        self.effects.append(effect)
        super()._perform_effect(speaker, effect)


def test_a_speaker_that_stops_gets_a_stand_in_without_a_gap() -> None:
    lan = Cluster()
    lan.stop(lan.owner)
    lan.run(0.2)
    assert (lan.owners(lan.vip), lan.responders(lan.vip), lan.outages) == ({lan.owner}, [lan.second], [])


def test_the_speaker_of_a_cordoned_node_hands_its_vips_over_and_leaves_gossip() -> None:
    lan = Cluster()
    lan.leaving = frozenset({lan.owner})
    lan._configure(lan.speakers[lan.owner])  # only this speaker knows of the cordon
    lan.stop(lan.owner)
    lan.run(0.5)
    assert (lan.owners(lan.vip), lan.outages) == ({lan.second}, [])
    assert lan.view(lan.second)[lan.owner].state is State.LEFT


@pytest.mark.parametrize(
    ("is_cordoned", "end", "stand_in_time", "shuts_down"),
    [
        pytest.param(True, "stop", 300.0, True, id="shutdown"),
        pytest.param(True, "crash", 300.0, False, id="crash on a cordoned node"),
        pytest.param(False, "stop", 300.0, False, id="upgrade"),
        pytest.param(False, "stop", 0.0, False, id="upgrade without stand-ins"),
    ],
)
def test_only_a_speaker_that_stops_on_a_cordoned_node_announces_a_shutdown(
    is_cordoned: bool, end: str, stand_in_time: float, shuts_down: bool
) -> None:
    lan = Cluster(stand_in_time=stand_in_time)
    lan.set_leaving(*([lan.owner] if is_cordoned else []))
    getattr(lan, end)(lan.owner)
    lan.run(2.0)
    # Peers count a node as shutting down if it is cordoned, and its speaker has left gossip on purpose.
    assert lan.speakers[lan.second].core.peers.view.list_shutting_down() == (
        (lan.owner,) if shuts_down else ()
    )


def test_a_stand_in_takes_the_vip_within_200_ms_after_the_owner_has_lost_power() -> None:
    lan = Cluster()
    lan.stop(lan.owner)
    lan.run(10.0)
    assert lan.owners(lan.vip) == {lan.owner}
    lan.power_off(lan.owner)
    lan.run(0.2)
    assert lan.owners(lan.vip) == {lan.second}


@pytest.mark.parametrize(("delay", "wait"), [(2.0, 2.0), (60.0, BPF_READY_TIMEOUT)])
def test_a_new_speaker_waits_for_its_bpf_program_but_not_for_ever(delay: float, wait: float) -> None:
    lan = Cluster()
    lan.crash(lan.owner)
    lan.run(2.0)
    lan.bpf_delay = delay  # seconds from a speaker's start until its program is ready
    lan.start(lan.owner)
    lan.run(wait - 0.1)
    assert lan.responders(lan.vip) == [lan.second]
    lan.run(1.5)
    assert lan.responders(lan.vip) == [lan.owner]


@pytest.mark.parametrize(("failover_time", "at_least"), [(0.01, 0.0), (0.02, 0.0), (0.1, 0.02), (1.0, 0.1)])
def test_the_outage_after_a_power_loss_follows_the_failover_time(failover_time, at_least):
    lan = Cluster(failover_time=failover_time)
    lan.run(6.0)
    lan.power_off(lan.owner)
    lan.run(2.0)
    ((_, since, until),) = lan.outages
    assert at_least < until - since < 1.2 * failover_time


def test_a_silent_node_is_pinged_before_the_view_of_the_peers_is_updated() -> None:
    lan = Cluster(failover_time=0.01)
    lan.run(6.0)
    lan.effects.clear()
    lan.power_off(lan.owner)
    lan.run(0.02)
    kinds = [type(effect) for effect in lan.effects]
    # `MarkNodesLost` follows each new view.
    assert kinds.index(PingNode) < kinds.index(MarkNodesLost)


def test_a_short_failover_time_waits_for_the_bpf_programs_of_all_speakers() -> None:
    lan = Cluster(failover_time=0.02)
    lan.crash(lan.third)
    lan.bpf_delay = 3.0
    lan.start(lan.third)
    # A short time causes false alarms, which reset connections without the program.  So 0.1 s applies first.
    for in_use in (0.1, 0.02):
        lan.run(2.0)
        assert lan.speakers[lan.second].core.own.failover_time.in_use == in_use


@pytest.mark.parametrize("fault", [Serving.UNHEARD, Serving.CUT_OFF])
def test_the_self_checks_move_all_vips_from_a_node_that_the_lan_does_not_hear(fault: Serving) -> None:
    lan = Cluster(vips=8, self_check_interval=5.0)
    lan.set_fault(lan.owner, fault)
    lan.run(15.0 if fault is Serving.UNHEARD else 30.0)  # an unheard node soon tries again
    # A peer has learned the fault.  0 is the ID of the VIPs' network.
    assert lan.speakers[lan.second].peers.view.check_serving(lan.owner, 0) is fault
    assert lan.speakers[lan.owner].answering == {}  # it replies for no VIP


def test_a_node_without_a_speaker_loses_its_vip_if_the_lan_drops_the_replies_of_its_stand_in() -> None:
    lan = Cluster(self_check_interval=3600.0)
    lan.run(15.0)
    lan.set_fault(lan.second, Serving.UNHEARD)
    lan.crash(lan.owner)
    lan.run(1.0)
    assert lan.owners(lan.vip) == {lan.owner}
    lan.run(6.0)  # until self-checks have confirmed the fault
    assert lan.owners(lan.vip) == {lan.second}  # the next candidate, although it still has the fault


class ClusterWithCache(Cluster):
    """If `cached` names a node, its own queries get no reply, and those of all others get its MAC address."""

    cached = ""

    def _query_vip(self, asker, vip) -> None:
        if self.cached:
            self.at(0.001, lambda: self._frame(asker.name, vip, self.cached, Use.ANSWERED))
        else:
            super()._query_vip(asker, vip)


@pytest.mark.parametrize("is_stale", [True, False], ids=["stale cache", "lost replies"])
def test_a_new_speaker_that_gets_no_reply_fails_an_away_node_unless_a_cache_is_stale(is_stale: bool) -> None:
    lan = ClusterWithCache(self_check_interval=3600.0)
    if is_stale:
        lan.cached = lan.third
    else:
        lan.set_fault(lan.second, Serving.UNHEARD)
    lan.crash(lan.third)
    lan.start(lan.third)
    lan.run(2.0)
    lan.stop(lan.owner)
    lan.run(12.0)
    assert (lan.owners(lan.vip) == {lan.owner}) is is_stale


def test_a_vip_that_is_new_or_has_moved_does_not_wait_for_its_regular_self_check() -> None:
    lan = Cluster(self_check_interval=3600.0)
    for owner in (lan.owner, lan.second):
        lan.run(12.0)
        # The owner has replied, and there is no fault.
        assert lan.speakers[lan.third].core.self_checks.monitor.last_repliers_and_fault(lan.vip) == (
            (owner,),
            "",
        )
        lan.power_off(owner)


@pytest.mark.parametrize("interval", [3600.0, 0.0])
def test_a_user_who_asks_gets_a_new_result_unless_self_checks_are_off(interval: float) -> None:
    """`crier why` shows who responds at this moment.  Further requests must not postpone the query."""
    lan = Cluster(self_check_interval=interval)
    lan.run(20.0)
    speaker, began = lan.speakers[lan.second], lan.now
    for _ in range(10):
        speaker.core.self_checks.check_on_request([lan.vip, "192.0.2.99"], lan.now)  # .99 is no VIP
        lan._arm(speaker)  # set its timer to the new deadline
        lan.run(0.2)
    has_result = (speaker.core.self_checks.monitor.evaluated_at(lan.vip) or 0) > began
    # `VIP_CHANGES` reports the result to the control plane.
    assert has_result == (Snapshot.VIP_CHANGES in lan.effects) == bool(interval)


def test_only_a_self_check_that_finds_a_fault_is_reported_at_once() -> None:
    lan = Cluster(self_check_interval=5.0)
    lan.run(20.0)
    assert Snapshot.VIP_CHANGES not in lan.effects
    lan.set_fault(lan.owner, Serving.UNHEARD)
    lan.run(20.0)
    found = next(at for at, effect in enumerate(lan.effects) if getattr(effect, "what", "") == "unanswered")
    snapshots = [effect for effect in lan.effects[found:] if isinstance(effect, Snapshot)]
    assert snapshots[:2] == [Snapshot.VIPS, Snapshot.VIP_CHANGES]


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_user_waits_only_for_the_replies_unless_they_would_confirm_a_fault(is_silent: bool) -> None:
    lan = Cluster(self_check_interval=3600.0)
    lan.run(20.0)
    speaker = lan.speakers[lan.second]
    if is_silent:
        lan.set_fault(lan.owner, Serving.UNHEARD)

    def is_prompt() -> bool:
        checks, began = speaker.core.self_checks, lan.now
        checks.check_on_request([lan.vip], began)
        lan._arm(speaker)
        lan.run(REPLY_TIMEOUT + 0.05)
        return checks.monitor.evaluated_at(lan.vip) >= began + REPLY_TIMEOUT

    assert [is_prompt(), is_prompt()] == [True, not is_silent]
