"""Tests that a member whose UDP port is blocked stays reachable, as long as it answers over TCP.

`Simulation` runs the members n0, n1, ... in virtual time, with the fast failure detector (`watch`).  Its
`log` has the time, the reporting member and the event.  With `ping_hosts`, members also send ICMP pings.  A
member that does not reply over UDP is pinged over TCP before it is suspected, and then about once a second.
"""

import pytest

from memberlist.events import Died, Suspected, Unreachable
from memberlist.testing import Simulation


def block_udp(cluster: Simulation, *names: str) -> None:
    """Lose all datagrams from and to these members.  TCP still works."""
    for name in names:
        for other in cluster.hosts:
            cluster.network.udp_blocked |= {(name, other), (other, name)}


@pytest.mark.parametrize("size", [2, 3, 10])
@pytest.mark.parametrize("everywhere", [False, True], ids=["one member", "all members"])
@pytest.mark.parametrize("ping_hosts", [False, True])
@pytest.mark.variants
def test_a_member_that_answers_only_over_tcp_stays_reachable(
    size: int, everywhere: bool, ping_hosts: bool
) -> None:
    cluster = Simulation(seed=5, size=size, watch=True, ping_hosts=ping_hosts)
    cluster.run(2.0)
    cluster.log.clear()
    block_udp(cluster, *(cluster.running if everywhere else ("n1",)))
    cluster.run(60.0)
    mistakes = [entry for entry in cluster.log if isinstance(entry[2], Unreachable | Suspected | Died)]
    assert mistakes == []


def test_a_crash_is_detected_although_udp_is_blocked() -> None:
    cluster = Simulation(seed=5, size=3, watch=True)
    cluster.run(2.0)
    block_udp(cluster, "n1")
    cluster.run(10.0)
    cluster.log.clear()
    cluster.crash("n1")
    cluster.run(1.5)
    reports = {(name, event.node.name) for _, name, event in cluster.log if isinstance(event, Unreachable)}
    assert reports == {("n0", "n1"), ("n2", "n1")}
