"""What the speakers conclude about missing nodes and about their own network, in `SpeakerSimulation`.

`Cluster.states` has the states through which n0 has gone, as n1 sees them.
"""

import msgspec
import pytest

from speaker.dataplane.effects import Snapshot
from speaker.dataplane.peers.absences import KEEP_TIME
from speaker.dataplane.peers.missing_node import MAX_DISAGREEMENT
from speaker.dataplane.peers.roll_call import SAMPLE_SIZE, SPLIT_TIME
from speaker.dataplane.peers.view import PingNode
from speaker.ipc.absences import NodeState, OwnSide
from speaker.ipc.availability import Serving
from speaker.ipc.messages import AbsentNodes
from tests.speaker.speaker_simulation import CONNECTION_WAIT, SpeakerSimulation
from tests.tools.extended import extended

AWAY, HUNG, STOPPING, SILENT, DEAD, REPLYING, UNPLUGGED, RETURNING, RETURNED, REBOOTED, UNWATCHED, REMOVED = (
    NodeState
)
N0 = frozenset({"n0"})


class Cluster(SpeakerSimulation):
    def __init__(self, size=3, *, has_gateway=True, **settings):
        self.states, self.ever_dead, self.pings, self.has_gateway = [], set(), 0, has_gateway
        super().__init__(seed=1, size=size, vips=1, stand_in_time=300.0, **settings)
        self.run(4.0)
        self.names, self.absences = list(self.speakers), self.speakers["n1"].core.absences

    def _read_links(self, name):
        links = super()._read_links(name)
        return links if self.has_gateway else msgspec.structs.replace(links, default_gateways=())

    def _perform_effect(self, speaker, effect):
        super()._perform_effect(speaker, effect)
        self.pings += isinstance(effect, PingNode) and speaker.name == "n1"
        for absence in speaker.core.absences.list_all() if effect is Snapshot.MEMBERS else ():
            if absence.state is DEAD:
                self.ever_dead.add(absence.node)
            if (speaker.name, absence.node) == ("n1", "n0") and self.states[-1:] != [absence.state]:
                self.states.append(absence.state)

    def list_connected(self):
        living = (name for name in self.names if name not in self.dead_nodes)
        return [
            name for name in living if self.speakers[name].core.absences.roll_call.side is OwnSide.CONNECTED
        ]

    def measure_until(self, state, limit=200):
        began = self.now
        assert self.run_until(lambda: self.states[-1:] == [state], limit=limit, step=0.01), self.states
        return self.now - began

    def tell(self, **kubernetes):
        self.absences.handle_kubernetes(AbsentNodes(**kubernetes))
        self._arm(self.speakers["n1"])

    def assert_at_rest(self):
        self.run(KEEP_TIME + 3)
        assert self.absences.next_deadline() == float("inf")
        assert not self.absences.pinged_addresses


@pytest.mark.parametrize("size", [2, 3, 12])
def test_a_node_is_dead_after_the_wait_and_then_costs_nothing(size):
    lan = Cluster(size)
    lan.power_off("n0")
    assert CONNECTION_WAIT < lan.measure_until(DEAD) < CONNECTION_WAIT + 0.15
    lan.run(1)
    lan.pings = 0
    lan.run(5)
    assert (lan.states, lan.pings, lan.list_connected()) == ([SILENT, DEAD], 0, lan.names[1:])
    assert lan.absences.next_deadline() == float("inf")


@pytest.mark.parametrize("seconds", [0.4, 4.0, CONNECTION_WAIT - 0.05])
def test_a_pause_that_is_shorter_than_the_wait_is_no_death(seconds):
    lan = Cluster()
    lan.pause("n0", seconds)
    lan.measure_until(RETURNED)
    assert (lan.states[0], lan.ever_dead, lan.absences.find("n0").is_overdue) == (SILENT, set(), False)
    lan.assert_at_rest()
    assert lan.absences.list_all() == ()


@pytest.mark.parametrize("seconds", [3, 50])
def test_a_reboot_decides_at_once(seconds):
    lan = Cluster()
    lan.power_off("n0")
    lan.run(seconds)
    lan.start("n0")
    assert lan.measure_until(REBOOTED) < 1.5
    lan.run(5)
    lan.pause("n0", 1)
    lan.run(0.5)
    assert [each.state for each in lan.absences.list_all()] == [REBOOTED, SILENT]
    lan.assert_at_rest()


def test_a_new_speaker_is_no_reboot_even_after_a_pause():
    lan = Cluster()
    lan.stop("n0")
    lan.measure_until(AWAY)
    lan.pause("n0", 8)
    lan.run(9)
    lan.start("n0")
    lan.measure_until(RETURNED)
    assert lan.states == [AWAY, SILENT, DEAD, RETURNING, RETURNED]


def test_a_node_that_hangs_is_not_dead_until_it_falls_silent_however_late():
    lan = Cluster()
    lan.freeze("n0", 1000)
    lan.measure_until(HUNG)
    lan.set_leaving("n0")
    lan.run(60)  # gossip forgets the node
    assert (lan.ever_dead, lan.absences.find("n0").is_overdue) == (set(), True)
    lan.power_off("n0")
    assert CONNECTION_WAIT < lan.measure_until(DEAD) < CONNECTION_WAIT + 1.2


def test_signs_of_life_start_the_clock_again():
    lan = Cluster()
    lan.partition(N0, lan.names[1:])
    for _ in range(10):
        lan.run(1)
        lan.absences.handle_signs_of_life(N0)
    assert lan.states == [SILENT, REPLYING]
    assert lan.measure_until(DEAD) > CONNECTION_WAIT


def test_a_node_behind_a_firewall_answers_the_roll_call_with_its_signs_of_life():
    lan = Cluster()
    lan.partition(["n2"], ["n0", "n1"])
    for second in range(15):
        lan.run(1)
        lan.absences.handle_signs_of_life({"n2"})
        if second == 7:
            lan.power_off("n0")
    assert lan.states == [SILENT, DEAD]


def test_kubernetes_is_right_only_about_a_node_that_replies():
    lan = Cluster(failover_time=1.0)
    lan.power_off("n0")
    lan.measure_until(DEAD)
    lan.tell(ready=N0)
    lan.run(MAX_DISAGREEMENT + 5)
    lan.dead_nodes.clear()  # it boots, but its speaker does not start
    lan.measure_until(REPLYING)
    lan.run(MAX_DISAGREEMENT - 5)
    lan.tell()  # the watch breaks
    lan.run(1)
    lan.tell(ready=N0)
    assert lan.measure_until(UNWATCHED) == pytest.approx(MAX_DISAGREEMENT, abs=2)
    lan.assert_at_rest()


def test_a_deleted_node_is_removed_only_once_it_is_dead_and_may_still_return():
    lan = Cluster()
    lan.pause("n0", 10)
    lan.run(1)
    lan.tell(deleted=N0)
    assert lan.measure_until(REMOVED) > CONNECTION_WAIT - 1
    lan.measure_until(RETURNED)


@pytest.mark.parametrize(("seconds", "is_overdue"), [(4, False), (8, True)])
def test_a_lost_interface_has_the_same_clock(seconds, is_overdue):
    lan = Cluster()
    lan.set_fault("n0", Serving.INTERFACE_DOWN)
    lan.run(seconds)
    lan.set_fault("n0", Serving.YES)
    lan.measure_until(RETURNED)
    assert (lan.states[0], lan.absences.find("n0").is_overdue) == (UNPLUGGED, is_overdue)


@pytest.mark.parametrize("delay", [0.2, 1], ids=["before the first round", "between two rounds"])
def test_a_pause_of_this_speaker_is_no_silence_of_another_node(delay):
    lan = Cluster()
    lan.power_off("n0")
    lan.run(delay)
    lan.freeze("n1", 30)
    assert lan.measure_until(DEAD) > 30 + CONNECTION_WAIT


@pytest.mark.parametrize("size", [2, 3, 4])
def test_nobody_is_connected_during_an_outage_of_the_lan_however_long(size):
    lan = Cluster(size)
    lan.unplug(*lan.names)
    lan.run(2)
    for _ in range(50):  # gossip forgets the peers meanwhile
        assert lan.list_connected() == []
        lan.run(1)
    lan.heal()
    lan.run(10)
    assert (lan.list_connected(), lan.ever_dead) == (lan.names, set())


@pytest.mark.parametrize("size", [8, 12, extended(40)])
def test_nobody_is_connected_if_the_switch_between_hosts_with_two_nodes_each_reboots(size):
    lan = Cluster(size)
    lan.partition(*(lan.names[first : first + 2] for first in range(0, size, 2)))
    lan.run(CONNECTION_WAIT + 1)
    # In a large cluster, gossip may tell a speaker of no loss for 40 s.  It holds no roll call until then.
    unaware = lan.list_connected()
    assert len(unaware) <= size // 20
    assert not any(lan.speakers[name].core.absences.list_all() for name in unaware)
    assert lan.ever_dead == set()


@pytest.mark.parametrize(("sizes", "connected"), [((2, 2), 0), ((3, 2), 3), extended((20, 20), 0)])
def test_only_the_majority_of_a_split_is_connected(sizes, connected):
    lan = Cluster(sum(sizes))
    lan.partition(lan.names[: sizes[0]], lan.names[sizes[0] :])
    lan.run(12)
    assert lan.list_connected() == lan.names[:connected]
    assert lan.ever_dead == set(lan.names[connected:] if connected else ())


@pytest.mark.parametrize("size", [2, 3])
def test_after_an_own_outage_the_clock_waits_for_a_late_port(size):
    lan = Cluster(size)
    lan.unplug(*lan.names)
    lan.run(8)
    lan.heal()
    lan.unplug("n0")
    assert lan.measure_until(DEAD) == pytest.approx(SPLIT_TIME + CONNECTION_WAIT, abs=1.5)


def test_the_survivors_of_one_death_after_the_other_stay_connected():
    lan = Cluster(4)
    for count, name in enumerate(lan.names[:3], 1):
        lan.power_off(name)
        lan.run(CONNECTION_WAIT + 0.2)
        assert lan.ever_dead == set(lan.names[:count])


@pytest.mark.parametrize(("size", "has_gateway"), [(4, True), (2, False)])
def test_without_a_sure_proof_the_survivors_wait_only_for_a_while(size, has_gateway):
    lan = Cluster(size, has_gateway=has_gateway)
    for name in lan.names[::2]:
        lan.power_off(name)
    assert lan.measure_until(DEAD) == pytest.approx(SPLIT_TIME + CONNECTION_WAIT + 1, abs=1.5)


def test_a_minority_without_a_gateway_never_decides():
    lan = Cluster(has_gateway=False)
    lan.partition(["n1"], ["n0", "n2"])
    lan.run(2 * SPLIT_TIME)
    assert lan.states == [SILENT]


def test_a_large_cluster_asks_only_a_sample():
    lan = Cluster(SAMPLE_SIZE + 4, failover_time=1.0)
    lan.power_off("n0")
    lan.measure_until(SILENT)
    lan.run(1)
    assert len(lan.absences.roll_call.sample) == SAMPLE_SIZE
    assert lan.measure_until(DEAD) < CONNECTION_WAIT
