"""Tests the *trial* of a new address: until it is announced, it is *untried*, and a conflict replaces it.

`simulate(pools, *services)` gives the allocator a simulated API server; `settle` allocates, and `reconcile`
only plans the writes.  `lb(family, *status, ip=, share=)` is the Service `s`, with loadBalancerIP and sharing
key; `prefer` makes it PreferDualStack.  `suspect` says that a host has replied to an ARP probe (`taken`), or
that addresses lie in a podCIDR (`pods`, a small risk).  `schedule_ends` takes the seconds that a trial lasts.
"""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from allocator.addresses.trials import MAX_RETRIES, Trials
from crier.kube.model.annotations import UNTRIED_ANNOTATION
from crier.kube.model.taken_addresses import Taken
from crier.policy.node_addresses import NodeAddress
from crier.policy.node_entries import NodeEntry
from tests.allocator.service_cases import lb, prefer
from tests.allocator.simulated_cluster import key, pool, service, simulate

S, FIRST, SECOND, SIX = key("s"), "192.0.2.1", "192.0.2.2", "2001:db8::1"
LAN = pool("lan", f"{FIRST}/32", f"{SECOND}/32", f"{SIX}/128")
SHARER = replace(lb("v4", FIRST, share="k"), name="sharer", ports=())


def suspect(cluster, taken=(), pods=()):
    replies = {ip_address(each): Taken("02:00:00:00:00:09", cluster.now) for each in taken}
    cluster.allocator.set_suspect_addresses({ip_network(each): "node-1" for each in pods}, {}, replies)
    return cluster


UNTRIED = {  # the successive versions of a Service, and its untried addresses at the end
    "a chosen address": ([lb()], (FIRST,)),
    "a requested address": ([lb(ip=FIRST)], ()),
    "requested later": ([lb(), lb("v4", FIRST, ip=FIRST)], ()),
    "an invalid request may mean it": ([lb(), lb("v4", FIRST, ip="typo")], ()),
    "the second family": ([prefer(lb("dual", FIRST))], (SIX,)),
    "another client has cleared the status": ([lb("v4", FIRST), lb()], ()),
    "begun before a restart": ([replace(lb("v4", FIRST), annotations={UNTRIED_ANNOTATION: FIRST})], (FIRST,)),
}


@pytest.mark.parametrize(("versions", "untried"), UNTRIED.values(), ids=UNTRIED)
def test_only_addresses_that_the_controller_has_just_chosen_are_untried(versions, untried):
    cluster = simulate([LAN], versions[0])
    for version in versions[1:]:
        cluster.settle().put(version)
    cluster.reconcile()
    assert (cluster.untried("s"), S in cluster.allocator.trials.services) == (untried, bool(untried))


WARNINGS = {  # what is known about the only address, the Services, and whether `s` is warned
    "no risk": ({}, [lb()], False),
    "a small risk": ({"pods": [FIRST]}, [lb()], True),
    "a small risk that a sharer has already": ({"pods": [FIRST]}, [lb(share="k"), SHARER], False),
    # `SIX` does not fit an IPv4 Service, so its address is chosen again.
    "a small risk that it has already": ({"pods": [FIRST]}, [lb("v4", FIRST, SIX)], False),
    "a host has replied": ({"taken": [FIRST]}, [lb(share="k"), SHARER], True),
}


@pytest.mark.parametrize(("facts", "services", "is_warned"), WARNINGS.values(), ids=WARNINGS)
def test_a_service_is_warned_of_a_new_risk(facts, services, is_warned):
    cluster = suspect(simulate([pool("lan", f"{FIRST}/32", f"{SIX}/128")], *services), **facts).settle()
    assert cluster.ips("s") == (FIRST,)
    assert any("no other address is free" in each.message for each in cluster.events) == is_warned


def test_a_safer_address_is_worth_the_loss_of_sharing_but_not_of_a_family():
    assert suspect(simulate([LAN], lb(share="k"), SHARER), taken=[FIRST]).settle().ips("s") == (SECOND,)
    cluster = suspect(simulate([LAN], prefer(lb("dual"))), pods=[SIX])
    assert [write.addresses for write in cluster.reconcile().writes] == [(FIRST, SIX)]


def test_a_replaced_address_is_reported_and_blocked_until_it_has_left_the_status():
    cluster = simulate([LAN], lb()).settle()
    cluster.allocator.set_suspect_addresses({}, {ip_address(FIRST): "a broadcast address"}, {})
    assert [event.reason for event in cluster.reconcile().events] == ["SuspectAddressReplaced"]
    assert cluster.allocator.table.pending_release(S) == {ip_address(FIRST)}


def test_the_replacement_is_not_taken_from_the_status_of_another_service():
    cluster = simulate([LAN], lb(), service("old", "v4", SECOND)).settle()
    cluster.change("old", type="ClusterIP").reconcile()  # `SECOND` is free, but still in the status
    assert suspect(cluster, taken=[FIRST]).settle().ips("s") == (FIRST,)


def test_an_untried_address_stays_if_a_pool_offers_it_as_that_of_a_node():
    cluster = simulate([LAN], lb()).settle()
    cluster.allocator.set_node_entries({ip_address(FIRST): NodeEntry(ip_address(FIRST), "node-1")})
    assert cluster.settle().ips("s") == (FIRST,)


def test_a_trial_goes_on_while_its_pool_is_deleted_and_created_again():
    cluster = simulate([LAN], lb()).settle()
    table, trials = cluster.allocator.table, cluster.allocator.trials
    trials.schedule_ends([S], lambda _: 1.0, now=0.0)
    assert (cluster.set_pools().settle().untried("s"), table.pending_release(S)) == ((FIRST,), set())
    assert cluster.set_pools(LAN).settle().allocator.table.assignment_of(S)
    assert [list(trials.take_ended(limit=1, now=1.0)) for _ in range(2)] == [[S], []]


def test_a_suspended_trial_does_not_end_and_a_new_one_has_all_retries():
    """A trial is suspended while a DHCP server is asked for another address."""
    trials, addresses = Trials(), (ip_address(FIRST),)
    for _ in range(MAX_RETRIES + 1):
        trials.begin(S, addresses, is_retry=True)
    assert trials.explain_futile_retry(S)  # why it gets no further address; "" if it may get one
    trials.begin(S, addresses)
    assert not trials.explain_futile_retry(S)
    trials.schedule_ends([S], lambda _: 1.0, now=0.0)
    trials.set_suspended(S, is_suspended=True)
    trials.schedule_ends([S], lambda _: 1.0, now=0.0)
    assert list(trials.take_ended(limit=1, now=1.0)) == []
    trials.note_announced(S, addresses)
    assert trials.last_announced_addresses(S) == (), "the report may be about earlier addresses"


def test_services_stop_fleeing_from_a_program_that_copies_their_addresses():
    """Like kube-vip with `svc_enable`.  A speaker reports an address that has left its node as former."""
    cluster, copied = simulate([pool("lan", "192.0.2.1-192.0.2.3")]), set()
    for name in "abc":
        cluster.put(service(name)).settle()
        for _ in range(4):
            present = {ip for ips in cluster.statuses().values() for ip in ips}
            copied |= present
            cluster.allocator.set_node_addresses(
                {ip: NodeAddress("node-1", "eth0", is_former=ip not in present) for ip in copied}
            )
            cluster.settle()
    assert [cluster.ips(name) for name in "abc"] == [(SECOND,), (FIRST,), ("192.0.2.3",)]
    assert all("svc_enable" in each for each in cluster.event_messages("SuspectAddressAssigned"))
    assert len(cluster.event_messages("SuspectAddressReplaced")) == 1


@pytest.mark.parametrize(
    ("hosts", "are_nodes", "count"),
    [(1, False, 3), (2, False, 5), (9, True, 2), (99, False, MAX_RETRIES + 1)],
)
def test_a_service_skips_few_addresses_for_one_host_and_many_for_different_ones(hosts, are_nodes, count):
    """The hosts take turns in replying."""
    cluster, replies = simulate([pool("lan", "192.0.2.1-192.0.2.200")], lb()).settle(), {}
    while cluster.untried("s"):
        number = len(replies) % hosts
        reply = Taken(f"02:00:00:00:00:{number:02x}", cluster.now, f"node-{number}" if are_nodes else "")
        replies = replies | {ip_address(cluster.ips("s")[0]): reply}
        cluster.allocator.set_suspect_addresses({}, {}, replies)
        cluster.settle()
    assert len(replies) == count
