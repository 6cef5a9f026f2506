"""Tests the worker that finds the gateways of pools and writes their routes, with a real kernel.

The node has VIPs on lan2 (10.70.2.0/24), behind a stateful router.  `check` asserts that the client `far`,
beyond that router, reaches them.  The gateways of each IP version are numbered from 1 on.  The number is part
of the fwmark of their flows: with the mask 0x7C, 1 is 0x10 and 2 is 0x20.
"""

from types import SimpleNamespace

import pytest
import trio

from lab.host import netns
from speaker.features.symmetric_routing.worker import Worker
from speaker.ipc.messages import InterfaceSubnet, LanLink, NodeAddresses
from tests.speaker.controlplane.builders import ad_object, configuration, pool_object
from tests.speaker.features.symmetric_routing.network import open_network
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.netns


def test_the_worker_uses_a_named_veth_without_an_address_and_avoids_the_marks_of_a_vpn(tmp_path):
    config = configuration(
        ad_object(interfaces=["lan2", "absent"]), pools=[pool_object("p", "10.70.2.0/24", "fd00:72::/64")]
    )
    view = SimpleNamespace(configuration=config, nodes={}, subnets={})
    # The data plane does not report lan2, which looks like the link to a pod.
    own = NodeAddresses((), (InterfaceSubnet("10.70.0.0/24", "lan0"),), (LanLink(2, "lan0", b""),))
    worker = Worker(
        SimpleNamespace(
            node_name="a", return_path_mask=0x7C, return_path_table=7946, return_path_priority=200
        ),
        SimpleNamespace(return_path_table="crier", return_path_file=tmp_path / "state"),
    )
    with open_network() as network:
        netns.ip(network.node, "addr flush dev lan2 scope global", "rule add not fwmark 0x1bd00 lookup 7120")

        def is_active():
            gateways = {"p": "10.70.2.1/24 fd00:72::1/64"}
            statuses = netns.inside(network.node, lambda: trio.run(worker.update, gateways, view, own))
            return [(each.interface, each.state) for each in statuses] == [("lan2", "active")] * 2

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trio.to_thread, "run_sync", run_in_this_thread)
            try:
                wait_until(is_active)
            finally:
                worker.close()
        # The rule for 0x1bd00 reveals the VPN NetBird, which also sets 0x1bd10 and 0x1bd20: numbers 1 and 2.
        assert [path.number for path in worker.paths] == [3, 3]
        network.check("far", lans=(2,))


async def run_in_this_thread(function, *arguments):
    """Trio reuses its threads, which may be outside the node's namespace."""
    return function(*arguments)
