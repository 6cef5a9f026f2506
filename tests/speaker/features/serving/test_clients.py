"""Tests when the clients' attempts make a speaker ask for a test.

`ask` takes the numbers of attempts and of replies in each second, and returns when it has asked.
"""

from unittest.mock import Mock

import pytest

from crier.documents.move_tests import Tally
from crier.documents.port_clients import Port
from speaker.features.serving.clients import FailingClients
from speaker.ipc.messages import TcpPort

PORT = TcpPort("192.0.2.1", 80)
CASES = Mock(list_speakers_to_ask=lambda _: ("n1",))
QUIET, SERVED, DENIED, MIXED = (0, 0), (5, 5), (5, 0), (10, 5)


def ask(seconds):
    clients, testable = FailingClients(), [PORT]
    attempts = ({Port(PORT.address, "TCP", 80): Tally(tries, tries - replies)} for tries, replies in seconds)
    return [now for now, each in enumerate(attempts) if clients.list_requests(CASES, testable, each, now)]


@pytest.mark.parametrize("seconds", [[SERVED, QUIET] * 10, [(100, 95)] * 600])
def test_a_few_losses_start_no_test(seconds):
    assert ask(seconds) == []


@pytest.mark.parametrize(
    ("failing", "tested"),
    [
        (Port(PORT.address, "UDP", 53), [53]),
        (Port(PORT.address, "UDP", 7777), [80]),
        (Port(PORT.address, "TCP", 7777), []),
        (Port("192.0.2.2", "UDP", 53), []),
    ],
)
def test_failing_udp_clients_start_a_test_of_a_tcp_port_of_their_vip(failing, tested):
    testable = [PORT, TcpPort(PORT.address, 53)]
    requests = FailingClients().list_requests(CASES, testable, {failing: Tally(5, 5)}, 0)
    assert [port.number for each in requests for port in each.ports] == tested


def test_one_unanswered_syn_starts_one_test():
    assert ask([(1, 0), *[QUIET] * 20]) == [0]


def test_a_third_of_failing_clients_starts_a_test():
    assert ask([(300, 300)] * 10 + [(300, 200)] * 5) == [10]


@pytest.mark.parametrize("pattern", [[DENIED], [MIXED], [MIXED, *[DENIED] * 9], [(1, 0), *[QUIET] * 3]])
def test_requests_that_change_nothing_get_as_rare_as_one_in_five_minutes(pattern):
    asked_at = ask(pattern * (1500 // len(pattern)))
    assert len(asked_at) <= 10
    assert asked_at[-1] - asked_at[-2] == asked_at[-2] - asked_at[-3] == 300


def test_the_pauses_begin_again_after_ten_calm_minutes():
    asked_at = ask([DENIED] * 300 + [QUIET] * 610 + [DENIED] * 10)
    assert asked_at[-2:] == [910, 915]


def test_a_port_that_suddenly_serves_nobody_is_tested_at_once_each_time():
    before = [MIXED] * 250
    asked_at = ask(before + ([DENIED] * 20 + [MIXED] * 10) * 5)
    assert [at - len(before) for at in asked_at if at >= len(before)] == [1, 31, 61, 91, 121]
