"""Tests how the BPF program forwards replies to pods that send from a VIP (egress).

Node a owns the VIP (one of each IP version), whose Service has `PORT`.  Each node claims blocks of 256 source
ports.  `lan` carries frames between the real programs of a, b and c.  `send(packet, node)`, by default to a,
returns (ends_at, hops, frame): the node whose kernel gets the packet, and receiver and TTL (a `Signal`) of
each frame between nodes.  `TAKE` means "serve this".  A *search* asks the peers in turn for an unknown flow.
`connections`, `streams` and `recent` are the maps of flows.  `transmit` runs the egress program, and returns
its verdict; `GO_ON` lets the packet pass.  `ip_to(vip, ttl)` and `ip_from(vip)` are IP headers between the
VIP and a remote host.  `connect` opens a client's TCP connection to `PORT`, and its `node` serves it.
"""

from __future__ import annotations

import pytest
from scapy.layers.inet import ICMP, TCP, UDP, fragment
from scapy.layers.inet6 import (
    ICMPv6DestUnreach,
    ICMPv6EchoReply,
    ICMPv6EchoRequest,
    IPv6ExtHdrFragment,
    fragment6,
)

from crier.kube.model.addresses import parse_address
from crier.kube.model.service import ServicePort
from speaker.features.egress.claims import PublishedClaims
from speaker.features.egress.sources import Sources
from speaker.features.egress.steering import plan_steering
from speaker.features.persistence import contents
from speaker.features.persistence.kernel.keys import PROTOCOLS, address_key
from speaker.features.persistence.kernel.layout import FlowKey, Signal
from tests.speaker.features.egress.builders import leases
from tests.speaker.features.persistence.offline_lan import DROP, GO_ON, MACS, make_frame
from tests.speaker.features.persistence.packets import both_versions, ip_from, ip_to
from tests.speaker.features.persistence.programs import PORT, VIPS

pytestmark = pytest.mark.root
OF_B, OF_C = 0x2000, 0x3000  # the first port in a block of each node
PODS = {VIPS[0]: "10.244.1.2", VIPS[1]: "fd00:244::2"}  # the pod that must be SNATed to each VIP


def claim(*ports, rest=False):
    """Return a Lease's claim of the blocks with these ports.  `rest`: and of all unclaimed blocks."""
    blocks = sum(1 << port // 256 for port in ports) | rest << 256
    return ",".join(f"{vip}=1/{blocks:x}/0" for vip in VIPS)  # serial number / held / requested blocks


def steer(nodes, **texts):
    """Write into these nodes' maps where replies go.  `texts`: each node's claim; none turns egress off."""
    addresses, claims = [parse_address(vip) for vip in VIPS], PublishedClaims()
    claims.update(leases(**texts))
    # Each VIP's Service listens on `PORT` by TCP and UDP, and its pods may also send from that UDP port.
    ports = frozenset({ServicePort("TCP", PORT), ServicePort("UDP", PORT)})
    sources = Sources((), dict.fromkeys(addresses, ports), dict.fromkeys(addresses, frozenset({PORT})))
    steering = plan_steering(sources, claims, set(), map(parse_address, PODS.values() if texts else ()))
    for node in nodes:
        entries = {"senders": steering.senders, "untranslated": steering.untranslated}
        inputs = contents.PortInputs(node.services.ports, balanced={}, tables={}, egress_ports=steering.ports)
        node.program.write(entries | {"ports": contents.list_ports(inputs)})


@pytest.fixture
def lan(lan):
    steer(lan.nodes.values(), b=claim(OF_B), c=claim(OF_C, PORT))
    yield lan
    steer(lan.nodes.values())


def list_replies(vip, port):
    is_ipv6 = ":" in vip
    ping = ICMPv6EchoRequest(id=port) if is_ipv6 else ICMP(id=port)
    error = ICMPv6DestUnreach() if is_ipv6 else ICMP(type=3, code=3)
    return [
        ip_to(vip) / TCP(sport=25, dport=port, flags="SA"),
        ip_to(vip) / TCP(sport=25, dport=port, flags="A"),
        ip_to(vip) / UDP(sport=53, dport=port),
        ip_to(vip) / (ICMPv6EchoReply(id=port) if is_ipv6 else ICMP(type=0, id=port)),
        *(ip_to(vip) / error / bytes(ip_from(vip) / sent) for sent in (UDP(sport=port, dport=53), ping)),
    ]


@both_versions
def test_each_reply_goes_to_the_node_of_its_port_without_a_search(lan, vip):
    for node, port in (("b", OF_B), ("c", OF_C + 255)):
        for reply in list_replies(vip, port):
            assert lan.send(reply)[:2] == (node, [(node, Signal.TAKE)]), reply.summary()
            assert lan.send(reply, node)[:2] == (node, [])
    assert not any(
        node.read(name) for node in lan.nodes.values() for name in ("connections", "streams", "recent")
    )


@both_versions
def test_all_fragments_of_a_reply_follow_the_first(lan, vip):
    for whole in list_replies(vip, OF_C)[2:4]:  # the UDP datagram and the echo reply
        if ":" in vip:
            pieces = fragment6(
                ip_to(vip) / IPv6ExtHdrFragment(id=whole.payload.name == "UDP") / whole.payload / bytes(3000),
                1280,
            )
        else:
            pieces = fragment(whole / bytes(3000), 1200)
        assert [lan.send(each).ends_at for each in pieces] == ["c"] * 3


@both_versions
def test_clients_of_the_service_stay_with_the_owner(lan, vip):
    assert lan.connect(vip).node == "a"
    assert lan.send(ip_to(vip) / UDP(sport=7, dport=PORT)).ends_at == "a"  # although c claims PORT's block


@both_versions
def test_a_flow_from_the_udp_port_of_the_service_outlasts_a_second_node(lan, vip):
    """While only c has a claim, c gets new UDP flows to `PORT`.  Such a flow stays when b claims, too."""
    datagram = ip_to(vip) / UDP(sport=PORT, dport=PORT)
    steer(lan.nodes.values(), c=claim(rest=True))
    assert lan.send(datagram).ends_at == lan.send(ip_to(vip) / UDP(dport=51820)).ends_at == "c"
    assert lan.connect(vip).node == "a"
    steer(lan.nodes.values(), b=claim(OF_B), c=claim(PORT))
    assert lan.send(datagram).ends_at == "c"


@both_versions
def test_a_reply_that_came_before_the_claim_does_not_tie_its_flow_to_the_owner(lan, vip):
    segment = ip_to(vip) / TCP(sport=25, dport=0x4000, flags="A")
    assert [lan.send(segment).ends_at for _ in range(3)] == ["a"] * 3
    steer(lan.nodes.values(), c=claim(0x4000))
    assert lan.send(segment).ends_at == "c"


@both_versions
def test_nodes_that_disagree_pass_no_frame_back(lan, vip):
    steer([lan["c"]], b=claim(OF_C))  # only c believes that the port is b's
    assert lan.send(list_replies(vip, OF_C)[1]).hops == [("c", Signal.TAKE)]


@both_versions
def test_an_owner_without_egress_finds_the_node_by_its_search(lan, vip):
    steer([lan["a"]])
    assert lan.send(list_replies(vip, OF_C)[1]).ends_at == "c"


@both_versions
def test_a_reply_that_no_pod_wants_does_not_return_to_the_lan(lan, vip):
    reply = list_replies(vip, OF_C)[2]
    assert lan.send(reply, "c").ends_at == "c"
    assert lan["c"].transmit(ip_to(vip, 63) / reply.payload) == DROP  # the kernel routes it on, with TTL 63


@both_versions
def test_the_flows_of_pods_take_no_entries(lan, vip):
    assert lan["c"].transmit(ip_from(vip) / TCP(sport=OF_C, dport=25, flags="S")) == GO_ON
    assert not lan["c"].read("recent")


@both_versions
def test_the_program_notes_a_pod_whose_packet_leaves_without_snat(lan, vip):
    syn, node = ip_from(vip) / TCP(flags="S"), lan["c"]
    syn.src = PODS[vip]
    # Unlike `transmit`, this sends a packet to another node, without routing it.  That does not count.
    node.program.copies[0].egress.run(make_frame(syn, MACS["b"], node.mac))
    assert node.program.take_untranslated() == {}
    assert node.transmit(syn) == GO_ON
    ((pod, flow),) = node.program.take_untranslated().items()
    # The result has one flow for each such pod, and is cleared.  Its field `vip` is the packet's destination.
    assert (pod, flow.client, flow.vip) == (address_key(syn.src), pod, address_key(syn.dst))
    assert node.program.take_untranslated() == {}


@both_versions
def test_the_program_tells_a_reply_from_an_icmp_error(lan, vip):
    syn_ack, node = ip_to(vip) / TCP(sport=587, dport=OF_C, flags="SA"), lan["c"]
    flow = FlowKey(
        address_key(syn_ack.src), address_key(vip), (587).to_bytes(2), OF_C.to_bytes(2), PROTOCOLS["TCP"]
    )
    error = ICMPv6DestUnreach() if ":" in vip else ICMP(type=3, code=1)
    node.receive(make_frame(ip_to(vip) / error / ip_from(vip) / TCP(sport=OF_C, dport=587), node.mac))
    assert node.program.find_reply(flow).is_icmp_error  # the last packet that came for this flow
    node.receive(make_frame(syn_ack, node.mac))
    reply = node.program.find_reply(flow)
    assert (reply.is_icmp_error, reply.tcp_flags) == (False, syn_ack[TCP].flags)
