"""Shows that nodes get source ports of their own, however late their watches are.

A claim has bitmasks of the `held` and the `requested` blocks, and a serial: the newer one wins a block.
`flows` are a node's ports in use.  New flows get `assignable` ports; only on a node that is alone do they
keep the pod's port, if that is in the `preserved` ranges.

With several nodes, half of the 252 blocks from port 1024 on are split evenly, and the rest goes to busy
nodes.  An idle node's share beyond 8 blocks is its *reserve*: assignable, but only bursts reach it.  A node
uses its first blocks at once, but further ones only after `PROPAGATION_TIME`, and after all `restarting`
speakers have read the claim.
"""

from __future__ import annotations

import random
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.egress_ports import CATCH_ALL, Claim, format_claims, list_blocks, parse_claims
from speaker.features.egress.planner import EgressPlanner
from speaker.features.egress.ports import CATCH_ALL_RELEASE_TIMEOUT, block_mask
from speaker.features.egress.propagation import PROPAGATION_TIME, STARTUP_TIMEOUT, RestartingSpeakers
from speaker.features.persistence.kernel.keys import address_key
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id
from speaker.ipc.messages import MemberStatus
from tests.speaker.features.egress.builders import VIP, leases, pod, service, sources_of

SOURCES = sources_of(service(addresses=[str(VIP)]))


class Node:
    """A speaker and its kernel.  Its watch has shown it the first `seen` versions of the Leases."""

    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.has_pod, self.flows, self.dead = False, set(), set()  # `dead`: nodes whose claims it ignores
        self.restart()

    def restart(self):
        self.planner = EgressPlanner(self.name, self.cluster.rng)
        self.planner.sources = SOURCES
        self.seen = len(self.cluster.history)
        self.decide()

    def decide(self):
        self.planner.claims.update(leases(**self.cluster.history[self.seen - 1]))
        self.planner.set_pods([pod("mail", "10.244.0.2")] if self.has_pod else [])
        self.planner.update_ports(self.dead, self.cluster.now, self.cluster.restarting)

    def watch(self, count=1 << 30):
        """Let the watch deliver so many further versions of the Leases."""
        self.seen = min(self.seen + count, len(self.cluster.history))
        self.decide()

    def write(self):
        leases = self.cluster.history[-1] | {self.name: self.planner.describe_claims()}  # its own Lease
        if leases != self.cluster.history[-1]:
            self.cluster.history.append(leases)

    def scan_conntrack(self):
        if own := self.planner.claimers.get(VIP):
            own.begin_scan()
            own.end_scan(self.flows, len(self.flows))  # all flows go to one destination
            self.decide()

    def set_pod(self, has_pod):
        self.has_pod = has_pod
        self.flows = self.flows if has_pod else set()
        self.decide()

    def open_flow(self):
        if ports := self.planner.ports.get(VIP):
            self.flows.add(
                self.cluster.rng.choice(self.cluster.rng.choice(ports.assignable + ports.preserved))
            )

    @property
    def ports(self):
        found = self.planner.ports.get(VIP)
        return {port for each in found.assignable for port in each} if found else set()

    @property
    def keeps_source_ports(self):
        return VIP in self.planner.ports and bool(self.planner.ports[VIP].preserved)


class Cluster:
    def __init__(self, count, seed=0):
        self.rng, self.history, self.now = random.Random(seed), [{}], 0.0
        self.restarting = set()
        self.nodes = [Node(self, f"node-{number}") for number in range(count)]

    def rest(self, nodes=None):
        """Let the nodes watch, scan and write until no Lease changes any more."""
        for _ in range(30):
            before = len(self.history)
            for node in nodes or self.nodes:
                node.watch()
                node.scan_conntrack()
                node.write()
            if len(self.history) == before:
                return
        pytest.fail("the speakers do not stop writing")

    def settle(self, nodes=None):
        """Rest, and let the time pass in which the other nodes learn of new blocks."""
        self.rest(nodes)
        self.now += PROPAGATION_TIME
        self.rest(nodes)

    def steering(self):
        """Return a function that says to which node an owner passes the replies for a port."""
        owner = EgressPlanner("owner", self.rng)
        owner.claims.update(leases(**self.history[-1]))
        table = owner.plan_steering(SOURCES, set()).senders.get(address_key(str(VIP)), bytes(2048))
        return lambda port: table[port // 256 * 8 :][:8]  # an ID of 8 bytes for each block

    def check_flows(self, nodes=None):
        """Assert that the replies for each flow would reach its node."""
        find_node = self.steering()
        for node in nodes or self.nodes:
            assert {find_node(port) for port in node.flows} <= {node_id(node.name)}


def with_pods(count, seed=0):
    cluster = Cluster(count, seed)
    for node in cluster.nodes:
        node.set_pod(True)
        node.write()
    cluster.settle()
    return cluster


@pytest.mark.parametrize("seed", range(60))
def test_no_flow_loses_its_port_in_any_order_of_events(seed):
    cluster = Cluster(4, seed)
    rng = cluster.rng
    for _ in range(400):
        node, chance = rng.choice(cluster.nodes), rng.random()
        cluster.now += 0.005
        if chance < 0.3:
            node.watch(rng.choice((1, 1, 3)))
        elif chance < 0.55:
            node.write()
        elif chance < 0.65:
            node.scan_conntrack()
        elif chance < 0.87:
            node.open_flow()
        elif chance < 0.92:
            node.flows = set(sorted(node.flows)[::2])
        elif chance < 0.98:
            node.set_pod(rng.random() < 0.6)
        else:
            node.restart()
        for one, other in combinations(cluster.nodes, 2):
            assert one.flows.isdisjoint(other.flows)
    cluster.rest()
    cluster.check_flows()
    assert all(bool(node.ports) == node.has_pod for node in cluster.nodes)


@pytest.mark.parametrize("count", [2, 3, 20, 60])
@pytest.mark.variants
def test_nodes_that_start_together_get_different_ports(count):
    cluster = with_pods(count)
    find_node = cluster.steering()
    for node in cluster.nodes:
        assert len(node.ports) >= (2047 if count <= 15 else 255)  # about 8 blocks, or 1
        assert {find_node(port) for port in node.ports} == {node_id(node.name)}


def test_the_flows_of_a_node_that_was_alone_keep_their_ports():
    cluster = Cluster(3)
    first, *others = cluster.nodes
    first.set_pod(True)
    cluster.rest()
    assert first.keeps_source_ports
    first.flows = {123, 5060, 20000, 40000, 51820}
    for node in others:
        node.set_pod(True)
    for _ in range(6):
        for node in cluster.nodes:
            node.write()
            node.watch()
            node.scan_conntrack()
            assert first.ports
            cluster.check_flows()
    assert all(node.ports and not node.keeps_source_ports for node in cluster.nodes)

    for node in others:
        node.set_pod(False)
    cluster.settle()
    assert first.keeps_source_ports
    cluster.check_flows()


def test_others_get_ports_while_the_speaker_of_the_first_node_is_away():
    cluster = Cluster(3)
    first, second, third = cluster.nodes
    first.set_pod(True)
    cluster.rest()
    first.flows = set(range(32768, 61000, 100))
    for node in (second, third):
        node.set_pod(True)
        cluster.rest([second, third])
    assert second.ports  # the holder of `CATCH_ALL` leaves 8 blocks unused, which suffice for one node
    assert not third.ports
    assert third.planner.next_deadline(cluster.now) == CATCH_ALL_RELEASE_TIMEOUT

    cluster.now = CATCH_ALL_RELEASE_TIMEOUT  # `third` stops waiting for `first` to release `CATCH_ALL`
    cluster.rest([second, third])
    assert third.ports
    cluster.check_flows()


def test_a_restart_changes_no_port_and_writes_nothing():
    cluster = with_pods(3)
    before, writes = [node.ports for node in cluster.nodes], len(cluster.history)
    for node in cluster.nodes:
        node.restart()
    assert [node.ports for node in cluster.nodes] == before
    cluster.rest()
    assert len(cluster.history) == writes


def keep_busy(cluster, node, count):
    """Give a node so many flows to one destination, as far as it gets ports for them."""
    for _ in range(8):
        node.flows = set(sorted(node.ports)[:count])
        cluster.now += PROPAGATION_TIME
        cluster.rest()


@pytest.mark.parametrize(("count", "ports"), [(2, 16128), (3, 10752), (10, 3072)])  # 126 // count blocks
def test_an_idle_node_has_ports_for_a_burst(count, ports):
    assert {len(node.ports) for node in with_pods(count).nodes} == {ports}


@pytest.mark.parametrize("count", [2, 3, 10])
def test_a_busy_node_gets_the_free_ports_and_returns_them(count):
    cluster = with_pods(count)
    busy, *others = cluster.nodes
    share = len(busy.ports)
    keep_busy(cluster, busy, 20000)
    assert len(busy.ports) >= share + 28000  # the other half, less 16 blocks for future nodes
    assert all(len(node.ports) == share and busy.ports.isdisjoint(node.ports) for node in others)
    keep_busy(cluster, busy, 10)
    assert busy.planner.claimers[VIP].claim.held.bit_count() * 256 == share


def test_a_busy_node_uses_new_ports_only_when_the_others_know_them():
    cluster = with_pods(10)
    busy = cluster.nodes[0]
    busy.flows = busy.ports  # all ports are in use, so it claims more
    cluster.rest()
    assert busy.ports == busy.flows
    cluster.now = busy.planner.next_deadline(cluster.now)  # `PROPAGATION_TIME` later
    busy.decide()
    assert busy.ports > busy.flows


def with_small_claims():
    """Return three nodes whose earlier speakers have claimed eight blocks each, and no reserve."""
    cluster = Cluster(3)
    blocks = [block_mask(first, first + 2048) for first in (63488, 51200, 24576)]
    claims = [format_claims({VIP: Claim(serial, held)}) for serial, held in enumerate(blocks, 1)]
    cluster.history.append({node.name: claim for node, claim in zip(cluster.nodes, claims, strict=True)})
    for node in cluster.nodes:
        node.has_pod = True
    return cluster


@pytest.mark.parametrize("owner_stops", ["before", "meanwhile"])
@pytest.mark.parametrize("change", ["upgrade", "second restart", "many flows", "other pods leave"])
def test_new_flows_stay_in_the_ports_that_a_restarting_owner_knows(change, owner_stops):
    cluster = with_small_claims()
    node, *others = cluster.nodes
    find_node_at_owner = cluster.steering()  # the claims that the owner knows before its restart
    if change == "other pods leave":
        cluster.history.append(cluster.history[-1] | {each.name: "" for each in others})
    node.flows = set(range(63488, 65000)) if change == "many flows" else set()
    cluster.restarting = {"owner"} if owner_stops == "before" or change == "second restart" else set()
    node.restart()  # for "upgrade", this is all: the new speaker wants a reserve
    cluster.rest([node])
    cluster.restarting = {"owner"}
    node.decide()
    cluster.now += 60
    if change == "second restart":
        node.restart()
    cluster.rest([node])
    assert len(node.ports) == 2048  # still the eight blocks
    assert {find_node_at_owner(port) for port in node.ports} == {node_id(node.name)}

    cluster.restarting = set()
    cluster.settle([node])
    assert len(node.ports) > 2048


def test_a_speaker_that_stops_after_it_has_read_the_claim_delays_nothing():
    cluster = with_pods(10)
    busy = cluster.nodes[0]
    busy.flows = busy.ports
    cluster.restarting = {"first"}  # this speaker misses the claim
    cluster.settle()
    assert busy.ports == busy.flows
    cluster.restarting = {"second"}  # the first is back, and this one has read the claim
    busy.decide()
    assert busy.ports > busy.flows


@pytest.mark.parametrize(
    ("afterwards", "delay"),
    [
        ({"reachable": True, "keeps": True}, PROPAGATION_TIME),  # `keeps`: its BPF program works
        ({"reachable": True, "keeps": False}, STARTUP_TIMEOUT),  # it gets 180 s to load the program
        ({"reachable": False}, 0),
    ],
    ids=["it has loaded the BPF program", "it cannot", "its node fails"],
)
def test_a_speaker_counts_as_restarting_until_its_maps_follow_the_leases(afterwards, delay):
    def update(now, **state):
        return set(speakers.update([MemberStatus("a", "", 0, "alive", **state)], now))

    speakers = RestartingSpeakers()
    assert not update(0, reachable=True, keeps=False), "it has never been away"
    # `away`: the node works, but its speaker is down.
    assert update(1, reachable=False, away=True) == update(900, reachable=False, away=True) == {"a"}
    assert bool(update(1000, **afterwards)) == bool(update(1000 + delay * 0.9, **afterwards)) == bool(delay)
    assert not update(1000 + delay, **afterwards)


def test_a_node_asks_ahead_while_its_flows_grow():
    busy = with_pods(3).nodes[0]
    busy.flows = set(sorted(busy.ports)[:2000])  # it needs 8000 of its 10752 ports, but expects more flows
    busy.scan_conntrack()
    assert busy.planner.claimers[VIP].claim.requested


def test_late_nodes_get_ports_although_bursts_have_left_flows_in_all_reserves():
    cluster = Cluster(22)
    for number, node in enumerate(cluster.nodes):
        node.set_pod(True)
        cluster.rest(cluster.nodes[: number + 1])
        assert node.ports
        for each in cluster.nodes[: number + 1] if number else ():
            each.flows |= {port for port in each.ports if port % 256 == 0}  # one flow in each block
    cluster.check_flows()


def test_the_last_pod_leaves_no_claim():
    cluster = with_pods(2)
    for node in cluster.nodes:
        node.set_pod(False)
    cluster.rest()
    assert set(cluster.history[-1].values()) == {""}
    assert cluster.steering()(40000) == NO_NODE


def test_a_dead_node_loses_its_ports_and_gets_others_when_it_returns():
    cluster = with_pods(2)
    dead, living = cluster.nodes
    old_port = min(dead.ports)
    living.dead = {dead.name}
    cluster.settle([living])
    assert living.keeps_source_ports  # it is alone now
    living.flows = {old_port}
    cluster.check_flows()

    living.dead = set()
    cluster.rest()
    assert dead.ports
    assert old_port not in dead.ports
    cluster.check_flows()


def test_a_claim_is_written_as_vip_serial_held_and_requested_blocks():
    text = f"10.20.30.5=7/1{'0' * 64}/f0"  # `CATCH_ALL` is bit 256
    assert parse_claims(text) == {VIP: Claim(7, CATCH_ALL, 0xF0)}
    assert format_claims(parse_claims(text)) == text
    assert list(list_blocks(CATCH_ALL | 0xF0)) == [4, 5, 6, 7]


@given(
    st.text()
    | st.from_regex(r"(10\.0\.0\.\d{1,3}=\d{1,17}/[0-9a-f]{1,67}/[0-9a-f]{1,67},?){1,3}", fullmatch=True)
)
def test_any_annotation_gives_claims_within_the_bounds(text):
    assert all(max(each.held, each.requested) < 2 * CATCH_ALL for each in parse_claims(text).values())
