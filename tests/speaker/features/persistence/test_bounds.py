"""Shows that a packet causes a bounded number of frames, whatever the maps contain.

`OfflineLan` carries frames between the real BPF programs of the nodes a, b and c, without a network.  Its
trace has the `hops` as (receiver, TTL), and the place where the packet ends.  A node *searches* for an
unknown flow by forwarding the packet to its peers in turn, with a `Signal` as its TTL: ASK in a first round
that begins at a guessed node, ASK_LAST in a second, NO as the reply, and TAKE for "serve this".  A
`stray_segment` belongs to no connection.  `NO_INTERFACE` is the nodes' fake interface index.
"""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from scapy.layers.inet import UDP

from speaker.features.persistence.kernel.keys import address_key, index_key, port_key
from speaker.features.persistence.kernel.layout import (
    Block,
    BlockKey,
    Bound,
    Order,
    Peer,
    PeerKey,
    Port,
    Signal,
    Vip,
)
from speaker.features.persistence.kernel.node_ids import NO_NODE, node_id
from tests.speaker.features.persistence.offline_lan import (
    CLIENT_MAC,
    MACS,
    NO_INTERFACE,
    OfflineLan,
    make_frame,
    open_offline_nodes,
)
from tests.speaker.features.persistence.packets import ip_to, stray_segment, too_big
from tests.speaker.features.persistence.programs import NODES, PORT, VIPS

pytestmark = pytest.mark.root
MOST_FRAMES = 2 * (2 * Bound.MAX_ASKED + 1) + 1
"""A question and its NO for the guess, and in both rounds for up to `MAX_ASKED` nodes; then one TAKE."""
IDS = [node_id(name) for name in (*NODES, "d")]
TABLE = b"shares!!"

ids = st.sampled_from([*IDS, NO_NODE])
macs = st.sampled_from([*MACS.values(), CLIENT_MAC])


@pytest.fixture(scope="module")
def offline_nodes():
    """Not the shared ones, because these tests fill the maps with random entries."""
    with open_offline_nodes() as nodes:
        yield nodes


@st.composite
def maps(draw):
    """Any entries for one node.  Lists repeat nodes and name the node itself, and MAC addresses are wrong.

    `members` maps MAC addresses to nodes.  A `Peer` is (MAC address, replies, takes new flows).  `orders` has
    the order of a search.  A `Block` has the first and second choice for 16 hashes of new flows, and a `Port`
    is (name of its table of blocks, rate limit, the table's rows, flags).  A `Vip` is (former owner, flags).
    """
    right = {mac: node_id(name) for name, mac in MACS.items()}
    peers = {node: Peer(mac, 1, 1) for mac, node in right.items()}
    peers |= draw(
        st.dictionaries(
            ids, st.tuples(macs, st.booleans(), st.booleans()).map(lambda row: Peer(*row)), max_size=2
        )
    )
    order = draw(st.lists(ids, max_size=8)) * draw(st.sampled_from([1, 8]))
    block = Block(draw(ids) * 16, draw(ids) * 16)
    port = Port(TABLE, 0, draw(st.sampled_from([0, 16])), draw(st.integers(0, 3)))
    return {
        "members": right | draw(st.dictionaries(macs, ids, max_size=2)),
        "peers": {PeerKey(node, NO_INTERFACE).pack(): peer.pack() for node, peer in peers.items()},
        "orders": {index_key(NO_INTERFACE): Order(b"".join(order)).pack()},
        "shares": {BlockKey(TABLE, 16, 0).pack(): block.pack()},
        "ports": {port_key(vip, kind, PORT): port.pack() for vip in VIPS for kind in ("TCP", "UDP")},
        "vips": {address_key(vip): Vip(draw(ids), draw(st.integers(0, 7))).pack() for vip in VIPS},
    }


def make_packet(kind, vip, ttl):
    if kind == "error":
        return too_big(vip, 9)  # ICMP, about the client's port 9
    return ip_to(vip, ttl) / UDP(sport=9, dport=PORT) if kind == "UDP" else stray_segment(vip, kind, ttl, 9)


# TCP flags or another kind, VIP, TTL, receiving node, sender's MAC address.
packets = st.tuples(
    st.sampled_from(["A", "S", "R", "UDP", "error"]),
    st.sampled_from(VIPS),
    st.sampled_from([64, 1, *Signal]),
    st.sampled_from(NODES),
    macs,
)
REPEATING = {"orders": {index_key(NO_INTERFACE): Order(b"".join(IDS[:3] * 21)).pack()}}  # 63 entries


@settings(max_examples=80, suppress_health_check=[HealthCheck.too_slow])
@given(st.tuples(maps(), maps(), maps()), st.lists(packets, min_size=1, max_size=6))
@example((REPEATING,) * 3, [("A", VIPS[0], 64, "a", CLIENT_MAC)])
def test_the_frames_for_one_packet_are_bounded_whatever_the_maps_contain(offline_nodes, contents, sent):
    lan = OfflineLan(offline_nodes)
    lan.reset()
    for node, entries in zip(offline_nodes, contents, strict=True):
        node.program.write(entries)
    for kind, vip, ttl, receiver, sender in sent:
        trace = lan.deliver(make_frame(make_packet(kind, vip, ttl), MACS[receiver], sender))
        assert len(trace.hops) <= MOST_FRAMES
        # No list here has more than three nodes that exist.
        assert len(trace.hops) <= 2 * (2 * len(NODES) + 1) + 1


@pytest.mark.parametrize("vip", VIPS)
def test_a_search_ends_at_a_booting_node_that_routes_the_frame_back(offline_nodes, vip):
    """It has no program yet.  Its kernel lowers the TTL by one, which turns ASK_LAST into NO."""
    lan = OfflineLan(offline_nodes)
    lan.reset()
    # A connection may be on a silent node, so a asks c, too, and resets nothing without its reply.
    lan["a"].set_peers(offline_nodes, silent="c")
    segment = stray_segment(vip)
    for _ in range(2):  # a retransmission must not cause a reset either
        trace = lan.send(segment, "a", booting="c")
        assert (trace.ends_at, trace.hops[-1]) == ("dropped", ("c", Signal.ASK_LAST))

    assert lan.send(segment, "a").ends_at == "a", "its program runs now, and does not have the connection"
