"""Tests when a node that replies to the ARP probes for new addresses is taken to reply for any address.

`taken` maps each probed address to the host that has replied.
"""

from ipaddress import ip_address

from allocator.addresses.avoided import AvoidedAddresses
from crier.kube.model.taken_addresses import Taken


def test_a_node_counts_as_replying_for_all_addresses_only_if_it_has_replied_for_two_of_one_family():
    first, second, ipv6 = map(ip_address, ("192.0.2.1", "192.0.2.2", "2001:db8::1"))
    avoided, reply = AvoidedAddresses(), Taken("02:00:00:00:00:01", 0.0, "a")
    avoided.taken = dict.fromkeys((first, ipv6), reply)
    assert not avoided.is_host_replying_for_all(first, ()), "these may be the node's own two addresses"
    avoided.taken[second] = reply
    assert [avoided.is_host_replying_for_all(each, ()) for each in (first, ipv6)] == [True, False]
