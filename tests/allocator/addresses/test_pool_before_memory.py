"""Tests that a Service's pool follows from its request and the pools, and not from a former address.

`simulate(pools, *services)` gives the allocator a simulated API server.  `lan(first, last)` is a pool with
these hosts of 192.0.2.0/24, and `hosts(cluster)` the last byte of each Service's address.  `restart` replaces
the controller by one that has only what is stored.
"""

import pytest

from allocator.addresses.former import ANNOTATION, format_former, parse_former
from allocator.addresses.reservations import GRACE_PERIOD
from crier.kube.model.annotations import REQUESTED_POOL
from crier.kube.model.service import ServicePort
from tests.allocator.addresses.small_pools import HOURS, SHARED, hosts, lan, restart
from tests.allocator.simulated_cluster import key, service, simulate

FOR_DEFAULT = {"priority": 1, "namespaces": ["default"]}
PRIVATE = lan(11, 19, "private", serviceAllocation=FOR_DEFAULT)


@pytest.fixture(params=[lambda cluster: cluster, restart], ids=["running", "restarted"])
def maybe_restart(request):
    return request.param


@pytest.mark.parametrize(
    "public",
    [lan(1, 9, "public", autoAssign=False), lan(1, 9, autoAssign=False), lan(1, 9, "public")],
    ids=["a manual pool", "a manual pool with the old name", "another pool"],
)
def test_a_working_service_does_not_follow_its_former_address_into_a_new_pool(public, maybe_restart):
    inside = lan(11, 19, "inside")
    cluster = simulate([lan(1, 9)], service("db")).settle().set_pools(inside).wait(20)
    assert hosts(maybe_restart(cluster).set_pools(inside, public).wait(HOURS)) == {"db": 11}


@pytest.mark.parametrize("seconds", [20, HOURS])
def test_a_renumbered_service_gets_no_former_address_of_a_manual_pool(seconds):
    manual = lan(1, 1, "manual", autoAssign=False)
    cluster = simulate([lan(1, 1)], service("a")).settle().set_pools(lan(11, 19)).wait(seconds)
    assert hosts(cluster.set_pools(lan(21, 29), manual).wait(GRACE_PERIOD)) == {"a": 21}


def test_a_revert_restores_the_address_although_a_better_pool_exists(maybe_restart):
    cluster = simulate([lan(1, 9)], service("db")).settle().set_pools(PRIVATE).wait(20)
    assert hosts(maybe_restart(cluster).set_pools(lan(1, 9), PRIVATE).settle()) == {"db": 1}


AGAIN = service("db", uid="another")
PAUSES = {
    "deleted": lambda cluster: cluster.delete("db").wait(20).put(AGAIN),
    "deleted a moment ago": lambda cluster: cluster.delete("db").settle().put(AGAIN),
    "deleted unnoticed": lambda cluster: cluster.delete("db").put(AGAIN),
    "a ClusterIP": lambda cluster: cluster.change("db", type="ClusterIP").wait(HOURS).put(service("db")),
}


@pytest.mark.parametrize(
    ("pools", "host"), [([], 5), ([PRIVATE], 11)], ids=["the same pool", "a better pool"]
)
@pytest.mark.parametrize("pause", PAUSES.values(), ids=PAUSES)
def test_a_service_that_is_created_again_gets_its_address_only_in_the_pool_of_a_new_one(pause, pools, host):
    cluster = simulate([lan(1, 9)], service("db", "v4", "192.0.2.5")).settle()
    pause(cluster.set_pools(lan(1, 9), *pools).settle())
    assert hosts(cluster.settle()) == {"db": host}


def test_a_service_whose_labels_change_back_does_not_return():
    front = lan(1, 9, "front", serviceAllocation={"serviceSelectors": [{"matchLabels": {"tier": "front"}}]})
    cluster = simulate([front, lan(11, 19)], service("a", labels={"tier": "front"})).settle()
    assert hosts(cluster.change("a", labels={}).settle().change("a", labels={"tier": "front"}).settle()) == {
        "a": 11
    }


@pytest.mark.parametrize("shares", [False, True])
def test_a_service_gets_a_reserved_address_of_its_pool_at_once_rather_than_another_pool(shares):
    def own(*namespaces):
        return lan(11, 11, "own", serviceAllocation={"priority": 1, "namespaces": namespaces})

    first = service("old/first", annotations=SHARED)
    dns = service("dns", annotations=SHARED, ports=(ServicePort("UDP", 53),))
    cluster = simulate([lan(1, 9), own("old", "default")], first, *[dns] * shares).settle()
    cluster.set_pools(lan(1, 9), own("default")).settle().put(service("db", annotations=SHARED))
    assert hosts(cluster.settle())["db"] == 11


def test_a_pool_of_one_address_is_handed_over_at_once_and_back(maybe_restart):
    def edge(namespace):
        return lan(1, 1, "edge", autoAssign=False, serviceAllocation={"namespaces": [namespace]})

    named = {"metallb.io/address-pool": "edge"}
    both = service("nginx/old", annotations=named), service("traefik/new", annotations=named)
    cluster = simulate([edge("nginx")], *both).settle()
    assert hosts(maybe_restart(cluster.set_pools(edge("traefik"))).settle()) == {"new": 1}
    assert hosts(maybe_restart(cluster.set_pools(edge("nginx"))).settle()) == {"old": 1}


def test_a_revert_restores_only_the_addresses_that_are_still_free():
    cluster = simulate([lan(1, 2), lan(11, 19, "spare")], service("old/a"), service("old/b")).settle()
    cluster.set_pools(lan(1, 2, serviceAllocation={"namespaces": ["default"]}), lan(11, 19, "spare"))
    assert hosts(cluster.settle().put(service("new")).settle()) == {"a": 11, "b": 12, "new": 1}
    assert hosts(cluster.set_pools(lan(1, 2), lan(11, 19, "spare")).settle()) == {"a": 11, "b": 2, "new": 1}


@pytest.mark.parametrize("request_", ["", "nonsense"])
def test_a_misspelled_pool_takes_the_address_away(request_, maybe_restart):
    cluster = simulate([lan(1, 9)], service("db")).annotate("db", pool="lan").settle()
    assert not maybe_restart(cluster.annotate("db", pool="privat", ips=request_)).wait(HOURS).ips("db")
    assert hosts(cluster.annotate("db", pool="lan", ips="").settle()) == {"db": 1}


def test_a_service_that_named_no_pool_loses_its_address_to_a_misspelled_one():
    cluster = simulate([lan(1, 9)], service("db")).settle().annotate("db", pool="privat")
    assert not restart(cluster.settle()).wait(HOURS).ips("db")


def test_only_the_name_under_which_a_service_got_its_address_outlasts_its_pool(maybe_restart):
    cluster = simulate([lan(1, 9)], service("db")).annotate("db", pool="lan").settle()
    for name in ("office", "campus"):
        assert hosts(maybe_restart(cluster.set_pools(lan(1, 9, name)).settle()).settle()) == {"db": 1}
    assert cluster.services[key("db")].annotations[REQUESTED_POOL] == "lan"
    assert not maybe_restart(cluster.annotate("db", pool="office")).settle().ips("db")


def test_a_reservation_that_was_stored_without_its_pool_counts_in_an_automatic_pool_only():
    """205437cd stores no pool."""
    for pool, host in (lan(1, 9, "any"), 5), (lan(1, 9, "any", autoAssign=False), 11):
        cluster = simulate([lan(11, 19), pool])
        stored = {ANNOTATION: format_former(["192.0.2.5"], cluster.now + 100)}
        assert hosts(cluster.put(service("db", "v4", "192.0.2.11", annotations=stored)).settle()) == {
            "db": host
        }


def test_the_pools_are_stored_in_an_entry_that_a_reader_of_addresses_skips():
    """205437cd splits the annotation at `;`, and skips what `parse_former` refuses."""
    cluster = simulate([lan(1, 9)], service("db")).settle().set_pools(lan(11, 19, "office")).wait(20)
    *entries, last = cluster.set_pools().wait(20).services[key("db")].annotations[ANNOTATION].split(";")
    assert [str(*parse_former(each)[0]) for each in entries] == ["192.0.2.1", "192.0.2.11"]
    assert last == "from lan,office"
    with pytest.raises(ValueError, match="address"):
        parse_former(last)
