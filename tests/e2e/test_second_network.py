"""Tests symmetric routing on nodes with two networks, behind a stateful router.

The VIPs are in 172.30.0.0/24, but the default route is in 172.31.0.0/24 (the fabric).  So the router's
firewall drops the replies, until the pool's `crier.dev/gateways` sends them back the way the requests came.
`SERVER` has the two addresses of a host behind the router.  `lab.open_calls` opens flows to it from pods of
the Service `MAIL`, which has egress SNAT.  `lab.check` asserts that it sees the VIP, and returns each flow's
source.  `lab.clear` removes the pods, `lab.move` moves a Service's VIPs, and `lab.settle` waits for an owner.
"""

from types import SimpleNamespace

import pytest

from crier.kube import resources
from crier.kube.model.annotations import NODE_ANNOTATION, SHARE_LOCAL_ANNOTATION
from crier.kube.model.gateways import GATEWAYS_ANNOTATION
from lab.faults.stage import Stage
from lab.faults.tools import Tools
from lab.host import netns
from lab.node.kubelet import slice_manifest
from lab.outside.calls import ask
from lab.outside.network import SERVER, start_server
from lab.outside.server import PORT, SERVING
from lab.services import LabService, ServicePort
from tests.e2e.migration import releases
from tests.e2e.senders import FAMILIES, MAIL, NODES, open_senders
from tests.tools.waiting import PATIENCE, eventually, wait_until

pytestmark = pytest.mark.long

GATEWAYS = "172.30.0.1/24, fd00:c71e:7::1/64"
MANAGEMENT = ("172.31.0.1", "fd00:c71e:8::1")  # the same router in the fabric: the nodes' default gateway
FIREWALL = """table inet firewall { chain forward { type filter hook forward priority 0
    fib saddr . iif oif missing drop; ct state invalid drop
    limit rate over 5000/second burst 1000 packets drop; }; }"""


@pytest.fixture(scope="module")
def lab():
    with open_senders(MAIL, fabric=True, balance=True) as lab:  # the speakers run with --balance
        lab.stage, router = Stage(lab.cluster), lab.lan.host("gateway").netns
        netns.ip(
            lab.lan.switch, f"link add gateway.1 up master fabric type veth peer name eth2 netns {router}"
        )
        addresses = f"addr add {MANAGEMENT[0]}/24 dev eth2", f"addr add {MANAGEMENT[1]}/64 dev eth2 nodad"
        netns.ip(router, "link set eth2 up", *addresses)
        netns.nft(router, FIREWALL)
        servers = []  # the pods of `add_service`: they reply with the client's address
        for name, host in lab.lan.nodes.items():
            netns.ip(host.netns, *(f"route replace default via {each}" for each in MANAGEMENT))
            netns.set_sysctls(host.netns, {"ipv4/conf/all/rp_filter": 1})
            servers.append(
                start_server(
                    lab.cluster.processes, f"echo-{name}", host.netns, (host.internal4, host.internal6)
                )
            )
        wait_until(lambda: all(each.has_logged(SERVING) for each in servers))
        lab.settle()
        yield lab


def set_gateways(lab, value, states):
    """Annotate the pool, and wait until each speaker reports these states, one for each gateway."""
    patch = {"metadata": {"annotations": {GATEWAYS_ANNOTATION: value}}}
    lab.stage.api.merge(resources.IP_ADDRESS_POOLS.path("metallb-system", "lan"), patch)
    for attempt in eventually():
        with attempt:
            for node in NODES:
                assert [each["state"] for each in lab.status(node)["gateways"]] == states


def add_service(lab, name, protocols, nodes, annotations=None):
    """Create a Service with pods on these nodes.  Its policy Local keeps the client's address."""
    ports = tuple(ServicePort(each.lower(), each, PORT, PORT) for each in protocols)
    service, hosts = LabService(name, FAMILIES, ports, "Local", ""), [lab.lan.nodes[each] for each in nodes]
    manifest = service.manifest(prefer_same_node=False)
    manifest["metadata"]["annotations"] = annotations or {}
    lab.stage.create("service", manifest)
    for family in FAMILIES:
        lab.stage.create("endpoints", slice_manifest(service, family, hosts, prefer_same_node=False))
    lab.vips[name] = wait_until(lambda: lab.stage.addresses(name))


def call_from_outside(lab, service, protocols=("TCP", "UDP")):
    client = SimpleNamespace(name="outside", netns=lab.cluster.run.netns("outside"), addresses=SERVER)
    return [lab.call(client, vip, each) for vip in lab.vips[service] for each in protocols * 5]


def sources(calls, patience=PATIENCE):
    """Return the client addresses that the pods see on these flows; "" for a flow without a reply."""
    return {each.address for each in ask(calls, patience).values()}


def connect(lab, service, protocols=("TCP", "UDP")):
    """Open flows from the host behind the router until all get a reply within 3 s, and return them."""
    for attempt in eventually():
        with attempt:
            calls = call_from_outside(lab, service, protocols)
            assert sources(calls, 3) == {*SERVER}
    return calls


def routing_of(lab, node):
    commands = "ip rule; ip -6 rule; ip route show table all; nft list tables; sysctl -ar src_valid_mark"
    return sorted(lab.run_on(lab.lan.nodes[node].netns, "sh", "-c", commands).splitlines())


def warnings(lab, reason):
    return [
        each["message"]
        for each in lab.stage.api.get(resources.EVENTS.path())["items"]
        if each["reason"] == reason
    ]


def why(lab, service):
    tools = Tools(lab.cluster.run.directory / "kubeconfig-nodes")
    return tools.run_json(lab.lan.host("control-plane").netns, "why", service)["conclusion"]


def test_the_annotation_makes_routing_symmetric_and_leaves_nothing(lab):
    add_service(lab, "echo", ("TCP", "UDP"), NODES)
    lab.move("node-1", "echo")
    before = {node: routing_of(lab, node) for node in NODES}
    assert sources(call_from_outside(lab, "echo"), 1) == {""}
    wait_until(lambda: why(lab, "echo"), lambda text: f"annotate pool lan with {GATEWAYS_ANNOTATION}" in text)

    set_gateways(lab, GATEWAYS, ["active"] * 2)
    incoming, outgoing = connect(lab, "echo"), lab.open_calls(lab.start_pods())
    lab.check(outgoing)
    for attempt in eventually():
        with attempt:
            assert sources(incoming) == {*SERVER}  # only recent replies count as proof for UDP
            conclusion = why(lab, "echo")
            assert conclusion.startswith("It works")
            assert "behind a router" not in conclusion
    lab.move("node-2", "echo")
    lab.stop_speaker("node-3")
    assert sources(incoming) == {*SERVER}
    lab.cluster.start_speaker("node-3")
    set_gateways(lab, GATEWAYS, ["active"] * 2)
    # The speaker must restore its rule and its table, which have these numbers by default.
    netns.ip(lab.lan.nodes["node-2"].netns, "rule delete pref 201", "route flush table 7946")
    set_gateways(lab, "172.30.0.1", ["active"] * 2)  # invalid, so the previous gateways stay
    assert "has no prefix length" in wait_until(lambda: warnings(lab, "InvalidGateways"))[0]
    assert sources(incoming) == {*SERVER}
    lab.check(outgoing)

    lab.clear()
    flapping = lab.lan.nodes["node-1"].netns
    netns.set_sysctls(flapping, {"ipv6/conf/eth0/keep_addr_on_down": 1})
    netns.ip(flapping, "link set eth0 down", "link set eth0 up")
    wait_until(lambda: "default via 172.30.0.1 dev eth0 table 7946" in " ".join(routing_of(lab, "node-1")))
    connect(lab, "echo")

    lab.restart_speaker("node-3", CRIER_REMOVE_BPF="true")  # to uninstall; removes the routing rules, too
    wait_until(lambda: routing_of(lab, "node-3"), before["node-3"].__eq__)
    lab.restart_speaker("node-3")
    set_gateways(lab, None, [])
    assert {node: routing_of(lab, node) for node in NODES} == before


def test_speakers_of_the_last_release_and_of_now_share_egress_and_gateways(lab, tmp_path):
    old, new = releases.programs(releases.RELEASES[-1], tmp_path), lab.cluster.programs
    set_gateways(lab, GATEWAYS, ["active"] * 2)
    add_service(lab, "mixed", ("TCP", "UDP"), NODES)
    incoming, outgoing = connect(lab, "mixed"), lab.open_calls(lab.start_pods())
    replies = lab.check(outgoing)
    try:
        for programs in (old, new):
            lab.cluster.programs = programs  # the code that a speaker runs from its next start on
            lab.restart_speaker("node-1")
            set_gateways(lab, GATEWAYS, ["active"] * 2)
            for owner in ("node-1", "node-2"):
                assert lab.check(outgoing) == replies  # same ports; keeps the UDP flows in conntrack
                lab.move(owner, "mixed")
                lab.move(owner, "mail")
                assert sources(incoming) == {*SERVER}
                assert lab.check(outgoing) == replies
                connect(lab, "mixed")
                lab.check(lab.open_calls(lab.pods.all.values()))
    finally:
        lab.cluster.programs = new
    lab.clear()
    set_gateways(lab, None, [])


def test_an_unusable_gateway_gives_an_event_and_changes_nothing(lab):
    set_gateways(lab, "172.30.0.77/24", ["no_reply"])
    assert "172.30.0.77/24 does not reply" in wait_until(lambda: warnings(lab, "GatewayUnusable"))[0]
    assert "proto 199" not in " ".join(routing_of(lab, "node-1"))  # the mark of Crier's routes


def test_local_services_share_an_address_and_one_survives_the_node_of_the_other(lab):
    """It is the last test, because a node stays dead."""
    set_gateways(lab, GATEWAYS, ["active"] * 2)
    sharing = {
        "metallb.io/allow-shared-ip": "public",
        SHARE_LOCAL_ANNOTATION: "true",  # allows sharing although the pods are on different nodes
        NODE_ANNOTATION: "node-1",  # the owner of the VIPs
    }
    add_service(lab, "dns", ("UDP",), ["node-1"], sharing)
    add_service(lab, "ingress", ("TCP",), ["node-2"], sharing)
    assert lab.vips["dns"] == lab.vips["ingress"]
    lab.settle(lambda owner: owner == "node-1", service="dns")
    connect(lab, "dns", ("UDP",))
    connections = connect(lab, "ingress", ("TCP",))
    wait_until(lambda: why(lab, "ingress"), lambda text: text.startswith("It works from"))

    lab.cluster.power_off("node-1")  # the VIPs move, and the connections to the pod on node-2 survive
    assert sources(connections) == {*SERVER}
    connect(lab, "ingress", ("TCP",))
