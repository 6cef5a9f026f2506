"""Tests the subcommands that take an address, and the ranges of `crier pools NAME`.

`stage` is an API server in which the Service `web` has 192.0.2.1 of the pool 192.0.2.0/30.
"""

from ipaddress import ip_address

import pytest

from allocator.addresses.reservations import Reservation, State
from crier.diagnosis.finding import Finding
from crier.diagnosis.node_commands import adapt_commands
from crier.inspect.cluster import ClusterState
from crier.kube.model.node import Node
from crier.ops.remedies import Remedy, kubectl_edit_command
from crier_cli.common.allocation import count_free, list_ranges, load_table
from crier_cli.common.cluster import read_address
from crier_cli.common.exit_status import Exit
from tests.allocator.simulated_cluster import pool, service
from tests.crier_cli.command import crier, crier_json


def test_why_and_events_take_an_address(stage):
    done = crier(stage.kubeconfig, "why", "192.0.2.1:80", "--no-client-test", "--timeout=30")
    assert done.stdout.startswith("192.0.2.1: Service default/web"), done.stderr
    assert crier(stage.kubeconfig, "why", "192.0.2.2", "--timeout=30").returncode == Exit.NOT_FOUND
    events = crier_json(stage, "events", "192.0.2.1", status=Exit.OK)["events"]
    assert [each["about"] for each in events] == ["default/web"]
    assert not crier_json(stage, "events", "192.0.2.10", status=Exit.OK)["events"]


@pytest.mark.parametrize(
    ("pasted", "address"),
    [
        ("192.0.2.1:443", "192.0.2.1"),
        ("shop/192.0.2.1:443", "192.0.2.1"),
        ("[2001:db8::1]:443", "2001:db8::1"),
        ("[2001:db8::1]", "2001:db8::1"),
        ("2001:db8::1:443", "2001:db8::1:443"),
        ("https://192.0.2.1:8443/login", "192.0.2.1"),
        ("shop/http://[2001:db8::1]/", "2001:db8::1"),
        ("192.0.2.1:http", None),
        ("192.0.2.1:65536", None),
        ("[web", None),
        ("web:80", None),
    ],
)
def test_an_address_can_have_a_port(pasted, address):
    assert read_address(pasted) == (address and ip_address(address))


def test_pools_takes_an_address(stage):
    (line,) = crier_json(stage, "pools", "192.0.2.1", status=Exit.OK)["ranges"]
    assert (line["state"], line["services"]) == ("held", ["default/web"])
    assert "192.0.2.2-192.0.2.3  free" in crier(stage.kubeconfig, "pools", "one", "--timeout=30").stdout


def test_the_ranges_and_the_count_of_a_pool_come_from_the_allocators_table():
    services = service("web", "v4", "192.0.2.1"), service("dns", load_balancer_ip="192.0.2.2")
    cluster = ClusterState(
        namespace="metallb-system",
        read_at=100.0,
        pools={"lan": pool("lan", "192.0.2.0/29", "2001:db8::/64", avoidBuggyIPs=True)},
        services={each.key: each for each in services},
        nodes={"n1": Node(name="n1", internal_ips=("192.0.2.4",))},
    )
    stored = {"db": ("192.0.2.3", 400.0), "web": ("192.0.2.7", 50.0), "gone": ("192.0.2.6", 50.0)}
    table = load_table(
        cluster,
        [
            Reservation(f"default/{name}", (ip_address(ip),), until, State.REMEMBERED)
            for name, (ip, until) in stored.items()
        ],
    )
    lines = list(list_ranges(table, "lan", cluster.read_at))
    assert [(each.first, each.state, *each.services) for each in lines] == [
        ("192.0.2.0", "skipped"),
        ("192.0.2.1", "held", "default/web"),
        ("192.0.2.2", "requested", "default/dns"),
        ("192.0.2.3", "reserved", "default/db"),
        ("192.0.2.4", "skipped"),
        ("192.0.2.5", "free"),
        ("192.0.2.7", "free", "default/web"),
        ("2001:db8::", "free"),
    ]
    assert (lines[3].until, lines[4].why, lines[5].last) == (400.0, "an address of node n1", "192.0.2.6")
    assert [count_free(table, each, cluster.read_at) for each in table.ranges_of("lan")] == [3, 2**64]


def test_a_remedy_names_the_helm_value_of_a_pool():
    pools = pool("lan", "192.0.2.0/30", labels={"helm.sh/chart": "crier-0.2.0"}), pool("own", "10.0.0.0/30")
    cluster = ClusterState(namespace="lb", read_at=0.0, pools={each.name: each for each in pools})
    lan, own = (
        Remedy("add addresses", kubectl_edit_command("ipaddresspool", "lb", each.name)) for each in pools
    )
    adapted = [
        adapt_commands(Finding("error", "full", each, grade="seen"), cluster).remedy for each in (lan, own)
    ]
    assert adapted == [Remedy("add addresses; the pool is in the Helm value ipAddressPools.lan"), own]
