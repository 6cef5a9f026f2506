"""Tests the finding that replies leave through another interface than the one that has the VIP.

The remedy is a gateway for the pool.  `state` is what the speakers report about it; "" if there is none.  In
`cluster()`, the VIP 10.20.30.1 is in the pool `default`.  `host` changes what each speaker reports about its
node, and `expected` has the severity and some words of each finding.
"""

from dataclasses import replace

import msgspec
import pytest

from crier.diagnosis.diagnose import diagnose
from crier.documents.speaker_documents import GatewayStatus, KernelRoute, SpeakerInterface
from tests.crier.diagnosis.builders import with_host
from tests.crier.diagnosis.findings import problems
from tests.crier_cli.builders import NODES, change_documents, cluster

ROUTES = (
    KernelRoute(network="10.20.30.0/24", interface="eth0"),
    KernelRoute(network="0.0.0.0/0", interface="eth1", gateway="10.9.0.1"),
)


@pytest.mark.parametrize(
    ("state", "host", "expected"),
    [
        ("", {}, [("hint", "annotate pool default with crier.dev/gateways")]),
        ("", {"routes": ROUTES[:1]}, []),  # no default route on another interface
        # The gateway works only with kube-proxy.  Without one, Cilium's interface proves an eBPF plugin,
        # which bypasses it; otherwise that is only likely.
        ("active", {"kube_proxy": "nftables"}, []),
        (
            "active",
            {"kube_proxy": "", "interfaces": (SpeakerInterface("cilium_host", up=True),)},
            [("warning", "no effect")],
        ),
        ("active", {"kube_proxy": ""}, [("note", "no effect")]),
        ("no_interface", {}, [("warning", "10.20.30.254/24 is on no interface")]),
    ],
)
def test_the_finding_follows_the_state_of_the_gateway(state, host, expected):
    gateways = (GatewayStatus("default", "10.20.30.254/24", "eth0", state),) if state else ()
    healthy, fields = change_documents(cluster(), gateways=gateways), {"routes": ROUTES} | host
    speakers = tuple(
        replace(each, host=msgspec.structs.replace(each.host, **fields)) for each in healthy.speakers
    )
    found = [each for each in diagnose(replace(healthy, speakers=speakers)) if each.check == "return-path"]
    for finding, (severity, words) in zip(found, expected, strict=True):
        assert finding.severity == severity
        assert words in f"{finding} {finding.remedy}"


@pytest.mark.parametrize(
    ("works", "family", "pool_with_gateway", "severities"),
    [
        pytest.param((False, True, True), "IPv4", "", ["error"], id="only the owner lacks it"),
        pytest.param((False, False, True), "IPv4", "", ["warning"], id="another node, too"),
        pytest.param((False, False, False), "IPv4", "", [], id="a LAN without a router"),
        pytest.param((True, False, True), "IPv4", "", [], id="a node without a VIP"),
        pytest.param((False, True, True), "IPv6", "", [], id="the other family"),
        pytest.param((False, True, True), "IPv4", "default", [], id="the pool has a gateway"),
        pytest.param((False, True, True), "IPv4", "other", ["error"], id="another pool has one"),
    ],
)
def test_an_owner_needs_the_default_gateway_that_others_have(works, family, pool_with_gateway, severities):
    gateways = (GatewayStatus(pool_with_gateway, "10.20.30.254/24", "eth0", "active"),)
    state = change_documents(cluster(placed={"web": "iris1"}), gateways=gateways if pool_with_gateway else ())
    for node, has_gateway in zip(NODES, works, strict=True):
        state = with_host(state, node, has_gateway={family: has_gateway})
    assert [each.severity for each in problems(state)] == severities
    assert all(str(each).startswith("iris1: has no working IPv4 default route") for each in problems(state))


@pytest.mark.parametrize(
    ("vip", "has_router", "severity"),
    [("fd00::1", False, "ok"), ("fd00::1", True, "hint"), ("2a00::1", False, "warning")],
)
def test_a_default_route_that_all_nodes_lack_is_named(vip, has_router, severity):
    state = cluster({"web": (vip,)}, pool=f"{vip}/120".replace("::1/", "::/"), placed={"web": "iris1"})
    routes = (KernelRoute(vip.replace("::1", "::/64"), "eth0.7"),)
    for node in NODES:
        state = with_host(state, node, has_gateway={"IPv4": has_router, "IPv6": False}, routes=routes)
    (finding,) = (each for each in diagnose(state) if each.check == "default-gateway")
    assert (finding.severity, finding.remedy.command) == (severity, "sysctl net.ipv6.conf.eth0/7.accept_ra=2")
