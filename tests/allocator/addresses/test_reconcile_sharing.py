"""Tests Services that share an address: they need the same key, different ports and compatible policies.

`simulate(pools, *services)` gives the allocator a simulated API server.  `put`, `change`, `annotate`,
`delete` and `set_pools` edit its objects.  `settle` reconciles and writes until nothing changes, and `wait`
also lets seconds pass.  `reconcile` only plans the writes (`under_way`), and `finish_write` applies one.
`service(name, family, *ips)` is a LoadBalancer with these addresses in its status, which `cluster.ips(name)`
reads.  A Service gets the lowest address that is free or that it can share.  As in MetalLB, traffic policies
are compatible if the pod selectors are equal; with the policy Cluster, the selector counts as empty.
The Event ClearAssignment reports a lost address.  A `NodeAddress` is a node's own IP, which no new Service
gets, unless a pool lists it as a single address: that makes it a `NodeEntry`.
"""

from __future__ import annotations

import itertools
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from allocator.addresses.assignment import Assignment, SharingKey
from allocator.addresses.former import RESERVATION_DURATION
from allocator.addresses.table import AllocationTable
from crier.kube.model.other_hosts import OtherHost, Role
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import MAX_SHARED_PORTS, Service, ServicePort
from crier.policy.node_addresses import NodeAddress
from crier.policy.node_entries import NodeEntry
from tests.allocator.simulated_cluster import SimulatedCluster, pool, pools, service, simulate
from tests.tools.strict import ConfigError

TWO_ADDRESSES = pool("pair", "192.0.2.0/31")
ONE_ADDRESS = pool("only", "192.0.2.0/32")


def sharer(name: str, *ports: int, key: str = "k", **fields: Any) -> Service:
    """Return a Service with these TCP ports and this sharing key; "" for no key."""
    made = service(name, ports=tuple(ServicePort("TCP", port) for port in ports))
    return replace(made, annotations={"metallb.io/allow-shared-ip": key} if key else {}, **fields)


def local(name: str, *ports: int, selector: dict[str, str]) -> Service:
    return sharer(name, *ports, external_traffic_policy="Local", selector=selector)


def opted_in(service: Service) -> Service:
    """Add the annotation that lets a Service with the policy Local share although its pods differ."""
    return replace(service, annotations={**service.annotations, "crier.dev/share-local": "true"})


MAIL, DNS = local("a", 25, selector={"app": "mail"}), local("b", 53, selector={"app": "dns"})


def test_services_that_share_an_address_opt_in_one_by_one() -> None:
    imap = local("c", 143, selector={"app": "mail"})
    cluster = simulate([ONE_ADDRESS], opted_in(MAIL), imap).settle()
    cluster.put(opted_in(DNS)).settle()
    # DNS has other pods, so it can join only when all holders have opted in.
    assert [len(cluster.ips(each.key)) for each in (MAIL, imap, DNS)] == [1, 1, 0]
    cluster.put(opted_in(cluster.services[imap.key])).settle()
    assert [len(cluster.ips(each.key)) for each in (MAIL, imap, DNS)] == [1, 1, 1]
    cluster.put(replace(cluster.services[MAIL.key], annotations=MAIL.annotations)).settle()
    assert [len(cluster.ips(each.key)) for each in (MAIL, imap, DNS)] == [0, 1, 1]


@pytest.mark.parametrize(
    ("one", "other", "can_share"),
    [
        (opted_in(MAIL), opted_in(DNS), True),
        (opted_in(MAIL), DNS, False),
        (opted_in(MAIL), opted_in(sharer("b", 80)), True),
        (opted_in(MAIL), opted_in(sharer("b", 25)), False),
        (opted_in(MAIL), opted_in(sharer("b", 80, key="other")), False),
        (sharer("a", 80), sharer("b", 443), True),
        (sharer("a", 80), sharer("b", 80), False),
        (sharer("a", 80), sharer("b", 443, key="other"), False),
        (sharer("a", 80), sharer("b", 443, key=""), False),
        (sharer("a", 80, key=""), sharer("b", 443, key=""), False),
        (sharer("a", 80), replace(sharer("b", 80), ports=(ServicePort("UDP", 80),)), True),
        (sharer("a", 80), sharer("b", 443, namespace="elsewhere"), True),
        (local("a", 80, selector={"x": "1", "y": "2"}), local("b", 443, selector={"y": "2", "x": "1"}), True),
        (local("a", 80, selector={"x": "1"}), local("b", 443, selector={"x": "2"}), False),
        (sharer("a", 80), local("b", 443, selector={"x": "1"}), False),
        (local("a", 80, selector={}), local("b", 443, selector={}), True),
        # In the next three rows the pods differ, but the selectors count as equal.
        (sharer("a", 80), local("b", 443, selector={}), True),
        (local("a", 80, selector={"x": "1"}), local("other/b", 443, selector={"x": "1"}), True),
        (local("a", 80, selector={}), local("other/b", 443, selector={}), True),
        (sharer("a", 80, 81), sharer("b", 81, 82), False),
    ],
)
def test_two_services_share_an_address_only_if_they_are_compatible(
    one: Service, other: Service, can_share: bool
) -> None:
    for first, second in ((one, other), (other, one)):
        cluster = simulate([TWO_ADDRESSES], first).settle()
        cluster.put(second).settle()
        assert cluster.ips(first.key) == ("192.0.2.0",)
        assert cluster.ips(second.key) == (("192.0.2.0",) if can_share else ("192.0.2.1",))
        refused = simulate([ONE_ADDRESS], first).settle()
        refused.put(second).settle()
        assert refused.ips(second.key) == (("192.0.2.0",) if can_share else ())


def test_the_texts_of_refusals() -> None:
    cluster = simulate([ONE_ADDRESS], sharer("a", 80), sharer("b", 443)).settle()
    cluster.put(
        sharer("c", 443, load_balancer_ip="192.0.2.0"),
        sharer("d", 22, key="mine", load_balancer_ip="192.0.2.0"),
    ).settle()
    assert cluster.event_messages("AllocationFailed") == [
        'Failed to allocate IP for "default/c": port TCP/443 is already in use on "192.0.2.0" by default/b',
        (
            'Failed to allocate IP for "default/d": "192.0.2.0": can\'t change sharing key for "default/d", '
            "address also in use by default/a,default/b"
        ),
    ]


def test_equal_keys_are_not_enough_if_the_policies_differ() -> None:
    cluster = simulate([ONE_ADDRESS], sharer("a", 80)).settle()
    local = sharer("b", 443, external_traffic_policy="Local", selector={"app": "b"})
    cluster.put(local).settle()
    cluster.put(replace(local, load_balancer_ip="192.0.2.0")).settle()
    assert "Their keys are equal, but not their policies" in cluster.event_messages("AllocationFailed")[-1]


def test_a_lower_free_address_comes_before_sharing() -> None:
    cluster = simulate([TWO_ADDRESSES], sharer("a", 80, load_balancer_ip="192.0.2.1")).settle()
    cluster.put(sharer("b", 443)).settle()
    assert cluster.ips("b") == ("192.0.2.0",)


def test_a_dual_stack_service_skips_an_address_that_it_cannot_share() -> None:
    dual = pool("dual", "192.0.2.0/32", "2001:db8::/127")
    cluster = simulate([dual], sharer("six", 80, cluster_ips=("fd00::1",))).settle()
    both = sharer("both", 80, cluster_ips=("10.96.0.1", "fd00::1"))
    cluster.put(both).settle()
    assert cluster.ips("both") == ("192.0.2.0", "2001:db8::1")  # `six` uses port 80 of 2001:db8::


def test_the_only_holder_may_change_its_key_and_ports() -> None:
    cluster = simulate([ONE_ADDRESS], sharer("a", 80)).settle()
    cluster.change("a", annotations={"metallb.io/allow-shared-ip": "new"}, ports=(ServicePort("TCP", 81),))
    cluster.settle()
    assert cluster.ips("a") == ("192.0.2.0",)
    cluster.put(sharer("b", 80, key="new"), sharer("c", 81, key="new"), sharer("d", 82)).settle()
    assert (cluster.ips("b"), cluster.ips("c"), cluster.ips("d")) == (("192.0.2.0",), (), ())


def test_a_waiting_service_gets_the_address_after_the_key_changes() -> None:
    cluster = simulate([ONE_ADDRESS], sharer("a", 80, key="")).settle()
    cluster.put(sharer("b", 443)).settle()
    assert cluster.ips("b") == ()
    cluster.annotate("a", share="k").settle()  # sets the sharing key
    assert cluster.ips("b") == ("192.0.2.0",)


def test_a_free_port_lets_a_waiting_service_share() -> None:
    cluster = simulate([ONE_ADDRESS], sharer("a", 80, 81), sharer("b", 443)).settle()
    cluster.put(sharer("c", 81)).settle()
    assert cluster.ips("c") == ()
    cluster.change("a", ports=(ServicePort("TCP", 80),)).settle()
    assert cluster.ips("c") == ("192.0.2.0",)


def test_two_services_that_change_together_keep_sharing() -> None:
    cluster = simulate([ONE_ADDRESS], sharer("a", 80), sharer("b", 443)).settle()
    for name in ("a", "b"):
        cluster.annotate(name, share="new")
    cluster.settle()
    assert cluster.ips("a") == cluster.ips("b") == ("192.0.2.0",)
    assert cluster.event_messages("ClearAssignment") == []


def test_an_address_leaves_one_status_before_it_enters_another() -> None:
    """Two Services without a sharing key exchange their addresses."""
    cluster = simulate([TWO_ADDRESSES], service("default/a"), service("default/b")).settle()

    def watch(now: SimulatedCluster) -> None:
        held = [text for item in now.services.values() for text in item.ingress_ips]
        assert len(held) == len(set(held))

    cluster.change("a", load_balancer_ip="192.0.2.1")
    cluster.change("b", load_balancer_ip="192.0.2.0")
    for _ in range(10):
        cluster.reconcile()
        for name in list(cluster.under_way):
            cluster.finish_write(name)
            watch(cluster)
    assert (cluster.ips("a"), cluster.ips("b")) == (("192.0.2.1",), ("192.0.2.0",))


@pytest.mark.parametrize("changed", ["web/owner", "tenant/guest"])
@pytest.mark.parametrize(
    "change",
    [
        {"ports": (ServicePort("TCP", 80), ServicePort("TCP", 443))},
        {"annotations": {}},
        {"annotations": {"metallb.io/allow-shared-ip": "other"}},
        {"external_traffic_policy": "Local", "selector": {"x": "1"}},
    ],
)
def test_the_service_whose_change_ends_the_sharing_loses_the_address(
    changed: str, change: dict[str, Any]
) -> None:
    """It does not matter which Service is older, or got the address first."""
    for created in ("2020-01-01", "2030-01-01"):
        cluster = simulate([TWO_ADDRESSES], sharer("web/owner", 80, created="2025-01-01")).settle()
        cluster.put(sharer("tenant/guest", 443, created=created)).settle()
        assert cluster.ips("web/owner") == cluster.ips("tenant/guest") == ("192.0.2.0",)
        (other,) = cluster.services.keys() - {changed}
        cluster.change(other, labels={"a": "new label"})  # both are decided about at the same time
        cluster.change(changed, **change).settle()
        assert (cluster.ips(other), cluster.ips(changed)) == (("192.0.2.0",), ("192.0.2.1",))
        assert len(cluster.event_messages("ClearAssignment")) == 1


def test_metallbs_scenario_of_changes_to_two_sharers() -> None:
    """The same steps as in MetalLB's end-to-end test "should reconsider services when sharing the ip"."""
    cluster = simulate(
        [ONE_ADDRESS], sharer("a", 80, selector={"x": "1"}), sharer("b", 81, selector={"x": "1"})
    )

    def ips_after(name: str, **change: Any) -> tuple[bool, bool]:
        cluster.change(name, **change).settle()
        return bool(cluster.ips("a")), bool(cluster.ips("b"))

    assert ips_after("a") == (True, True)
    assert ips_after("b", external_traffic_policy="Local") == (True, False)
    assert ips_after("a", external_traffic_policy="Local") == (True, True)
    assert ips_after("a", selector={"x": "2"}) == (False, True)
    assert ips_after("b", selector={"x": "2"}) == (True, True)


def test_a_change_costs_the_address_also_while_a_sharers_write_is_under_way() -> None:
    cluster = simulate([TWO_ADDRESSES], sharer("web/owner", 80)).settle()
    cluster.put(sharer("tenant/guest", 443))
    cluster.reconcile()
    assert "tenant/guest" in cluster.under_way
    cluster.change("web/owner", ports=(ServicePort("TCP", 443),)).settle()
    assert (cluster.ips("web/owner"), cluster.ips("tenant/guest")) == (("192.0.2.1",), ("192.0.2.0",))


def test_a_newcomer_gets_no_address_from_a_holder() -> None:
    """It asks for the address while the holder changes its port to the same one, and it is older."""
    cluster = simulate([ONE_ADDRESS], sharer("web/owner", 80)).settle()
    cluster.put(sharer("tenant/guest", 443, created="2020-01-01", load_balancer_ip="192.0.2.0"))
    cluster.change("web/owner", ports=(ServicePort("TCP", 443),)).settle()
    assert (cluster.ips("web/owner"), cluster.ips("tenant/guest")) == (("192.0.2.0",), ())


def test_a_pool_can_forbid_sharing_across_namespaces() -> None:
    def pair(value: str) -> PoolObject:
        # The text of the pool's annotation; "" if it has none.
        return replace(TWO_ADDRESSES, annotations={"crier.dev/share-across-namespaces": value})

    cluster = simulate([pair("")], sharer("a/one", 80)).settle()
    cluster.put(sharer("a/two", 81), sharer("b/three", 82)).settle()
    assert {cluster.ips(name) for name in ("a/one", "a/two", "b/three")} == {("192.0.2.0",)}
    cluster.set_pools(pair("false")).settle()
    assert {cluster.ips(name) for name in ("a/one", "a/two")} == {("192.0.2.0",)}
    assert cluster.ips("b/three") == ("192.0.2.1",)
    cluster.put(sharer("b/four", 83, load_balancer_ip="192.0.2.0")).settle()
    assert cluster.ips("b/four") == ()
    assert (
        'pool pair does not share "192.0.2.0" with another namespace: a/one,a/two'
        in cluster.event_messages("AllocationFailed")[-1]
    )
    with pytest.raises(ConfigError, match=r"'no' must be \"true\" or \"false\""):
        cluster.set_pools(pair("no"))


def test_no_service_gets_an_address_of_a_node() -> None:
    cluster = simulate([pool("p", "192.0.2.0/30")], service("default/a"), sharer("default/b", 80)).settle()
    addresses = {
        ip_address("192.0.2.1"): NodeAddress("n1", "eth0"),
        ip_address("192.0.2.2"): NodeAddress("n2"),
    }
    # b has got .1.  Pretend that a node has announced it; until then, a conflict would replace the address.
    cluster.allocator.trials.end_all_except("default/b", ())
    cluster.allocator.set_node_addresses(addresses)
    cluster.put(
        service("default/new"),
        sharer("default/guest", 81),
        service("default/named", load_balancer_ip="192.0.2.2"),
    ).settle()
    assert cluster.ips("b") == ("192.0.2.1",), "a Service keeps what it has"
    assert {cluster.ips("new"), cluster.ips("guest")} == {("192.0.2.3",), ()}  # guest may not share .1
    assert cluster.ips("named") == ()
    assert any(
        '"192.0.2.2" is an address of node n2' in text for text in cluster.event_messages("AllocationFailed")
    )
    cluster.allocator.set_node_addresses({})
    cluster.settle()
    assert cluster.ips("named") == ("192.0.2.2",)


@pytest.mark.parametrize(
    ("later", "why"),
    [
        (NodeAddress("n2"), "is an address of node n2"),
        (NodeAddress("n1", is_former=True), "was an address of"),
    ],
)
def test_a_waiting_service_learns_that_its_address_has_left_the_node(later: NodeAddress, why: str) -> None:
    cluster = simulate([TWO_ADDRESSES])
    cluster.allocator.set_node_addresses({ip_address("192.0.2.1"): NodeAddress("n1")})
    cluster.put(service("default/web", load_balancer_ip="192.0.2.1")).settle()
    cluster.allocator.set_node_addresses({ip_address("192.0.2.1"): later})
    assert why in cluster.settle().event_messages("AllocationFailed")[-1]


def test_a_nodes_address_in_external_ips_is_no_request() -> None:
    """Any other address of the pool in spec.externalIPs would be a request for that address."""
    cluster = simulate([TWO_ADDRESSES], service("default/web"))
    cluster.allocator.set_node_addresses({ip_address("192.0.2.1"): NodeAddress("n1")})
    cluster.settle()
    cluster.change("web", external_ips=("192.0.2.1",)).settle()
    assert cluster.ips("web") == ("192.0.2.0",)


@pytest.mark.parametrize("can_share", [False, True], ids=["equal ports", "different ports"])
def test_many_ports_are_compared_quickly(can_share: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test counts hashes and comparisons.  Sorting would need eight for each port, and pairs hundreds."""
    table, key = AllocationTable(pools(pool("p", "192.0.2.0/24"))), SharingKey("k")
    services, size, operations = 20, 500, itertools.count()
    port_sets = [frozenset(ServicePort("TCP", n * size + i) for i in range(size)) for n in range(services)]

    def counted(method):
        def call(*ports):
            assert next(operations) < 3 * services * size, "at most three passes over each Service's ports"
            return method(*ports)

        return call

    for name in ("__hash__", "__eq__", "__ne__", "__lt__", "__gt__"):
        monkeypatch.setattr(ServicePort, name, counted(getattr(tuple, name)))
    for number, ports in enumerate(port_sets if can_share else [port_sets[0]] * services):
        address = table.find_best_address("p", 4, f"s{number}", ports, key)  # 4: IPv4
        table.assign(Assignment(f"s{number}", "p", (address,), ports, key))
    assert table.usage("p").ipv4 == (1 if can_share else services)


def test_a_service_with_too_many_ports_to_compare_fails_alone() -> None:
    many = sharer("many", *range(1, MAX_SHARED_PORTS + 2))
    cluster = simulate([TWO_ADDRESSES], sharer("web", 80), many).settle()
    assert (cluster.ips("default/web"), cluster.ips("default/many")) == (("192.0.2.0",), ())
    (message,) = cluster.event_messages("AllocationFailed")
    assert f"at most {MAX_SHARED_PORTS} ports" in message


@pytest.mark.parametrize(("first", "second"), ["ab", "ba"])
def test_if_both_change_into_a_conflict_the_first_holder_keeps_the_address(first: str, second: str) -> None:
    cluster = simulate([TWO_ADDRESSES], sharer(first, 80)).settle()
    cluster.put(sharer(second, 443)).settle()
    for name in (first, second):
        cluster.change(name, ports=(ServicePort("TCP", 8080),))
    cluster.settle()
    assert (cluster.ips(first), cluster.ips(second)) == (("192.0.2.0",), ("192.0.2.1",))


@pytest.mark.parametrize(("role", "api_ports"), [(Role.API_SERVER, {6443}), (Role.GATEWAY, set())])
def test_a_waiting_service_shares_the_address_of_the_api_server_but_of_no_other_host(role, api_ports) -> None:
    """A Service with the API server's port may have its address, and only then may others share it."""
    cluster, wanted = simulate([ONE_ADDRESS]), "192.0.2.0"
    cluster.allocator.set_node_addresses({ip_address(wanted): OtherHost(role, ports=frozenset(api_ports))})
    cluster.put(sharer("web", 80, load_balancer_ip=wanted)).settle()
    # A gateway's address is never given out, so there `api` starts with it, as from an earlier release.
    status = () if api_ports else (wanted,)
    cluster.put(sharer("api", 6443, load_balancer_ip=wanted, tcp_ports=(6443,), ingress_ips=status)).settle()
    assert (cluster.ips("api"), cluster.ips("web")) == ((wanted,), (wanted,) if api_ports else ())


@pytest.mark.parametrize("had", ["192.0.2.1", "192.0.2.2"], ids=["of a node", "ordinary"])
def test_a_recreated_service_gets_the_address_of_a_node_only_if_it_had_it(had: str) -> None:
    cluster, own = simulate([pool("lan", "192.0.2.0/30")], service("s", "v4", had)), ip_address("192.0.2.1")
    cluster.allocator.set_node_entries({own: NodeEntry(own, "node-1")})  # used only if no other is free
    assert cluster.settle().delete("s").settle().put(service("s")).settle().ips("s") == (had,)
    assert cluster.wait(RESERVATION_DURATION).ips("s") == (had,)  # how long a lost address stays reserved
