"""Tests how the status of node a names its own faults.

The plan has one VIP, in the network `NETWORK`.  Node b is healthy.  `member` holds what gossip says about
node a: `unable` lists the networks in which its interfaces are down; `lacks_kube_proxy` may be brief, unless
`kube_proxy_failed`.  `interfaces` are those that the L2Advertisement names.
"""

import pytest

from crier.documents.speaker_documents import CannotServe
from speaker.controlplane.l2.own_faults import list_own_faults
from speaker.ipc.availability import Serving
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import (
    GroupedVip,
    GroupedVips,
    InterfaceSubnet,
    Members,
    MemberStatus,
    NodeAddresses,
    NodeGroup,
)
from tests.speaker.controlplane.dataplane_states import hello_of

VIP, SUBNET, NETWORK = "192.0.2.9", "192.0.2.0/24", 7


def list_faults(member, *, candidates="ab", interfaces=None):
    members = (
        MemberStatus("a", "192.0.2.1", 7946, "alive", reachable=True, **member),
        MemberStatus("b", "192.0.2.2", 7946, "alive", reachable=True),
    )
    state = DataPlaneState(hello_of("a"), Members(members, joined=True))
    subnets = ((SUBNET, "eth0"), (SUBNET, ""), ("198.51.100.0/24", "eth1"))  # "" flags that eth0 is down
    state.store_report(NodeAddresses((), tuple(InterfaceSubnet(*each) for each in subnets)))
    group = NodeGroup((frozenset(candidates),), interfaces, NETWORK, (SUBNET,))
    return list_own_faults(state, GroupedVips(frozenset("ab"), (group,), (GroupedVip(VIP, (), 0, VIP),)))


@pytest.mark.parametrize(("advertised", "named"), [(("bond0",), ("bond0",)), (None, ("eth0",))])
def test_a_fault_names_the_advertised_interfaces_or_else_those_in_the_subnet(advertised, named):
    assert list_faults({"unable": (NETWORK,)}, interfaces=advertised) == (
        CannotServe("interface_down", Serving.INTERFACE_DOWN.value, VIP, named),
    )


def test_a_fault_in_a_network_without_vips_for_this_node_is_not_named():
    assert list_faults({}) == ()
    assert list_faults({"unable": (NETWORK + 1,)}) == ()
    assert list_faults({"unable": (NETWORK,)}, candidates="b") == ()


def test_a_failed_kube_proxy_is_one_fault_of_the_whole_node():
    faults = list_faults({"lacks_kube_proxy": True, "kube_proxy_failed": True})
    assert faults == (CannotServe("no_kube_proxy", Serving.NO_KUBE_PROXY.value),)
