"""Pods send from the VIPs of their Service behind a BGP router, which spreads the replies over all nodes.

`settle` waits until the three nodes can pass packets to each other.  `start_pods` turns egress on for the
dual-stack Service `mail`, and starts its pods.  `open_calls` opens so many TCP and UDP flows from each to a
server outside.  `check` asserts that the server replies and sees the VIP, and returns each flow's source.
"""

from __future__ import annotations

import pytest

from tests.e2e.senders import MAIL, NODES, open_senders
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.long


def test_flows_have_the_address_and_survive_when_a_node_withdraws_and_joins():
    with open_senders(MAIL, router="bird") as lab:

        def wait_for_next_hops(count):
            wait_until(
                lab.cluster.router.fib, lambda fib: [len(hops) for hops in fib.values()] == [count] * 2
            )

        wait_for_next_hops(3)
        lab.settle()
        pods = lab.start_pods()
        calls = lab.open_calls(pods, 9)
        first = lab.check(calls)
        lab.stop_speaker(NODES[0])
        wait_for_next_hops(2)
        assert lab.check(calls) == first
        lab.cluster.start_speaker(NODES[0])
        wait_for_next_hops(3)
        assert lab.check(calls) == first
        lab.check(lab.open_calls(pods, 3))
