"""Tests that prompts reach all connections of a `SlowHost`, and that they end."""

import socket
from math import inf

import pytest

from crier.net.conntrack import FlowTuple
from crier.net.prompts import MAX_EXTRA_ROUNDS
from speaker.features.dead_nodes.rounds import Orphans, Rounds

SIZES = (1, 299, 501, 799, 4_000, 20_000)
STARTS = (0.0, 0.3, 0.9)


class SlowHost:
    """Replies to 500 prompts in each second of its clock, as Linux 5 does at worst."""

    def __init__(self, connections):
        self.waiting, self._second = connections, None

    def prompt(self, now):
        if int(now) != self._second:
            self.waiting, self._second = max(0, self.waiting - 500), int(now)


def run_rounds(start, prompt):
    """Return the number of rounds with prompts.  `prompt` returns how many clients a round has found."""
    rounds, count = Rounds(), 0
    rounds.start_again(start)
    while (now := rounds.due_at) < inf and not rounds.begin():
        rounds.handle_success(now, prompted=prompt(now))
        count += 1
    return count


@pytest.mark.parametrize("conntrack_sees_resets", [False, True])
@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("size", SIZES)
def test_all_clients_of_a_slow_host_get_their_reset(size, start, conntrack_sees_resets):
    host = SlowHost(size)

    def prompt(now):
        found = host.waiting if conntrack_sees_resets else size
        host.prompt(now)
        return found

    run_rounds(start, prompt)
    assert host.waiting == 0


def test_rounds_end_when_they_do_not_help():
    found = iter([100_000, 5, 5])
    assert run_rounds(0.0, lambda _: next(found)) == 3
    assert run_rounds(0.0, lambda _: 1_000_000) == 2 + MAX_EXTRA_ROUNDS


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.parametrize("size", SIZES)
def test_all_servers_of_a_slow_host_get_their_reset(size, start):
    host, orphans, pod = SlowHost(size), Orphans(), bytes([10, 1, 0, 2])
    orphans.add((FlowTuple(pod, pod, socket.IPPROTO_TCP, 80, port) for port in range(size)), {pod: "iris2"})
    orphans.handle_gone_nodes((), start)
    while (now := orphans.due_at) < inf:
        assert len(orphans.take_due(now)) == size
        host.prompt(now)
    assert host.waiting == 0
