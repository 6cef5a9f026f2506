"""Shows that a node that neither owns nor serves a flow cannot harm it.  Node a is the owner.

Node a *searches* for an unknown flow by forwarding its packet to the peers in turn, and serves it if all say
NO.  `lan` carries frames between the BPF programs of a, b and c.  `send`, by default to a, returns a trace:
`ends_at` is the node that serves the packet, "dropped" by a program, or "lost" at a `silent` node.  `hops`
has receiver and TTL of each frame between nodes; the TTL is a `Signal`, with `_LAST` in a search's last
round.  `lan.connect(vip, node)` opens a connection, whose `send` takes TCP flags and a node, and whose
`reply` leaves its `node`.  `offset` is relative to the next expected byte, so a SYN has -1.  A
`stray_segment` has no connection.  A node with a small MTU *swallows* a large segment, and sends no NO.  The
search goes on at the second repeat, and ends after five repeats and 10 s; `since - 11` lets that time pass.

The UDP tests use `cluster`, the same nodes in network namespaces.  `move` makes a node the owner, and
`silence` loses the frames for nodes.  `receive(size)` and `udp_flow(vip)(size)`, which also sends, return the
node that gets a datagram.  A *spare* is a copy that the speaker holds during a search, and resends in case
the original is lost (`rescued`).  With `confirm`, a peer that serves a datagram replies with a *yes*
(`TESTED`).  `speaker_until=0`: the speaker is down.  The map `recent` has handshakes, `streams` UDP flows.
"""

from __future__ import annotations

import select
from contextlib import closing

import pytest
from scapy.layers.inet import UDP

from speaker.features.persistence import spares
from speaker.features.persistence.kernel.layout import Signal
from speaker.features.persistence.kernel.node_ids import node_id
from tests.speaker.features.persistence.nodes import wait_for_one
from tests.speaker.features.persistence.offline_lan import MACS, OfflineConnection, make_frame, read_ttl
from tests.speaker.features.persistence.packets import both_versions, ip_to, stray_segment
from tests.speaker.features.persistence.programs import PORT, VIPS
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.root
LARGE = bytes(1000)

# ------------------------------------------------------------------------------------------------- TCP


def set_search_order(lan, first, silent=""):
    """Set the order of a's search.  Node a knows that `silent` nodes do not reply, but are not dead."""
    lan["a"].set_peers(lan.nodes.values(), silent, first=first)


def catch_search(lan, connection, paused):
    """Return the search's frame that waits at a paused node.  `lan.deliver` later lets that node reply."""
    trace = connection.send(silent=paused)
    assert trace.hops[-1] == (paused, Signal.ASK_LAST)
    return trace.frame


@both_versions
@pytest.mark.parametrize("silent", ["b", ""], ids=["it is silent", "the order has changed"])
def test_a_late_no_does_not_end_a_search_whose_list_has_changed(lan, vip, silent):
    connection = lan.connect(vip, "c")
    set_search_order(lan, "bc")
    waiting_frame = catch_search(lan, connection, "b")
    set_search_order(lan, "cb", silent)
    assert lan.deliver(waiting_frame).ends_at != "a"  # a's kernel would reset the connection
    assert connection.send().ends_at == "c"


def test_a_late_no_does_not_end_a_search_that_a_later_packet_has_finished(lan):
    connection = lan.connect(VIPS[0], "c")
    set_search_order(lan, "bc")
    waiting_frame = catch_search(lan, connection, "b")
    set_search_order(lan, "bc", silent="b")
    assert connection.send(silent="b").ends_at == "c", "the connection does not wait for a bystander"
    assert lan.deliver(waiting_frame).ends_at != "a"
    assert connection.send().ends_at == "c"


def test_a_connection_that_no_node_has_is_reset_after_a_late_no(lan):
    packet = stray_segment(VIPS[0])
    set_search_order(lan, "bc")
    waiting_frame = lan.send(packet, silent="b").frame
    set_search_order(lan, "cb")
    # After the change, the first search may have missed a node.  The retransmission begins a complete one.
    assert [lan.deliver(waiting_frame).ends_at, lan.send(packet).ends_at] == ["dropped", "a"]


def test_a_connection_of_a_silent_node_is_searched_for_once(lan):
    connection = lan.connect(VIPS[0], "b")
    set_search_order(lan, "bc")
    assert connection.send().ends_at == "b"
    set_search_order(lan, "bc", silent="b")
    # Each packet ends at b.  Only the first one also goes to c and back.
    assert [len(connection.send(silent="b").hops) for _ in range(3)] == [3, 1, 1]


@both_versions
def test_a_search_passes_a_node_that_swallows_a_large_segment(lan, vip):
    connection = lan.connect(vip, "c")
    set_search_order(lan, "bc")
    assert [connection.send(data=LARGE, silent="b").ends_at for _ in range(3)] == ["lost", "lost", "c"]
    assert connection.send(data=LARGE, offset=1000, silent="b").hops == [("c", Signal.ASK)]


def test_a_swallowed_segment_that_no_node_has_gets_its_reset_in_the_end(lan):
    packet = stray_segment(VIPS[0]) / LARGE
    set_search_order(lan, "bc")
    assert {lan.send(packet, silent="b").ends_at for _ in range(9)} == {"lost"}
    lan["a"].change_flows("connections", lambda flow: flow._replace(since=flow.since - 11))
    assert lan.send(packet, silent="b").ends_at == "a"


def test_repeats_for_a_silent_node_do_not_count_as_swallowed(lan):
    """Node a is cut off from b and c, and notices that late.  The count of repeats starts over then."""
    connection = lan.connect(VIPS[0], "c")
    set_search_order(lan, "cb")
    assert {connection.send(data=LARGE, silent="bc").ends_at for _ in range(7)} == {"lost"}
    set_search_order(lan, "cb", silent="bc")
    assert connection.send(data=LARGE, silent="bc").ends_at == "lost"
    lan["a"].change_flows("connections", lambda flow: flow._replace(since=flow.since - 11))
    set_search_order(lan, "cb")
    assert connection.send(data=LARGE).ends_at == "c"


@pytest.mark.parametrize("replies", [False, True])
def test_a_node_that_has_got_only_the_syn_does_not_take_the_connection(lan, replies):
    """The client has repeated its SYN, and node c has accepted that one."""
    connection = lan.connect(VIPS[0], "c")
    assert connection.send("S", "b", offset=-1).ends_at == "b"
    if replies:
        connection.node = "b"
        connection.reply("SA")
    set_search_order(lan, "bc")
    assert connection.send(offset=100).ends_at == "dropped"  # b's handshake waits for the first 100 bytes
    lan["b"].change_flows("recent", lambda flow: flow._replace(expires=0))  # b's handshake times out
    assert connection.send(offset=100).ends_at == "c"


def test_a_node_whose_syn_ack_the_client_has_not_accepted_passes_the_connection_on(lan):
    """Both b and c have replied to a SYN.  The client's first segment acknowledges the SYN-ACK of c."""
    connection = lan.connect(VIPS[0], "c")
    assert connection.send("S", "b", offset=-1).ends_at == "b"
    connection.node = "b"
    connection.reply("SA", sequence=2_000_000_000)  # c has used 6, and the client acknowledges 7
    set_search_order(lan, "bc")
    assert connection.send().ends_at == "c"


def test_a_connection_whose_first_bytes_are_lost_goes_on_when_they_come_again(lan):
    connection = OfflineConnection(lan, VIPS[0], 9)  # from port 9, without a handshake
    connection.send("S", offset=-1)  # a segment after a gap may belong to a connection of another node
    assert [connection.send(offset=offset).ends_at for offset in (100, 0, 100)] == ["dropped", "a", "a"]


def test_the_data_in_a_syn_is_no_gap(lan):
    connection = OfflineConnection(lan, VIPS[0], 9)
    connection.send("S", offset=-1, data=bytes(100))
    assert connection.send(offset=100).ends_at == "a"


def test_repeated_keepalives_cause_no_search(lan):
    connection = lan.connect(VIPS[0], "c")
    connection.send(data=b"?", offset=-1)  # finds c.  Only repeats of large segments count as swallowed.
    assert {len(connection.send(data=b"?", offset=-1).hops) for _ in range(9)} == {1}


@pytest.mark.parametrize("listens", [False, True])
def test_a_no_goes_to_an_address_at_which_the_sender_receives(lan, listens):
    """A bond in the mode balance-tlb sends from its second port, but may accept nothing there."""
    second = b"\x02port2"  # a MAC address of node a; it is in `listening` if it has replied to a test frame
    members = lan["b"].program.maps["members"].read() | {second: node_id("a")}
    lan["b"].program.write({"members": members, "listening": {second: b""} if listens else {}})
    _, frame, _ = lan["b"].receive(make_frame(stray_segment(VIPS[0], ttl=Signal.ASK), MACS["b"], second))
    assert (frame[:6], read_ttl(frame)) == (second if listens else MACS["a"], Signal.NO)


# ------------------------------------------------------------------------------------------------- UDP


class Spares:
    """Does the speaker's work with the spares of node a, when a test says so."""

    def __init__(self, cluster):
        self.cluster, self.node = cluster, cluster["a"]
        self.sock = self.node.inside(spares.open_socket)

    def close(self):
        self.sock.close()

    def resend(self):
        """Give the waiting spares back to the program, where each counts as a NO.  Return their number."""
        wait_for_one([self.sock])
        held = spares.receive(self.sock)
        self.node.inside(lambda: spares.give_back(self.sock, held, {self.node.link.index}))
        return len(held)

    def assert_nothing_else_arrives(self, vip):
        """Send a datagram of another size, in a new flow.  It must be the next to arrive, and the last."""
        assert self.cluster.udp_flow(vip)(77) == "a"
        assert not self.cluster.has_datagram()


@pytest.fixture
def spares_of_a(cluster):
    cluster["a"].set_peers(cluster.nodes.values(), confirm=True, first="bc")
    with closing(Spares(cluster)) as made:
        yield made


@both_versions
@pytest.mark.parametrize("size", [0, 10, 1400])
@pytest.mark.parametrize("lossy", ["b", "c"])
def test_a_new_flow_survives_a_node_that_loses_its_datagram(cluster, spares_of_a, vip, size, lossy):
    sock = cluster.udp_socket(vip)
    with cluster.silence(lossy):
        sock.send(bytes(size))
        assert spares_of_a.resend() == 1
        assert cluster.receive(size) == "a"
    assert cluster["a"].counters.rescued == 1


@both_versions
def test_a_datagram_survives_if_all_other_nodes_lose_it(cluster, spares_of_a, vip):
    sock = cluster.udp_socket(vip)
    with cluster.silence("bc"):
        sock.send(b"?")
        assert (spares_of_a.resend(), spares_of_a.resend()) == (1, 1)
        assert cluster.receive(1) == "a"


@both_versions
def test_a_flow_leaves_a_node_that_has_swallowed_it_while_there_were_no_spares(cluster, spares_of_a, vip):
    sock = cluster.udp_socket(vip)
    with cluster.silence("b"):
        cluster["a"].configure(speaker_until=0)
        sock.send(b"lost")
        wait_until(lambda: cluster["a"].read("streams"))
        cluster["a"].configure(speaker_until=1 << 62)  # the speaker is back
        sock.send(b"?")
        assert spares_of_a.resend() == 1
        assert cluster.receive(1) == "a"


@both_versions
def test_each_datagram_of_a_burst_has_its_own_spare(cluster, spares_of_a, vip):
    sock = cluster.udp_socket(vip)
    with cluster.silence("b"):
        sock.send(b"A")
    sock.send(b"AAAA")
    assert cluster.receive(4) == "a"
    spares_of_a.resend()
    assert cluster.receive(1) == "a"
    spares_of_a.assert_nothing_else_arrives(vip)


@both_versions
def test_a_moved_flow_finds_its_node_behind_one_that_loses_the_datagram(cluster, spares_of_a, vip):
    cluster.move("c")
    sock = cluster.udp_socket(vip)
    sock.send(b"?")
    assert cluster.receive(1) == "c"
    cluster.move("a")
    with cluster.silence("b"):
        sock.send(b"??")
        spares_of_a.resend()
        assert cluster.receive(2) == "c"
        wait_until(lambda: [flow.node for flow in cluster["a"].read("streams").values()] == [node_id("c")])
        sock.send(b"???")
        assert cluster.receive(3) == "c"


def test_a_late_spare_follows_the_flow_that_a_later_datagram_has_found(cluster, spares_of_a):
    cluster["a"].set_peers(cluster.nodes.values(), confirm=True, first="cb")
    sock = cluster.udp_socket(VIPS[0])
    with cluster.silence("b"):
        sock.send(b"?")  # c says NO, and b loses the datagram
    for owner in "ca":  # c begins to serve the flow, and then a finds it there
        cluster.move(owner)
        sock.send(b"??")
        assert cluster.receive(2) == "c"
    wait_until(lambda: cluster["a"].read("streams"))
    spares_of_a.resend()
    assert cluster.receive(1) == "c"


@both_versions
@pytest.mark.parametrize("server", ["a", "b", "c"])
def test_a_spare_is_dropped_if_the_search_has_ended(cluster, spares_of_a, vip, server):
    cluster.move(server)
    send = cluster.udp_flow(vip)
    assert send() == server
    cluster.move("a")
    assert send(11) == server
    wait_until(lambda: cluster["a"].read("streams"))
    spares_of_a.resend()
    spares_of_a.assert_nothing_else_arrives(vip)
    assert cluster["a"].counters.rescued == 0


@both_versions
def test_the_late_no_of_a_paused_node_delivers_no_second_datagram(cluster, spares_of_a, vip):
    datagram = UDP(sport=9, dport=PORT) / b"?"
    with cluster.watch() as wire:  # sends raw frames from the client to a, optionally with a forged `source`
        with cluster.silence("b"):
            wire.send(ip_to(vip) / datagram)
            spares_of_a.resend()
            assert cluster.receive(1) == "a"
        wire.send(ip_to(vip, Signal.NO_LAST) / datagram, source=cluster["b"].mac)
    spares_of_a.assert_nothing_else_arrives(vip)


@both_versions
def test_a_flow_returns_to_a_node_that_has_lost_the_first_questions(cluster, spares_of_a, vip):
    cluster.move("c")
    sock = cluster.udp_socket(vip)
    sock.send(b"?")
    assert cluster.receive(1) == "c"
    cluster.move("a")
    with cluster.silence("c"):
        for size in (2, 3):
            sock.send(bytes(size))
            spares_of_a.resend()
            assert cluster.receive(size) == "a"
    sock.send(bytes(4))
    assert cluster.receive(4) == "c"


@both_versions
def test_a_flow_returns_to_a_slow_node_that_confirms_it_after_the_spare(cluster, spares_of_a, vip):
    datagram = UDP(sport=9, dport=PORT) / b"?"
    with cluster.watch() as wire:
        with cluster.silence("b"):
            wire.send(ip_to(vip) / datagram)
            spares_of_a.resend()
            assert cluster.receive(1) == "a"
        wire.send(ip_to(vip, Signal.TESTED) / datagram, source=cluster["b"].mac)
    wait_until(lambda: [flow.node for flow in cluster["a"].read("streams").values()] == [node_id("b")])


def test_a_forged_yes_or_spare_has_no_effect(cluster, spares_of_a):
    datagram = UDP(sport=9, dport=PORT) / b"?"
    with cluster.watch() as wire:
        wire.send(ip_to(VIPS[0], Signal.TESTED) / datagram, source=cluster["b"].mac)
        wire.send(ip_to(VIPS[0], Signal.NO_LAST) / datagram, source=cluster["a"].mac)  # as a spare
    spares_of_a.assert_nothing_else_arrives(VIPS[0])
    assert len(cluster["a"].read("streams")) == 1  # only the flow that the line above has begun


@pytest.mark.parametrize("why", ["an earlier release", "no speaker"])
def test_without_a_yes_or_a_speaker_there_is_no_spare(cluster, spares_of_a, why):
    if why == "no speaker":
        cluster["a"].configure(speaker_until=0)
    else:
        cluster["a"].set_peers(cluster.nodes.values(), confirm=False)  # peers of an earlier release
    cluster.move("c")
    send = cluster.udp_flow(VIPS[0])
    assert send() == "c"
    cluster.move("a")
    assert [send(), send()] == ["c", "c"]
    assert not select.select([spares_of_a.sock], [], [], 0)[0]


def test_a_short_frame_is_no_spare():
    assert {spares.decode(bytes(size)) for size in range(25)} == {None}  # the header has 24 bytes
