"""Tests a client in the nodes' subnet behind a BGP router, with Linux's default ICMP redirects.

The lab's client is such a client, but the lab turns redirects off.  `crier` runs on the client.  Each test
begins with the Service `web` at `WEB`, which has the policy Local and pods on node-1 and node-2.
"""

from __future__ import annotations

import socket
import subprocess
from contextlib import ExitStack

import pytest

from lab.host import netns
from lab.host.process import entry_point
from tests.docs.blocks import find_block
from tests.e2e.routed.stage import POOL4, UDP_PORT
from tests.tools.waiting import PATIENCE, eventually, wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB, WITH_PODS = "198.51.100.1", ("node-1", "node-2")
NO_REDIRECTS, ONE_DIRECTION = find_block("docs/guides/bgp.md", "send_redirects").splitlines()
FIREWALL = """nft 'add table inet filter
add chain inet filter forward { type filter hook forward priority 0; }
add rule inet filter forward ct state invalid drop'"""


def run_on(host, command):
    return netns.run("ip", "netns", "exec", host.netns, "sh", "-c", command)


def crier(stage, *words):
    command = ["ip", "netns", "exec", stage.lan.client.netns, entry_point("crier"), *words]
    command += ["--kubeconfig", str(stage.kubeconfig)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    return " ".join((done.stdout + done.stderr).split())


def wait_for_verdict(stage, text, *flags):
    for attempt in eventually():
        with attempt:
            output = crier(stage, "why", "web", *flags)
            assert text in output[:400]
    return output


@pytest.fixture
def cleanup(stage, monkeypatch):
    monkeypatch.delenv("CRIER_NO_CLIENT_TEST")  # `crier` runs in the lab
    stage.make("BGPPeer", "frr", **stage.towards(stage.frr))
    stage.make("BGPAdvertisement", "all")
    stage.service("web", WEB, nodes=WITH_PODS, local=True)
    stage.hops(stage.frr, WEB, stage.at(*WITH_PODS))
    stage.serving(WEB, 6)
    with ExitStack() as stack:
        yield stack


def find_next_node(stage):
    """Send a datagram, for which the router may send a redirect.  Return the client's next hop, if a node."""

    def send():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            for host in stage.lan.nodes.values():  # Linux follows a redirect only to a known neighbor
                sock.sendto(b"", (str(host.ipv4), 9))
            sock.sendto(b"", (WEB, UDP_PORT))

    netns.inside(stage.lan.client.netns, send)
    hop = run_on(stage.lan.client, f"ip route get {WEB}").split()[2]
    return next((node for node in stage.lan.nodes if hop in stage.at(node)), "")


def test_a_redirected_client_stays_with_its_node_until_the_guides_remedy(stage, cleanup):
    router, client = stage.frr.host, stage.lan.client
    accept = "sysctl -w net.ipv4.conf.all.accept_redirects={0} net.ipv4.conf.eth0.accept_redirects={0}"
    cleanup.callback(run_on, client, f"{accept.format(0)}; ip route flush cache")
    cleanup.callback(run_on, router, NO_REDIRECTS)
    run_on(router, NO_REDIRECTS.replace("=0", "=1"))
    run_on(client, accept.format(1))
    node = wait_until(lambda: find_next_node(stage))
    redirect = f"this machine follows an ICMP redirect from {router.ipv4} straight to {node}"
    assert redirect in crier(stage, "doctor")

    (other,) = set(WITH_PODS) - {node}
    stage.endpoints("web", [other])
    stage.hops(stage.frr, WEB, stage.at(other))
    output = wait_for_verdict(stage, f"{redirect}, which does not announce the address")
    assert "ip -4 route flush cache" in output

    run_on(router, NO_REDIRECTS)
    run_on(client, "ip route flush cache")
    assert stage.serving(WEB, 6) == {other}
    assert not find_next_node(stage)


def test_a_static_route_to_a_node_without_a_pod_is_named(stage, cleanup):
    client = stage.lan.client
    cleanup.callback(run_on, client, f"ip route replace {POOL4} via {stage.frr.host.ipv4}")
    run_on(client, f"ip route replace {POOL4} via {stage.lan.nodes['node-3'].ipv4}")
    output = wait_for_verdict(stage, "the route of this machine leads to node-3, which does not announce")
    assert "node-3 has no ready pod" in output


def test_a_stateful_router_lets_connections_hang_until_the_guides_remedy(stage, cleanup):
    run_on(stage.frr.host, FIREWALL)
    cleanup.callback(run_on, stage.frr.host, "nft delete table inet filter")
    assert stage.served_by(WEB, 1) == [""]
    assert "if it is a stateful firewall, connections hang" in crier(stage, "why", "web")
    output = wait_for_verdict(stage, "the router is a stateful firewall", "--reach-application")
    assert "bgp.md#clients-in-the-nodes-subnet" in output

    run_on(stage.frr.host, ONE_DIRECTION)
    assert stage.serving(WEB, 6) <= set(WITH_PODS)
