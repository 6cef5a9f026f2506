"""Tests the lab's client: its statistics, its frames (with scapy), and the whole process on a LAN.

The client measures outages: it sends UDP probes, HTTP requests and ARP or NDP requests to each VIP, and logs
which nodes reply to each attempt.  A `Claim` is a frame which says that an IP address is at a MAC address.
The client rotates the source addresses of its ARP and NDP requests; `source_number` selects one.
`AttemptLog(0.1)` counts an attempt as lost after 0.1 s, and `decide(now)` finalizes the attempts that are
due.  A `Segment` is a period in which the same nodes reply.
"""

from __future__ import annotations

import json
import random
import time
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, ICMPv6NDOptSrcLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from crier_cli.measuring.segment import Segment
from lab import frames
from lab.client.attempts import Attempt, AttemptLog, Summary, count_moves, summarize
from lab.client.connections import COUNT
from lab.client.prober import ConnectionCounts, ProbedVip, Prober
from lab.client.queries import ProbeTarget, decode_reply
from lab.host import netns
from lab.lan import Host
from lab.node.datapath import Backend, Frontend, render
from lab.services import CATALOGUE
from tests.lab.lans import inside, open_lan, start_backend
from tests.tools.waiting import PATIENCE, eventually

VIP4 = IPv4Address("172.30.0.200")
VIP6 = IPv6Address("fd00:c71e:7::200")
MAC = "02:c7:1e:07:00:0b"


# ------------------------------------------------------------------------------------- arithmetic


def _attempts(pattern: str, interval: float = 0.005) -> list[Attempt]:
    """Return an attempt for each character.  After 1 ms, `.` node a answers, `b` b, `+` both, `x` none."""
    who = {".": ("a",), "b": ("b",), "+": ("a", "b"), "x": ()}
    return [
        Attempt(n * interval, None if c == "x" else n * interval + 0.001, who[c])
        for n, c in enumerate(pattern)
    ]


def _summary(pattern: str) -> Summary:  # `outage` and `shared` are the longest such times, in seconds
    return summarize(_attempts(pattern), len(pattern) * 0.005)


def test_an_outage_runs_from_the_first_lost_probe_to_the_next_answer() -> None:
    result = _summary("...xxxx...x..")
    assert (result.sent, result.lost) == (13, 5)
    assert result.outage == pytest.approx(4 * 0.005 + 0.001)
    assert result.outage_at == pytest.approx(0.015)
    assert result.last_lost_at == pytest.approx(0.05)
    assert result.recovered


def test_nothing_lost_is_no_outage_and_nothing_sent_is_no_recovery() -> None:
    assert _summary("....").outage == 0.0
    assert _summary("....").outage_at is None
    assert not _summary("").recovered


def test_an_outage_without_an_end_counts_to_the_end_of_the_window() -> None:
    result = _summary("..xxx")
    assert result.outage == pytest.approx(0.015)
    assert not result.recovered


def test_two_owners_are_counted_as_long_as_they_overlap() -> None:
    assert _summary("..++..").shared == pytest.approx(0.010)
    assert _summary("..bb..").shared == 0.0
    assert _summary("...+++").shared == pytest.approx(0.015)
    assert _summary(".bb.").responders == ("a", "b")


@given(st.text(alphabet=".bx+", max_size=60))
def test_a_summary_never_contradicts_itself(pattern: str) -> None:
    result = _summary(pattern)
    assert result.lost == pattern.count("x")
    assert (result.outage == 0) == (result.lost == 0)
    assert result.recovered == (pattern != "" and not pattern.endswith("x"))
    longest = max(map(len, pattern.replace("b", ".").replace("+", ".").split(".")))
    assert result.outage <= longest * 0.005 + 0.001 + 1e-9
    assert result.outage >= (longest - 1) * 0.005 - 1e-9


@given(st.lists(st.tuples(st.floats(0.0, 0.3), st.sampled_from("ab")), max_size=40), st.integers(0, 2**32))
def test_a_log_has_the_same_result_for_any_order_of_answers(
    answers: list[tuple[float, str]], seed: int
) -> None:
    log = AttemptLog(0.1)
    events = [(n * 0.005, "sent", n, "") for n in range(len(answers))]
    events += [(n * 0.005 + delay, "answer", n, who) for n, (delay, who) in enumerate(answers)]
    for at, what, number, who in sorted(events, key=lambda event: event[0]):
        if what == "sent":
            assert log.send(at) == number
        else:
            log.record_reply(number, at, who)
        if random.Random(seed + number).random() < 0.3:
            log.decide(at)
    log.decide(1e9)
    in_time = sum(n * 0.005 + delay - n * 0.005 <= 0.1 for n, (delay, _) in enumerate(answers))
    result = log.summary(0.0, 1e9)
    assert result.sent == len(answers)
    assert result.lost == len(answers) - in_time == log.late
    for left, right in zip(list(log.segments), list(log.segments)[1:], strict=False):
        assert left.end == right.start, "segments leave no gap"
        assert left.responders != right.responders, "and differ from their neighbors"


def test_a_log_forgets_the_oldest_and_ignores_unknown_numbers() -> None:
    """Attempt n is sent at time n.  `record_reply(n, time, node)` returns whether the reply counts."""
    log = AttemptLog(0.1, capacity=4)
    for n in range(10):
        log.send(n * 1.0)
    assert not log.record_reply(0, 9.0, "a"), "forgotten"
    assert not log.record_reply(10, 9.0, "a"), "never sent"
    assert log.record_reply(9, 9.05, "a")
    assert not log.record_reply(8, 9.05, "a"), "too late"
    log.decide(100.0)
    assert log.summary(0, 100).sent == 4  # only as many as `capacity`


@pytest.mark.parametrize(
    ("responders", "moves"),
    [
        (["a", "", "a"], 0),
        (["a", "b", "a"], 1),
        (["a", "ab", "b", "", "b", "a"], 1),
        (["b", "bc", "a", "b"], 2),  # c, and b's return; the first segment is no move
    ],
)
def test_a_move_is_counted_when_a_node_other_than_the_home_node_begins_to_answer(
    responders: list[str], moves: int
) -> None:
    segments = [Segment(float(n), n + 1.0, tuple(nodes)) for n, nodes in enumerate(responders)]
    assert count_moves(segments, "a") == moves  # a is the home node


def test_newest_finds_the_last_attempt_number_with_a_remainder() -> None:
    log = AttemptLog(0.1)
    assert log.newest(64, 3) is None  # (divisor, remainder)
    for n in range(70):
        log.send(float(n))
    assert log.newest(64, 3) == 67
    assert log.newest(64, 6) == 6


# ----------------------------------------------------------------------------------------- frames


@given(st.ip_addresses(network="10.0.0.0/8"), st.integers(0, frames.SOURCE_COUNT - 1))
def test_scapy_reads_our_arp_question(address: IPv4Address, source_number: int) -> None:
    packet = Ether(frames.encode_request(address, source_number))
    assert packet.dst == frames.BROADCAST
    arp = packet[ARP]
    assert (arp.op, arp.pdst, arp.hwsrc) == (1, str(address), frames.ARP_SOURCE_MAC)
    answer = Ether(src=MAC, dst=arp.hwsrc) / ARP(
        op=2, hwsrc=MAC, psrc=address, hwdst=arp.hwsrc, pdst=arp.psrc
    )
    assert frames.decode(bytes(answer)) == frames.Claim(address, MAC, source_number, gratuitous=False)


@given(st.ip_addresses(network="fd00::/8"), st.integers(0, frames.SOURCE_COUNT - 1))
def test_scapy_reads_our_solicitation(address: IPv6Address, source_number: int) -> None:
    packet = Ether(frames.encode_request(address, source_number))
    group = IPv6Address(packet[IPv6].dst)
    assert packet.dst == "33:33:" + ":".join(f"{octet:02x}" for octet in group.packed[12:])
    assert IPv6Address(packet[ICMPv6ND_NS].tgt) == address
    assert packet[ICMPv6NDOptSrcLLAddr].lladdr == frames.ARP_SOURCE_MAC
    checksum = packet[ICMPv6ND_NS].cksum
    del packet[ICMPv6ND_NS].cksum
    assert Ether(bytes(packet))[ICMPv6ND_NS].cksum == checksum
    advertisement = (
        Ether(src=MAC, dst=frames.ARP_SOURCE_MAC)
        / IPv6(src="fe80::1", dst=packet[IPv6].src, hlim=255)
        / ICMPv6ND_NA(R=0, S=1, O=1, tgt=str(address))
        / ICMPv6NDOptDstLLAddr(lladdr=MAC)
    )
    assert frames.decode(bytes(advertisement)) == frames.Claim(address, MAC, source_number, gratuitous=False)


@pytest.mark.parametrize("operation", [1, 2])
def test_gratuitous_arp_of_both_kinds_is_recognised(operation: int) -> None:
    frame = Ether(src=MAC, dst=frames.BROADCAST) / ARP(
        op=operation, hwsrc=MAC, psrc=str(VIP4), pdst=str(VIP4)
    )
    assert frames.decode(bytes(frame)) == frames.Claim(VIP4, MAC, None, gratuitous=True)


def test_an_unsolicited_advertisement_is_recognised_and_a_bad_one_refused() -> None:
    frame = (
        Ether(src=MAC, dst="33:33:00:00:00:01")
        / IPv6(src="fe80::1", dst="ff02::1", hlim=255)
        / ICMPv6ND_NA(R=0, S=0, O=1, tgt=str(VIP6))
        / ICMPv6NDOptDstLLAddr(lladdr=MAC)
    )
    good = bytes(frame)
    assert frames.decode(good) == frames.Claim(VIP6, MAC, None, gratuitous=True)
    with pytest.raises(frames.BadFrame, match="checksum"):
        frames.decode(good[:-1] + bytes([good[-1] ^ 1]))
    routed = frame.copy()
    routed[IPv6].hlim = 64
    with pytest.raises(frames.BadFrame, match="router"):
        frames.decode(bytes(routed))


def test_another_hosts_query_is_no_claim() -> None:
    assert frames.decode(frames.encode_request(VIP4, 0)) is None
    assert frames.decode(frames.encode_request(VIP6, 0)) is None


@given(st.binary(max_size=120), st.sampled_from([b"", b"\x08\x06", b"\x86\xdd"]))
def test_any_bytes_decode_or_raise_bad_frame(data: bytes, ethertype: bytes) -> None:
    with suppress(frames.BadFrame):
        frames.decode(bytes(12) + ethertype + data if ethertype else data)


@given(st.binary(max_size=100) | st.from_type(dict).map(lambda d: json.dumps(d, default=str).encode()))
def test_any_datagram_is_an_answer_or_a_value_error(data: bytes) -> None:
    with suppress(ValueError):
        number, node, waited = decode_reply(data)
        assert isinstance(number, int)
        assert isinstance(node, str)
        assert isinstance(waited, float)


def test_a_backends_answer_has_its_node_its_delay_and_the_probes_first_64_bytes() -> None:
    from lab.node.backend import encode_udp_reply

    # The arguments: node, Service, the probe (its number), the delay, and the probe's source.
    assert decode_reply(encode_udp_reply("node-1", "default/web", b"123", 0.25, "10.0.0.1 9")) == (
        123,
        "node-1",
        0.25,
    )
    assert len(encode_udp_reply("node-1", "default/web", b"1" * 5000, 1e9, "10.0.0.1 9")) < 200


def test_a_target_has_a_family() -> None:
    assert ProbeTarget.parse('{"address": "fd00::1", "udp": 8000, "tcp": null}').family == 10  # AF_INET6


# -------------------------------------------------------------------------------- the whole process


def _own(host: Host, vip: object) -> None:
    """Add a VIP to a node's interface.  Then the node's kernel answers for it, as a speaker would."""
    address = ip_address(str(vip))
    nodad = " nodad" if address.version == 6 else ""
    netns.ip(host.netns, f"addr add {address}/{address.max_prefixlen} dev eth0{nodad}")


def _serve_locally(hosts: Iterable[Host]) -> None:
    for host in hosts:  # DNAT, as kube-proxy would do it, to the target ports of `web` and `web6`
        fronts = [
            Frontend(vip, protocol, port, (Backend(host.ipv4 if vip.version == 4 else host.ipv6, target),))
            for vip, base in ((VIP4, 8080), (VIP6, 8086))
            for protocol, port, target in (("tcp", 80, base), ("udp", 8000, base + 1000))
        ]
        netns.nft(host.netns, render(fronts))


async def _owned_by(prober: Prober, address: str, *owners: str, green: bool = True) -> None:
    """Wait until these nodes reply to ARP or NDP for a VIP and, with `green`, its traffic is served."""
    async for attempt in eventually():
        with attempt:
            state = (await prober.state())[address]
            assert state.owners == owners
            assert state.good_since is not None or not green


@pytest.mark.netns
@pytest.mark.system
@pytest.mark.long
async def test_the_client_measures_a_failover(tmp_path: Path) -> None:
    vips = (ProbedVip(CATALOGUE["web"], str(VIP4)), ProbedVip(CATALOGUE["web6"], str(VIP6)))
    with open_lan(tmp_path, 2) as (lan, _, processes):
        one, two = lan.nodes.values()
        ports = [f"--{p.protocol.lower()}={p.target}={s.service.key}" for s in vips for p in s.service.ports]
        for host in (one, two):
            start_backend(processes, host, ports)
        _serve_locally((one, two))
        for vip in (VIP4, VIP6):
            _own(one, vip)
        prober = Prober(processes, lan, vips)
        await _owned_by(prober, str(VIP6), "node-1")
        await _owned_by(prober, str(VIP4), "node-1")
        with trio.fail_after(PATIENCE):
            await prober.connected()
        steady_at = time.monotonic()
        async for attempt in eventually():  # on a busy machine, the cut could come before the next probe
            with attempt:
                assert (await prober.result(steady_at, 1e12))[0][str(VIP4)].probes.responders == ("node-1",)
        lan.cut("node-1", silent=True)  # its link stays up
        for vip in (VIP4, VIP6):
            _own(two, vip)
        for both in vips:
            await _owned_by(prober, both.address, "node-2", green=False)
        # The queries changed no neighbor cache: the client still sends to the node that is gone.
        before = (await prober.state())[str(VIP4)]
        assert before.good_since is None  # UDP probes get no replies
        assert one.mac in inside(lan.client, "ip", "neigh", "show", str(VIP4)).stdout
        inside(two, "arping", "-c", "1", "-U", "-I", "eth0", "-S", str(VIP4), str(VIP4))
        await _owned_by(prober, str(VIP4), "node-2")
        assert two.mac in inside(lan.client, "ip", "neigh", "show", str(VIP4)).stdout
        records, late = await prober.result(steady_at, 1e12)  # from then until now
        record = records[str(VIP4)]
        assert record.probes.responders == ("node-1", "node-2")  # `probes` are UDP, and `requests` HTTP
        assert 0 < record.probes.lost < record.probes.sent
        assert record.probes.recovered
        assert record.requests.lost > 0
        for each in records.values():  # `COUNT` TCP connections were open at the start, and all have ended
            assert each.connections == ConnectionCounts(open=COUNT, reset=COUNT)
        assert [who for _, who in record.announcements] == ["node-2"]
        assert record.probes.outage > record.arp_requests.outage, (
            "asking found the new owner before the cache learned"
        )
        assert late.client >= 0  # the longest scheduling delay
        assert late.backend >= 0
        segments = (await prober.segments(0.0))[str(VIP4)]
        # The nodes that replied to the UDP probes in each period; () is an outage.  After node-1's last
        # period come an outage and node-2.  On a busy machine, late replies can add further outages.
        served = [s.responders for s in segments.served]
        moved = served[max(n for n, who in enumerate(served) if who == ("node-1",)) + 1 :]
        assert moved[:2] == [(), ("node-2",)]
        # More gaps may follow, if node-2's backend is so busy that a reply comes too late.
        assert set(moved) == {(), ("node-2",)}, "a busy backend may be passed over once more"
        lan.heal("node-1")  # now both nodes have the VIPs
        await _owned_by(prober, str(VIP6), "node-1", "node-2", green=False)
        assert prober.connections is not None
        for process in (prober.process, prober.connections):  # the client's programs end with their input
            assert process.popen.stdin is not None
            process.popen.stdin.close()
            assert await process.wait(PATIENCE) == 0
            assert process.popen.stdout is not None
            process.popen.stdout.close()
