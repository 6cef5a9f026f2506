"""Tests when a new BPF program takes over, and when the node may attract packets.  Needs no kernel.

The program keeps connections open when a VIP moves.  It only learns flows until its *takeover* from the
previous speaker's program.  `take_due_effects` returns messages.  `BecomeReady` lets BGP announce, and
`ConnectionRules` says whether the node is `ready` to take VIPs, `keeps` connections, and `spreads` new ones
with `--balance`.  `is_tested`: a test frame has reached the program.  `reaches_all`: each peer has returned
one.  `has_nodes`: its maps list the peers.  `takes_new`: the node gets its share of new connections.
"""

from __future__ import annotations

from speaker.features.persistence.kernel.layout import Mode
from speaker.features.persistence.lifecycle import PATH_TEST_TIMEOUT, START_TIMEOUT, BecomeReady, Lifecycle
from speaker.ipc.messages import ConnectionRules

WAITING = ConnectionRules(ready=False, keeps=False, spreads=False)
READY = ConnectionRules(ready=True, keeps=True, spreads=False)
WITHOUT_KEEPING = ConnectionRules(ready=True, keeps=False, spreads=False)


def start(*, balances: bool = False) -> Lifecycle:
    lifecycle = Lifecycle(is_wanted=True, balances=balances)
    lifecycle.note_first_interface()  # from now on, the node waits for the program
    lifecycle.note_plan(0.0)  # the VIPs are known, and `START_TIMEOUT` begins
    assert lifecycle.take_due_effects(0.0, is_tested=False, has_failed=False) == [WAITING]
    return lifecycle


def test_a_node_attracts_packets_when_its_program_decides_and_says_so_once():
    lifecycle = start()
    assert lifecycle.take_due_effects(1.0, is_tested=True, has_failed=False) == []
    lifecycle.begin_takeover()
    assert lifecycle.take_due_effects(1.0, is_tested=True, has_failed=False) == [BecomeReady(), READY]
    lifecycle.note_predecessor_removed()
    assert lifecycle.take_due_effects(2.0, is_tested=True, has_failed=False) == []


def test_a_program_that_fails_or_takes_too_long_delays_no_service():
    assert start().take_due_effects(0.0, is_tested=False, has_failed=True) == [BecomeReady(), WITHOUT_KEEPING]
    assert start().take_due_effects(START_TIMEOUT, is_tested=True, has_failed=False) == [
        BecomeReady(),
        WITHOUT_KEEPING,
    ]


def test_a_program_takes_over_when_it_can_ask_the_other_nodes():
    lifecycle = start()
    lifecycle.note_path_tests_began(1.0)
    assert lifecycle.may_take_over(1.0, reaches_all=True, has_nodes=True)
    assert not lifecycle.may_take_over(1.0, reaches_all=False, has_nodes=True)
    assert lifecycle.may_take_over(1.0 + PATH_TEST_TIMEOUT, reaches_all=False, has_nodes=True)
    assert not lifecycle.may_take_over(1.0 + PATH_TEST_TIMEOUT, reaches_all=True, has_nodes=False)


def test_a_restarted_control_plane_keeps_its_share_until_it_knows_whether_kube_proxy_works():
    lifecycle = start(balances=True)
    lifecycle.resume(Mode.ACTIVE, takes_new=True)  # the state of the program that it finds
    lifecycle.note_can_serve(None)
    assert lifecycle.takes_new
    lifecycle.note_can_serve(False)
    assert not lifecycle.takes_new
