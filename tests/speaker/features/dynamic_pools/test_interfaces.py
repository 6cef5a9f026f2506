"""Tests on which interface a node learns the addresses of a dynamic pool.

Such a pool gets its addresses from the LAN, for example by DHCP.  `named` has the `interfaces` of each
L2Advertisement.  `NodeAddresses` is (addresses, subnets, interfaces, default gateways).
"""

from __future__ import annotations

import pytest

from crier.kube.model.advertisement import L2Advertisement
from crier.kube.model.node import Node
from speaker.features.dynamic_pools.interfaces import find_lan_link
from speaker.ipc.messages import InterfaceSubnet, LanLink, NodeAddresses


@pytest.mark.parametrize(
    ("named", "gateways", "expected"),
    [
        ([()], ("192.0.2.1",), "eth1"),  # one L2Advertisement that names no interface
        ([()], (), "eth0"),  # that of the InternalIP
        ([("vlan*",)], ("192.0.2.1",), "vlan7"),
        ([("bond0",)], ("192.0.2.1",), None),  # the node has no bond0
        ([], ("192.0.2.1",), None),  # no L2Advertisement
    ],
)
def test_the_interface_is_the_named_one_or_that_of_the_default_gateway(named, gateways, expected):
    own = NodeAddresses(
        (),
        (InterfaceSubnet("10.0.0.0/24", "eth0"), InterfaceSubnet("192.0.2.0/24", "eth1")),
        tuple(LanLink(index, name, bytes(6)) for index, name in enumerate(("eth0", "eth1", "vlan7"))),
        gateways,
    )
    advertisements = [L2Advertisement(name="lan", interfaces=each) for each in named]
    link = find_lan_link(advertisements, Node(name="a", internal_ips=("10.0.0.5",)), own)
    assert (link and link.name) == expected
