"""An away node counts as hung while it shows the sign of a reboot.  In `Cluster`, n0 has the VIP."""

from math import inf

import pytest

from memberlist import UserMessage
from speaker.dataplane.peers import reboots
from speaker.dataplane.peers.reboots import CHECKERS, FIRST_ROUNDS, PORTS, RebootWatch
from speaker.dataplane.peers.view import PeerView
from tests.speaker.dataplane.one_owner import VIP, Cluster, set_only_pod_node

KUBELET, KUBE_PROXY = PORTS


def set_ports(lan, ports, error=ConnectionRefusedError):
    lan.port_errors |= {("n0", port): error() for port in ports}


def list_hung(lan):
    """Return the different sets of nodes that the running speakers take for hung."""
    return {frozenset(each.peers.view.hung) for each in lan.speakers.values() if each.host.running}


def assert_moved(lan):
    assert lan.owners(VIP) == {"n1"}
    assert list_hung(lan) == {frozenset({"n0"})}
    assert not lan.overlaps


@pytest.mark.parametrize("end", [Cluster.stop, Cluster.crash])
@pytest.mark.parametrize("delay", [0.5, 2.8, 30.0])
@pytest.mark.parametrize("size", [2, 3])
def test_the_vip_moves_however_late_the_programs_end(size, delay, end):
    lan = Cluster(size, without_persistence={"n0", "n1", "n2"})
    end(lan, "n0")
    lan.run(delay)
    assert lan.owners(VIP) == {"n0"}
    set_ports(lan, PORTS)
    lan.run(1.3)
    assert_moved(lan)


@pytest.mark.parametrize("error", [ConnectionRefusedError, TimeoutError])
def test_one_reachable_port_is_enough_for_each_of_five_reboots(error):
    lan = Cluster(2, candidates=("n0", "n1"), equal=False)
    for _ in range(5):
        assert lan.owners(VIP) == {"n0"}
        lan.overlaps.clear()  # of the handover back to n0
        set_ports(lan, [KUBE_PROXY], error)
        lan.stop("n0")
        lan.run(2.8)
        assert lan.owners(VIP) == {"n0"}
        set_ports(lan, [KUBELET])
        lan.run(1.3)
        assert_moved(lan)
        lan.power_off("n0")
        lan.run(10.0)
        lan.port_errors.clear()
        lan.start("n0")
        lan.run(10.0)


@pytest.mark.parametrize("other_port", [None, ConnectionRefusedError, TimeoutError])
def test_an_update_of_kube_proxy_alone_is_no_reboot(other_port):
    lan = Cluster()
    if other_port:
        set_ports(lan, [KUBELET], other_port)
    lan.stop("n0")
    lan.run(1.0)
    set_ports(lan, [KUBE_PROXY])
    lan.run(30.0)
    assert not lan.takeovers


def test_a_restart_of_the_kubelet_alone_is_no_reboot():
    lan = Cluster()
    lan.stop("n0")
    lan.run(1.0)
    set_ports(lan, [KUBELET])
    lan.run(30.0)
    assert not lan.takeovers


@pytest.mark.parametrize("checkers", [CHECKERS, 0])
@pytest.mark.parametrize(("size", "candidates"), [(2, ("n0",)), (3, ("n0",)), (3, None)])
def test_five_restarts_of_k3s_silence_no_vip_and_each_sign_ends(size, candidates, checkers, monkeypatch):
    monkeypatch.setattr(reboots, "CHECKERS", checkers)
    lan = Cluster(size, candidates=candidates)
    set_only_pod_node(lan, "n0")
    set_ports(lan, [KUBE_PROXY])
    lan.stop("n0")
    for _ in range(5):
        lan.run(1.0)
        assert list_hung(lan) == {frozenset()}
        set_ports(lan, [KUBELET])
        lan.run(5.0)
        assert (list_hung(lan), lan.owners(VIP)) == ({frozenset({"n0"})}, {"n0"})
        del lan.port_errors["n0", KUBELET]
    assert (lan.owners(VIP), lan.takeovers) == ({"n0"}, [])


@pytest.mark.parametrize(("only_pod_node", "owner"), [("n0", "n0"), ("", "n1")])
@pytest.mark.parametrize("port", PORTS)
def test_the_sign_that_a_speaker_reports_itself_lasts_until_the_port_opens(port, only_pod_node, owner):
    lan = Cluster(2)
    set_only_pod_node(lan, only_pod_node)
    set_ports(lan, [KUBELET], TimeoutError)
    set_ports(lan, [port])  # the peer never sees it open
    (report,) = lan.speakers["n0"].core.report_own_reboot()
    lan.stop("n0")
    lan.run(0.3)
    peer = lan.speakers["n1"]
    lan._act(peer, peer.core.handle_gossip_event(UserMessage(report.payload), lan.now, 0.0))
    lan.run(10.0)
    assert (list_hung(lan), lan.owners(VIP)) == ({frozenset({"n0"})}, {owner})
    del lan.port_errors["n0", port]
    lan.run(1.0)
    assert (list_hung(lan), lan.owners(VIP)) == ({frozenset()}, {owner})


def test_a_firewall_that_rejects_is_no_reboot_and_gets_few_syns():
    lan = Cluster(2)
    lan.restart("n0")  # the ports were open in an earlier absence
    lan.forget()
    lan.port_checks.clear()
    set_ports(lan, PORTS)
    lan.stop("n0")
    lan.run(15.0)
    assert not lan.takeovers
    assert len(lan.port_checks) == FIRST_ROUNDS * len(PORTS)


def test_a_single_refusal_and_silent_ports_are_no_reboot():
    lan = Cluster(2)
    lan.stop("n0")
    lan.run(1.0)
    set_ports(lan, PORTS)
    lan.run(0.3)
    set_ports(lan, PORTS, TimeoutError)
    lan.run(15.0)
    assert not lan.takeovers


def test_no_port_is_checked_while_all_speakers_run():
    lan = Cluster()
    assert not lan.port_checks
    lan.restart("n0")
    lan.port_checks.clear()
    lan.run(5.0)
    assert not lan.port_checks


def test_the_stand_in_checks_and_tells_the_speakers_that_do_not(monkeypatch):
    monkeypatch.setattr(reboots, "CHECKERS", 0)
    lan = Cluster(4)
    lan.stop("n0")
    lan.run(1.0)
    assert {sender for sender, _ in lan.port_checks} == {"n1"}
    set_ports(lan, PORTS)
    lan.run(1.3)
    assert_moved(lan)


def test_a_node_without_vips_counts_as_hung_too_so_that_its_routes_are_outbid():
    lan = Cluster(candidates=("n1", "n2"))
    lan.stop("n0")
    lan.run(1.0)
    assert lan.speakers["n1"].peers.view.away == {"n0"}
    set_ports(lan, PORTS)
    lan.run(1.3)
    assert_moved(lan)


def test_few_of_1000_speakers_check_a_node():
    names = frozenset(f"node-{number}" for number in range(1000))
    members = Cluster(2).speakers["n1"].peers.view.members
    view = PeerView(reachable=names, away=frozenset({"n0"}), members=members)
    watches = [RebootWatch(name) for name in names]
    for watch in watches:
        watch.handle_view(PeerView(), view, 0.0)
    assert 0 < sum(watch.next_deadline() < inf for watch in watches) <= 3 * CHECKERS
