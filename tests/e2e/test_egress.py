"""Tests egress: pods send from their Service's VIP, as a server outside sees it.  All tests share a cluster.

`lab` has node-1 to node-3, and the Services `mail` (the default) and `sip` (UDP, `SIP_PORT`).  `switch_on`
turns egress on; `start_pods` also starts a pod on each node.  `open_calls(pods, count)` opens TCP and UDP
flows to `SERVER`, a pair of IPv4 and IPv6 addresses; `NARROW_SERVER` has a small path MTU.  `ask` returns the
source address and port that the server sees for each flow, and `check` also asserts that this is the VIP.
`source` returns that address for a new flow.  `move` gives the VIPs to a node; `settle` returns their one
owner.  `wait_for` waits until the speaker lists a pod under "pods" (it has SNAT) or "waiting" (not yet).
Without egress, a pod's packets leave with its node's address.  `has_rules`: a node has egress nftables rules.
"""

from __future__ import annotations

import os
import time
from contextlib import ExitStack
from ipaddress import ip_address

import pytest
import trio

from crier.kube.model.annotations import EGRESS_ANNOTATION, EGRESS_TO_ANNOTATION
from crier.kube.model.egress_ports import CATCH_ALL, Claim, format_claims
from crier.kube.model.names import speaker_object_name
from crier.kube.model.node_facts import EGRESS_PORTS_ANNOTATION
from lab.host import netns
from lab.node.kubelet import SYSTEM
from lab.outside.calls import Call, ask
from lab.outside.network import NARROW_MTU, NARROW_SERVER, SERVER, start_server
from lab.outside.server import SERVING
from tests.e2e.migration import releases
from tests.e2e.senders import MAIL, NODES, SIP, SIP_PORT, open_senders
from tests.tools.waiting import PATIENCE, eventually, wait_until

pytestmark = pytest.mark.system

CLUSTER_IPS = ("10.96.0.1", "fd00:96::1")
CUT = 2.0  # seconds for which a node is cut off
FAIR_SHARE = 42 * 256  # the source ports that each of three nodes has once all have claimed theirs
HOLD_BACK_TIME = float(os.environ.get("CRIER_HOLD_BACK_TIME", "4"))  # seconds without the owner's speaker


@pytest.fixture(scope="module")
def shared_lab():
    with open_senders(MAIL, SIP) as senders:
        yield senders


@pytest.fixture
def lab(shared_lab):
    shared_lab.settle()
    yield shared_lab
    shared_lab.clear()


def addresses_of(lab, node):
    host = lab.lan.nodes[node]
    return [str(host.ipv4), str(host.ipv6)]


def serve(lab, name, namespace, addresses):
    server = start_server(lab.cluster.processes, name, namespace, addresses)
    lab.cleanup.callback(server.popen.wait, PATIENCE)
    lab.cleanup.callback(server.kill_tree)
    wait_until(lambda: server.has_logged(SERVING))


def test_tcp_udp_and_pings_of_pods_on_all_nodes_have_the_address(lab):
    pods = lab.start_pods()
    answers = lab.check(lab.open_calls(pods, 5))
    assert len({(call.protocol, *answer) for call, answer in answers.items()}) == len(answers)

    outside = lab.cluster.run.netns("outside")
    (vip4, vip6), hook = lab.vips["mail"], "type filter hook input priority 0"
    others = (
        f"icmp type echo-request ip saddr != {vip4} drop; icmpv6 type echo-request ip6 saddr != {vip6} drop"
    )
    netns.nft(outside, f"table inet allow {{ chain pings {{ {hook}; {others}; }}; }}")
    lab.cleanup.callback(netns.nft, outside, "delete table inet allow")
    for pod in pods:
        for server in SERVER:
            lab.run_on(pod.netns, "ping", "-c1", f"-w{PATIENCE:.0f}", server)  # raises without a reply


def test_icmp_errors_and_fragments_reach_the_pod(lab):
    pods = lab.start_pods()
    lab.check([lab.call(pod, server) for pod in pods for server in NARROW_SERVER], size=5000)
    for pod in pods:
        for server in NARROW_SERVER:
            assert f"mtu {NARROW_MTU}" in lab.run_on(pod.netns, "ip", "route", "get", server)

    calls = lab.open_calls(pods, protocols=["UDP"])
    lab.check(calls, size=5000)
    for call in calls:
        call.sock.connect((call.server, 9))  # a closed port
    assert {answer.error for answer in ask(calls, PATIENCE).values()} == {"Connection refused"}


def test_a_pod_that_connects_before_the_api_has_its_address_waits(lab):
    lab.switch_on()
    pods = [lab.pods.schedule(f"early-{node}", node, "mail") for node in NODES]
    for pod in pods:
        lab.wait_for(pod, "waiting")
        wait_until(lambda pod=pod: lab.has_rules(pod.node))
        lab.pods.plug_in(pod)  # now it can send
    calls = lab.open_calls(pods)
    for call in calls:
        if call.protocol == "UDP":
            call.send()
    for pod in pods:
        lab.pods.report(pod)  # writes its addresses to the API
    lab.check(calls)


def test_a_pod_sends_before_its_service_has_a_ready_endpoint(lab):
    """Without a ready `backend-*` pod, no node replies to ARP or NDP for a VIP, until egress is turned on."""
    for node in NODES:
        path = f"/api/v1/namespaces/default/pods/backend-{node}/status"
        lab.cleanup.callback(lab.cluster.kubelet.set_pods_ready, node, True)
        lab.cluster.kubelet.api.merge(
            path, {"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
        )
    for attempt in eventually():
        with attempt:
            assert not any(vip["answering"] for node in NODES for vip in lab.status(node)["vips"])
    lab.run_on(lab.lan.host("gateway").netns, "ip", "neigh", "flush", "all")
    lab.check(lab.open_calls(lab.start_pods()))


@pytest.mark.long
def test_a_drain_a_move_an_upgrade_and_a_cut_end_no_connection(lab):
    lab.move("node-1")
    pods = lab.start_pods()
    calls = lab.open_calls(pods, 17, ["TCP"]) + lab.open_calls(pods, 2, ["UDP"])
    first = lab.check(calls)

    def check():
        assert lab.check(calls) == first
        lab.check(lab.open_calls(pods))

    lab.cluster.kubelet.drain("node-1", True)
    lab.settle(lambda owner: owner != "node-1")
    check()
    lab.cluster.kubelet.drain("node-1", False)
    lab.move("node-3")
    check()

    for node in NODES:
        lab.stop_speaker(node)
        check()
        lab.cluster.start_speaker(node)
        owner = lab.settle()
        check()

    lab.lan.cut(owner, silent=True)  # drops all its frames, but leaves its carrier
    for call in calls:
        call.send()
    time.sleep(CUT)
    lab.lan.heal(owner)
    lab.settle()
    check()


def test_the_death_of_the_owner_ends_only_the_connections_of_its_own_pods(lab):
    lab.move("node-2")
    pods = lab.start_pods()
    living = [pod for pod in pods if pod.node != "node-2"]
    calls = lab.open_calls(living, 13)
    first = lab.check(calls)
    lab.check(lab.open_calls(pods))

    lab.cluster.power_off("node-2")
    try:
        assert lab.check(calls) == first
        lab.check(lab.open_calls(living))
    finally:
        trio.run(lab.cluster.power_on, "node-2")
    lab.settle()
    lab.wait_for(pods[1], "pods")  # on node-2
    lab.check(lab.open_calls(pods))
    assert lab.check(calls) == first


@pytest.mark.long
def test_pods_keep_the_address_without_the_api_server(lab):
    lab.move("node-1")
    pods = lab.start_pods()
    calls = lab.open_calls(pods, 3)
    first = lab.check(calls)

    lab.lan.cut("control-plane")
    lab.cleanup.callback(lab.lan.heal, "control-plane")
    for node in ("node-1", "node-2"):
        lab.restart_speaker(node)
        wait_until(lambda node=node: lab.status(node))
        assert lab.check(calls) == first
        lab.check(lab.open_calls(pods))


def test_pods_nodes_and_cluster_ips_see_the_pod_and_other_pods_leave_as_before(lab):
    (pod,) = lab.start_pods(["node-1"])
    near, far = (lab.pods.start(f"other-{node}", node, "other") for node in NODES[:2])
    places = {near.netns: near.addresses, far.netns: far.addresses}
    places |= {lab.lan.nodes[node].netns: addresses_of(lab, node) for node in NODES[:2]}
    for number, (namespace, addresses) in enumerate(places.items()):
        serve(lab, f"inside-{number}", namespace, addresses)
    node, hook = lab.lan.nodes[pod.node].netns, "type nat hook prerouting priority dstnat"  # as kube-proxy
    rules = (
        f"{family} daddr {cluster_ip} dnat {family} to {address}"
        for family, cluster_ip, address in zip(("ip", "ip6"), CLUSTER_IPS, far.addresses, strict=True)
    )
    netns.nft(node, f"table inet services {{ chain cluster {{ {hook}; {'; '.join(rules)}; }}; }}")
    lab.cleanup.callback(netns.nft, node, "delete table inet services")

    for pair in (*places.values(), CLUSTER_IPS):
        assert tuple(lab.source(pod, server) for server in pair) == pod.addresses
    assert [lab.source(pod, server) for server in SERVER] == lab.vips["mail"]
    assert [lab.source(near, server) for server in SERVER] == addresses_of(lab, near.node)


def test_a_second_annotation_limits_the_destinations(lab):
    lab.cluster.kubelet.annotate("mail", {EGRESS_ANNOTATION: "true", EGRESS_TO_ANNOTATION: ", ".join(SERVER)})
    (pod,) = lab.start_pods(["node-1"])
    assert [lab.source(pod, server) for server in SERVER] == lab.vips["mail"]
    assert [lab.source(pod, server) for server in NARROW_SERVER] == addresses_of(lab, pod.node)


def test_the_only_sending_node_keeps_source_ports_and_its_flows_survive_when_another_joins(lab):
    lab.move("node-1", "sip")
    pods = lab.start_pods(["node-2"], "sip")
    calls = lab.open_calls(pods, 10)
    calls += [lab.call(pods[0], server, "UDP", source_port=SIP_PORT) for server in SERVER]
    first = lab.check(calls)
    assert [answer.port for answer in first.values()] == [call.source_port for call in calls]

    pods += lab.start_pods(["node-3"], "sip")
    lab.check(lab.open_calls(pods, 10))
    assert lab.check(calls) == first


def test_a_udp_flow_from_before_the_annotation_gets_the_address_and_tcp_stays(lab):
    pod = lab.pods.start("early", "node-1", "mail")  # name, node, Service; egress is still off
    tcp, udp = (lab.open_calls([pod], protocols=[each]) for each in ("TCP", "UDP"))
    first = ask(tcp + udp, PATIENCE)
    assert {answer.address for answer in first.values()} == set(addresses_of(lab, pod.node))
    lab.switch_on()
    for attempt in eventually():
        with attempt:
            lab.check(udp)
    assert ask(tcp, PATIENCE) == {call: first[call] for call in tcp}


def test_a_pod_behind_another_address_of_its_node_sees_the_pod(lab):
    (pod,), far = lab.start_pods(["node-1"]), lab.pods.start("far", "node-2", "other")
    address, next_hop = "10.244.77.9", "172.30.0.77"  # in no podCIDR, and in no Node object
    netns.ip(far.netns, f"address add {address}/32 dev eth0")
    for node, command in (
        (far.node, f"address add {next_hop}/32 dev eth0"),
        (far.node, f"route add {address} dev {far.interface}"),
        (pod.node, f"route add {address} via {next_hop}"),
    ):
        netns.ip(lab.lan.nodes[node].netns, command)
        lab.cleanup.callback(netns.ip, lab.lan.nodes[node].netns, command.replace(" add ", " del "))
    serve(lab, "far", far.netns, [address])
    for attempt in eventually():
        with attempt:
            (answer,) = ask([lab.call(pod, address)], 1).values()
            assert answer.address == pod.addresses[0]


@pytest.mark.long
def test_a_rolling_upgrade_and_a_rollback_end_no_connection(lab, tmp_path):
    old, new = releases.programs(releases.RELEASES[-1], tmp_path), lab.cluster.programs  # what speakers run
    lab.cleanup.callback(setattr, lab.cluster, "programs", new)
    lab.cluster.programs = old
    for node in NODES:
        lab.restart_speaker(node)
    lab.settle()
    pods = lab.start_pods()
    answers = lab.check(lab.open_calls(pods, 3))

    for programs in (new, old, new):
        lab.cluster.programs = programs
        for pod in pods:
            lab.restart_speaker(pod.node)
            lab.settle()
            lab.wait_for(pod, "pods")
            assert lab.check(list(answers)) == answers
            for _ in range(300):  # so that the next flows get the source ports that are reserved for bursts
                with Call(pod, SERVER[0], "UDP") as call:
                    call.send()
            answers |= lab.check(lab.open_calls([pod], 3))


@pytest.mark.long
def test_new_connections_work_while_the_owners_new_speaker_is_held_back(lab, tmp_path):
    """The owner's BPF program forwards replies by source port, and learns no new ports without a speaker."""
    new = lab.cluster.programs
    lab.cleanup.callback(setattr, lab.cluster, "programs", new)
    lab.cluster.programs = releases.programs(releases.RELEASES[-1], tmp_path)
    for node in NODES:
        lab.restart_speaker(node)
    owner = lab.settle()
    pods = lab.start_pods()
    lab.check(lab.open_calls(pods))
    for attempt in eventually():
        with attempt:
            for node in NODES:
                (service,) = lab.status(node)["egress"]["services"]
                assert min(each["ports"] for each in service["addresses"]) >= FAIR_SHARE

    lab.cluster.programs = new
    lab.stop_speaker(owner)
    upgraded = [pod for pod in pods if pod.node != owner]
    try:
        for pod in upgraded:
            lab.restart_speaker(pod.node)
            lab.wait_for(pod, "pods")
        held_until = time.monotonic() + HOLD_BACK_TIME
        while time.monotonic() < held_until:
            with ExitStack() as calls:
                lab.check([calls.enter_context(Call(pod, at, "TCP")) for pod in pods for at in SERVER * 10])
            time.sleep(0.2)
    finally:
        lab.cluster.start_speaker(owner)
    lab.settle()
    lab.check(lab.open_calls(pods, 3))


@pytest.mark.parametrize("has_pod", [True, False], ids=["the owner has a pod", "it is the first pod"])
@pytest.mark.variants
def test_a_nodes_first_pod_connects_while_the_owner_has_no_speaker(lab, has_pod):
    owner = lab.settle()
    others = [node for node in NODES if node != owner]
    lab.switch_on()
    answers = lab.check(lab.open_calls(lab.start_pods([owner] if has_pod else []), 3))
    lab.stop_speaker(owner)
    lab.cleanup.callback(lab.cluster.start_speaker, owner)

    pods = lab.start_pods(others[:1])
    lab.settle(lambda node: node != owner, nodes=others)
    lab.check(lab.open_calls(pods, 3))
    assert lab.check(list(answers)) == answers


@pytest.mark.long
def test_a_new_speaker_inherits_ports_that_the_owner_has_missed(lab):
    """The speaker before it has claimed them just as the owner's speaker stopped."""
    owner = lab.settle()
    node, third = (each for each in NODES if each != owner)
    lab.switch_on()
    lab.stop_speaker(owner)
    lab.cleanup.callback(lab.cluster.start_speaker, owner)
    lab.stop_speaker(node)
    pod = lab.pods.start("late", node, "mail")
    claims = format_claims({ip_address(vip): Claim(1, CATCH_ALL) for vip in lab.vips["mail"]})
    lease = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases/{speaker_object_name(node)}"
    lab.cluster.kubelet.api.merge(lease, {"metadata": {"annotations": {EGRESS_PORTS_ANNOTATION: claims}}})

    lab.cluster.start_speaker(node)
    lab.wait_for(pod, "pods")
    lab.settle(lambda each: each != owner, nodes=(node, third))
    lab.check(lab.open_calls([pod], 3))


@pytest.mark.long
def test_nothing_stays_without_the_annotation_or_the_flag(lab):
    pods = lab.start_pods(NODES[:2])
    assert [lab.has_rules(node) for node in NODES] == [True, True, False]
    calls = lab.open_calls(pods, protocols=["UDP"])
    lab.check(calls)
    lab.cluster.kubelet.annotate("mail", {EGRESS_ANNOTATION: None})
    lab.wait_for_no_rules()
    for attempt in eventually():
        with attempt:
            for call, answer in ask(calls, PATIENCE).items():
                assert answer.address in addresses_of(lab, call.pod.node)

    lab.switch_on()  # either setting below turns egress off on one node
    for pod, change in zip(pods, ({"CRIER_EGRESS": "false"}, {"CRIER_REMOVE_BPF": "true"}), strict=True):
        lab.wait_for(pod, "pods")
        lab.cleanup.callback(lab.restart_speaker, pod.node)
        lab.restart_speaker(pod.node, **change)
        lab.wait_for_no_rules([pod.node])
        assert [lab.source(pod, server) for server in SERVER] == addresses_of(lab, pod.node)
