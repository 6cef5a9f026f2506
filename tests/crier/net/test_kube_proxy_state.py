"""Tests the reading of kube-proxy's metrics port.  `ask` serves pages there, on a station of its own LAN."""

import json
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from math import inf

import pytest
import trio

from crier.net import kube_proxy
from crier.net.kube_proxy_state import (
    ProxyConfig,
    ProxyProgress,
    decode_config,
    decode_progress,
    fetch_config,
    fetch_progress,
)
from crier.net.own_address import is_own_address
from lab.host import netns
from tests.speaker.lan import lan
from tests.tools.kernel_locks import run_inside
from tests.tools.waiting import PATIENCE

CIDRS = (ip_network("10.244.0.0/16"), ip_network("fd00::/48"))
QUEUED = "kubeproxy_sync_proxy_rules_last_queued_timestamp_seconds"
SYNCED = "kubeproxy_sync_proxy_rules_last_timestamp_seconds"


def configz(**config):
    return json.dumps({"kubeletconfig": {}, "kubeproxy.config.k8s.io": config})


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (configz(), ProxyConfig()),
        (
            configz(
                Mode="ipvs",
                IPTables={"MasqueradeBit": 15, "MasqueradeAll": True, "MinSyncPeriod": "1s"},
                IPVS={"MinSyncPeriod": "0s"},
                NFTables={"MasqueradeBit": 14},
                ClusterCIDR="10.244.0.0/16, fd00::/48",
            ),
            ProxyConfig("ipvs", 0x8000, masquerade_all=True, cluster_cidrs=CIDRS),
        ),
        (
            configz(
                Linux={"MasqueradeAll": True},
                IPTables={"MasqueradeBit": None},
                DetectLocalMode="ClusterCIDR",
                DetectLocal={"BridgeInterface": "br0", "ClusterCIDRs": ["10.244.0.1/16", "10.9.0.0/16"]},
                MinSyncPeriod="1m0.5s",
            ),
            ProxyConfig(masquerade_all=True, cluster_cidrs=CIDRS[:1]),
        ),
        (
            configz(
                mode="nftables",
                iptables={"masqueradeBit": 14, "masqueradeAll": True},
                nftables={"masqueradeBit": 0, "masqueradeAll": False, "minSyncPeriod": "500ms"},
                detectLocalMode="InterfaceNamePrefix",
                detectLocal={"bridgeInterface": "br0", "interfaceNamePrefix": "Cali"},
            ),
            ProxyConfig("nftables", 1, detect_local="InterfaceNamePrefix", interface="Cali"),
        ),
    ],
    ids=["defaults", "1.29", "1.31", "v1alpha1"],
)
def test_each_shape_of_the_configuration_is_read(text, expected):
    assert decode_config(text) == expected


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[" * 100_000,
        '{"kubeletconfig": {}}',
        configz(mode="ebpf"),
        configz(detectLocalMode="PodCIDRs"),
        configz(detectLocalMode="BridgeInterface"),
        configz(detectLocalMode="BridgeInterface", detectLocal={"bridgeInterface": "x" * 16}),
        configz(clusterCIDR="010.244.0.0/16"),
        configz(iptables={"masqueradeBit": 32}),
    ],
    ids=lambda text: text[-50:],
)
def test_nothing_is_guessed_from_a_configuration_that_is_not_understood(text):
    assert decode_config(text) is None


@pytest.mark.parametrize(
    ("times", "expected"),
    [
        ({}, (0, inf)),
        ({"": (1.7e9, 1.8e9)}, (1.7e9, inf)),
        ({"": (20, 10)}, (20, 10)),
        ({"": (20, None)}, (20, 0)),
        ({'{ip_family="IPv4"}': (30, 20), '{ip_family="IPv6"}': (5, 10)}, (30, 20)),
        ({'{ip_family="IPv4"}': (30, 40), '{ip_family="IPv6"}': (25, 10)}, (30, 10)),
    ],
)
def test_only_a_family_with_an_unwritten_change_is_behind(times, expected):
    lines = [
        f"{name}{labels} {value:g}\n"
        for labels, values in times.items()
        for name, value in zip((QUEUED, SYNCED), values, strict=True)
        if value
    ]
    assert decode_progress("".join(lines)) == expected


@pytest.fixture
def station(monkeypatch):
    monkeypatch.setattr(kube_proxy, "TIMEOUT", PATIENCE)
    monkeypatch.setattr(kube_proxy, "METRICS_TIMEOUT", PATIENCE)
    with lan(["a"]) as (only,):
        yield only


def ask(station, address, page, fetch):
    async def respond(stream):
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.0 200 OK\r\n\r\n" + page.encode())

    async def run():
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.serve_tcp, respond, kube_proxy.METRICS_PORT, host=address))
            result = await fetch([station.ipv4, station.ipv6])
            nursery.cancel_scope.cancel()
        return result

    return run_inside(station.namespace, run)


@pytest.mark.netns
def test_the_port_is_found_on_loopback_and_at_the_nodes_addresses(station):
    for address in ("127.0.0.1", "::1", station.ipv4, station.ipv6):
        assert ask(station, address, configz(), fetch_config) == ProxyConfig()
    assert ask(station, station.ipv4, "ipvs", kube_proxy.kube_proxy_mode) == "ipvs"
    assert ask(station, "127.0.0.2", configz(), fetch_config) is None


@pytest.mark.netns
def test_another_hosts_address_is_not_taken_for_an_own_one(station):
    netns.set_sysctls(station.namespace, {"ipv4/ip_nonlocal_bind": 1, "ipv6/ip_nonlocal_bind": 1})
    station.ip("address", "add", "10.77.0.200/24", "dev", "eth0")
    own = [station.ipv4, station.ipv6, "10.77.0.200"]
    others = ["10.77.0.99", "fd77::99", "10.77.0.255", "0.0.0.0", "224.0.0.1", "node-1", ""]
    assert netns.inside(station.namespace, lambda: list(filter(is_own_address, own + others))) == own


@pytest.mark.netns
def test_the_times_are_found_behind_megabytes_of_other_metrics_up_to_a_limit(station, monkeypatch):
    page = f"{QUEUED} 20\n" + 'apiserver_request_total{verb="GET"} 1\n' * 100_000 + f"{SYNCED} 10\n"
    assert ask(station, "127.0.0.1", page, fetch_progress) == (20, 10)
    monkeypatch.setattr(kube_proxy, "MAX_METRICS", len(page) // 2)
    assert ask(station, "127.0.0.1", page, fetch_progress) == ProxyProgress()
