"""Tests when the counters of the clients' SYNs make a speaker ask for a test.

`ask` takes the numbers of new SYNs and of new SYN-ACKs in each second, and returns when it has asked.
"""

from unittest.mock import Mock

import pytest

from crier.inspect.move_tests import Tally
from speaker.features.serving.clients import FailingClients
from speaker.ipc.messages import TcpPort

PORT = TcpPort("192.0.2.1", 80)
QUIET, SERVED, DENIED, MIXED = (0, 0), (5, 5), (5, 0), (10, 5)


def ask(seconds):
    clients, counts, asked_at = FailingClients(), Tally(), []
    cases = Mock(list_speakers_to_ask=lambda _: ("n1",))
    for now, (syns, accepted) in enumerate(seconds):
        counts = counts.plus(Tally(syns, syns - accepted))
        asked_at += [now for _ in clients.list_requests(cases, {PORT: counts}, now)]
    return asked_at


@pytest.mark.parametrize(
    "seconds",
    [
        [SERVED, QUIET] * 10,
        [(1, 0), (0, 1), QUIET] * 10,  # the SYN-ACK comes just after a reading
        [(1000, 900), *[(1000, 1000)] * 10, (0, 100), QUIET],
        [*[(100, 95)] * 600, QUIET, QUIET],
    ],
)
def test_handshakes_under_way_and_a_few_losses_start_no_test(seconds):
    assert ask(seconds) == []


def test_one_unanswered_syn_starts_one_test():
    assert ask([(1, 0), *[QUIET] * 20]) == [1]


def test_a_third_of_failing_clients_starts_a_test():
    assert ask([(300, 300)] * 10 + [(300, 200)] * 5) == [13]


def test_a_surplus_of_syn_acks_hides_no_later_failure():
    assert ask([(0, 7), QUIET, (1, 0), QUIET]) == [3]


@pytest.mark.parametrize("pattern", [[DENIED], [MIXED], [MIXED, *[DENIED] * 9], [(1, 0), *[QUIET] * 3]])
def test_requests_that_change_nothing_get_as_rare_as_one_in_five_minutes(pattern):
    asked_at = ask(pattern * (1500 // len(pattern)))
    assert len(asked_at) <= 10
    assert asked_at[-1] - asked_at[-2] == asked_at[-2] - asked_at[-3] == 300


def test_the_pauses_begin_again_after_ten_calm_minutes():
    asked_at = ask([DENIED] * 300 + [QUIET] * 610 + [DENIED] * 10)
    assert asked_at[-2:] == [911, 916]


def test_a_port_that_suddenly_serves_nobody_is_tested_at_once_each_time():
    before = [MIXED] * 250
    asked_at = ask(before + ([DENIED] * 20 + [MIXED] * 10) * 5)
    assert [at - len(before) for at in asked_at if at >= len(before)] == [1, 31, 61, 91, 121]
