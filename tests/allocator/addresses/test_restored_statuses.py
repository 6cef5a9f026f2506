"""Tests a restore beside a running controller: a tool creates each Service, and then writes its status.

`running(*services)` is a simulated cluster whose controller has served these Services for a while.  `settle`
reconciles and writes until nothing changes.  `reconcile` only plans writes, and `finish_write` applies one.
"""

import random
from ipaddress import ip_address

import pytest

from crier.kube.model.service import ServicePort
from crier.policy.node_addresses import NodeAddress
from tests.allocator.simulated_cluster import pool, service, simulate

LAN = pool("lan", "192.0.2.0-192.0.2.8", "2001:db8::1-2001:db8::8", avoidBuggyIPs=True)
MANUAL = pool("manual", "198.51.100.0/28", autoAssign=False)
PRIVATE = pool("private", "203.0.113.0/28", serviceAllocation={"namespaces": ["other"]})


def running(*services):
    return simulate([LAN, MANUAL, PRIVATE]).settle().put(*services).wait(60)


def restore(cluster, new, *status):
    return cluster.put(new).settle().change(new.key, ingress_ips=status).settle()


@pytest.mark.parametrize("seed", range(100))
@pytest.mark.parametrize("kind", ["v4", "dual", "shared"])
def test_each_service_gets_its_address_in_any_order_of_requests(kind, seed):
    """Meanwhile, Services have each other's addresses, and the pool may be full."""
    rng, cluster = random.Random(seed), running()
    count, saved, to_create = rng.randint(2, 8), {}, {}
    for host, host6 in zip(rng.sample(range(1, 9), count), rng.sample(range(1, 9), count), strict=True):
        for port in (80, 81) if kind == "shared" else (80,):
            name = f"app-{len(saved)}"
            saved[name] = (f"192.0.2.{host}", f"2001:db8::{host6}")[: 2 if kind == "dual" else 1]
            to_create[name] = service(
                name,
                "dual" if kind == "dual" else "v4",
                ports=(ServicePort("TCP", port),),
                annotations={"metallb.io/allow-shared-ip": str(host)} if kind == "shared" else {},
            )
    for name in rng.sample([*saved] * 2, 2 * len(saved)):
        if name in to_create:
            cluster.put(to_create.pop(name))
        else:
            cluster.change(name, ingress_ips=saved[name])
        while rng.random() < 0.6:
            cluster.reconcile()
            for writing in sorted(cluster.under_way):
                if rng.random() < 0.5:
                    cluster.finish_write(writing)
    for seconds in (0, 60):
        cluster.wait(seconds, rng)
        assert {name: cluster.ips(name) for name in saved} == saved


@pytest.mark.parametrize("address", ["192.0.2.7", "198.51.100.7"])
def test_a_restored_address_has_been_in_use_and_gets_no_trial(address):
    cluster = restore(running(), service("web"), address)
    assert (cluster.ips("web"), cluster.untried("web")) == ((address,), ())


@pytest.mark.parametrize(
    ("status", "annotations"),
    [
        pytest.param(["10.0.0.1"], {}, id="no pool"),
        pytest.param(["192.0.2.0"], {}, id="avoidBuggyIPs"),
        pytest.param(["203.0.113.7"], {}, id="another namespace's pool"),
        pytest.param(["2001:db8::7"], {}, id="another family"),
        pytest.param(["192.0.2.6", "192.0.2.7"], {}, id="two of a family"),
        pytest.param(["198.51.100.7"], {"metallb.io/address-pool": "lan"}, id="not the requested pool"),
        pytest.param(["192.0.2.7"], {"metallb.io/loadBalancerIPs": "192.0.2.1"}, id="not the requested one"),
    ],
)
def test_a_status_gives_no_address_that_a_request_would_not(status, annotations):
    cluster = restore(running(), service("web", annotations=annotations), *status)
    assert cluster.ips("web") == ("192.0.2.1",)


@pytest.mark.parametrize("age", [0, 60])
def test_an_older_service_keeps_its_address_even_if_it_changes_in_the_same_pass(age):
    cluster = running().put(service("old")).wait(age).put(service("new")).settle()
    cluster.change("old", ports=(ServicePort("TCP", 81),)).change("new", ingress_ips=("192.0.2.1",)).settle()
    assert (cluster.ips("old"), cluster.ips("new")) == (("192.0.2.1",), ("192.0.2.2",))


def test_a_refused_status_does_not_wait_for_the_address_of_an_older_service():
    cluster = restore(running(service("old")), service("new"), "192.0.2.1")
    assert cluster.delete("old").settle().put(service("old")).settle().ips("old") == ("192.0.2.1",)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_later_status_is_overwritten(restarts):
    cluster = running(service("web"))
    if restarts:
        cluster.restart().settle()
    assert cluster.change("web", ingress_ips=("192.0.2.7",)).settle().ips("web") == ("192.0.2.1",)


def test_a_service_that_replaces_one_of_its_name_is_new():
    cluster = restore(running(service("web")), service("web", uid="restored"), "192.0.2.7")
    assert cluster.ips("web") == ("192.0.2.7",)


def test_the_controllers_own_outdated_status_is_no_restore():
    cluster = running().put(service("web")).settle()
    cluster.allocator.set_suspect_addresses({}, {ip_address("192.0.2.1"): "a broadcast address"}, {})
    cluster.reconcile()
    cluster.finish_write("web", lost=True)
    assert cluster.settle().ips("web") == ("192.0.2.2",)


def test_a_status_does_not_replace_an_address_by_that_of_a_node():
    cluster = running()
    cluster.allocator.set_node_addresses({ip_address("192.0.2.7"): NodeAddress("a")})
    assert restore(cluster, service("web"), "192.0.2.7").ips("web") == ("192.0.2.1",)
    assert not cluster.allocator.table.reservations
