"""Tests which ports of which nodes get SYNs for `crier why`.  `planned(*ports)` has two VIPs."""

from __future__ import annotations

from crier.documents.lan_document import MAX_PORTS, MAX_TARGETS
from crier.election.reasons import NotAnnounceable
from speaker.controlplane.pages.lan_check import find_targets
from tests.speaker.controlplane.pages.builders import planned


def test_only_some_tcp_ports_of_addresses_in_a_pool_are_tested() -> None:
    many = planned(("UDP", 53), *(("TCP", port) for port in range(80, 999)))  # `MAX_PORTS` is 128
    nodes = [f"n{number}" for number in range(10)]
    targets = find_targets(many, nodes * 2)
    assert len(set(targets)) == len(targets) == MAX_TARGETS
    assert {each.node for each in targets} == set(nodes)
    assert {each.port for each in find_targets(many, nodes[:1])} == set(range(80, 80 + MAX_PORTS))
    assert find_targets(planned(("TCP", 80), objection=NotAnnounceable.NOT_IN_POOL), nodes) == []
