"""`crier why` agrees with what clients and pods get.

`search.examine` wires a cluster as the `Topology` says, makes real connections, and compares them with `crier
why`.  `false_verdicts` lists the disagreements.  `conclusions[0]` is what `why` says about a Service for
clients, and `conclusions[1]` about one whose pods send from its address (egress).  `workload` concerns only
the latter's pods, which call a server on each LAN; *dead ends* are a server that is down, and one-way UDP.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from lab.faults.search import open_search
from lab.nemesis.topology import Platform, Topology

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]


def test_a_plugin_that_drops_the_replies_is_named():
    """Like Cilium, it drops packets for a VIP's other ports.  The remedy is a setting of Cilium."""
    topology = Topology(platform=Platform(plugin="ebpf-dropping"))
    with open_search(topology.platform) as search:
        result = search.examine(topology)
    assert result.false_verdicts == []
    assert "defaultLBServiceIPAM=none" in result.conclusions[1]


class TestTheDefaultPlatform:
    @pytest.fixture(scope="class")
    @classmethod
    def search(cls):
        with open_search(Platform()) as opened:
            yield opened

    def test_a_storage_lan_is_named_and_its_exemption_ends_the_fault(self, search):
        """LAN 2 (10.52.0.0/24) has no router.  To an exempt LAN, pods do not send from the VIP on LAN 1."""
        broken = Topology(platform=Platform(), lans=2, pod_lan=2, workload="calls-and-dead-ends")
        before, after = search.examine(broken), search.examine(replace(broken, exempt_lans=(2,)))
        assert before.false_verdicts == after.false_verdicts == []
        assert "to 10.52.0.0/24 get no reply" in before.conclusions[1]
        assert "egress" not in after.conclusions[1]

    def test_replies_to_clients_prove_that_udp_works_and_a_pool_in_no_subnet_is_named(self, search):
        idle = Topology(platform=Platform(), workload="no-pods")
        proven = search.examine(replace(idle, protocols=("UDP",), families=("IPv4", "IPv6")))
        broken = search.examine(replace(idle, pool="off-subnet"))  # in 10.99.0.0/24
        assert proven.false_verdicts == broken.false_verdicts == []
        assert proven.conclusions[0] == (
            "It works: clients got replies in the last minute. "
            "Not tested without --reach-application: whether its UDP ports are open now."
        )
        assert broken.conclusions[0].startswith("It does not work: 10.99.0.")


def test_one_port_of_many_is_named_if_it_is_dead_or_filtered():
    many = Topology(
        platform=Platform(single_node=True), workload="no-pods", protocols=("TCP", "UDP"), extra_ports=50
    )
    # The 31st port has no listener, names no port of the pod, or is filtered for one client.
    faults = {"closed": "UDP", "unnamed": "TCP", "router-filter": "TCP", "client-filter": "TCP"}
    with open_search(many.platform) as search:
        healthy = search.examine(many)
        assert (healthy.false_verdicts, healthy.conclusions[0][:13]) == ([], "It works from")  # this machine
        for fault, protocol in faults.items():
            assert not search.examine(
                replace(many, port_fault=fault, faulty_port=(protocol, 30))
            ).false_verdicts
