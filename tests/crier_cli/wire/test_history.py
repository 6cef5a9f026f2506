"""Runs `crier decode` on captures that scapy has built.  Hosts A and B claim the VIP, and a client asks."""

import gzip
import json
import random
import subprocess
import sys

import pytest
from scapy.layers.inet import IP, UDP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_NS, ICMPv6NDOptDstLLAddr, IPv6
from scapy.layers.l2 import ARP, CookedLinuxV2, Dot1AD, Dot1Q, Ether
from scapy.layers.vxlan import VXLAN
from scapy.utils import wrpcap

from crier_cli.main import main
from crier_cli.wire import dissect_ethernet, history, owners
from memberlist.wire import codec
from memberlist.wire.keyring import Keyring
from memberlist.wire.messages import Ping

VIP, CLIENT_IP = "192.0.2.200", "192.0.2.9"
A, B, CLIENT, ALL = "02:00:00:00:00:0a", "02:00:00:00:00:0b", "02:00:00:00:00:09", "ff:ff:ff:ff:ff:ff"


def at(time, packet):
    packet.time = time
    return packet


def ask(time, *repliers, address=VIP, source=CLIENT_IP, sender=None, requester=CLIENT):
    """Return a request, and a reply for each MAC address."""
    frames = [Ether(src=requester, dst=ALL) / ARP(op=1, hwsrc=requester, psrc=source, pdst=address)]
    frames += (
        Ether(src=sender or mac, dst=CLIENT) / ARP(op=2, hwsrc=mac, psrc=address, pdst=source)
        for mac in repliers
    )
    return [at(time + index / 1000, frame) for index, frame in enumerate(frames)]


def announce(time, mac):
    return [at(time, Ether(src=mac, dst=ALL) / ARP(op=op, hwsrc=mac, psrc=VIP, pdst=VIP)) for op in (1, 2)]


def advertise(time, mac, *, sender, solicited):
    ip = Ether(src=sender, dst=CLIENT) / IPv6(src="fd00::1", dst="fd00::9")
    return [at(time, ip / ICMPv6ND_NA(tgt="fd00::1", S=solicited) / ICMPv6NDOptDstLLAddr(lladdr=mac))]


def datagram(time, port, payload):
    return [
        at(time, Ether(src=A, dst=B) / IP(src=CLIENT_IP, dst=VIP) / UDP(sport=port, dport=port) / payload)
    ]


FAILOVER = ask(0, A) + ask(1) + ask(2) + announce(2.5, B) + ask(3, B)
GOSSIP = datagram(0, 53, b"\xff" * 20) + datagram(0, 7946, codec.encode(Ping(7, "iris1")))


@pytest.fixture
def decode(tmp_path, capsys):
    def run(frames, *flags, damage=bytes, **options):
        file = tmp_path / "capture"
        wrpcap(str(file), frames, **options)
        file.write_bytes(damage(file.read_bytes()))
        status = main(["decode", str(file), *flags])
        out, errors = capsys.readouterr()
        return status, [json.loads(line) for line in out.splitlines()] if "--json" in flags else out, errors

    return run


@pytest.mark.parametrize("options", [{}, {"nano": True, "endianness": ">"}, {"damage": gzip.compress}])
def test_a_failover_is_told(decode, options):
    status, text, errors = decode(FAILOVER, **options)
    assert (status, errors) == (0, "")
    assert text.splitlines() == [
        "ARP and NDP: 8 frames in 3.0 s from 1970-01-01 00:00:00 UTC",
        "",
        VIP,
        f"  {A}: 1 reply, 00:00:00.001",
        f"  {B}: 1 reply, 2 announcements, 00:00:02.500 until 00:00:03.001",
        f"  00:00:01.000  unanswered: 2 requests from {CLIENT_IP} until 00:00:02.000",
        f"  00:00:02.500  moved from {A} to {B}",
        "",
        f"Moved: {VIP}",
        f"Unanswered: {VIP}",
    ]


def take_turns(claim, times, interval):
    return [frame for turn in range(times) for frame in claim(turn * interval, (A, B)[turn % 2])]


CLAIMS = {
    "a handover with overlap": (
        ask(0, A) + ask(5, B, A) + announce(5.1, B) + ask(5.2, B, A) + ask(7, B),
        [B],
        0,
    ),
    "a move and its return": (ask(0, A) + announce(1, B) + announce(1.5, A) + ask(2, A), [B, A], 0),
    "moves back and forth": (take_turns(announce, 7, 5), [B, A] * 3, 0),
    "an unannounced move": (ask(0, A) + ask(0.01, B), [B], 0),
    "a stand-in": (ask(0, A) + ask(1, A, sender=B) + ask(2, A), [], 0),
    "two replies": (ask(0, A, B) + ask(5, B, A) + ask(10, A), [], 1),
    "two replies to a probe": (ask(0, A, B, source="0.0.0.0"), [], 1),
    "the owner defends itself": (ask(0, A, B) + announce(0.1, A), [], 1),
    "the former owner goes on": (ask(0, A) + announce(1, B) + ask(3, A, B), [B], 1),
    "two conflicts": (ask(0, A, B) + ask(500, A, B), [], 2),
    "announcements in turns": (take_turns(announce, 12, 0.6), [], 1),
    "replies in turns": (take_turns(ask, 6, 10), [], 1),
}


@pytest.mark.parametrize(("frames", "moves", "conflicts"), CLAIMS.values(), ids=CLAIMS)
def test_moves_are_told_from_conflicts(decode, frames, moves, conflicts):
    status, [found], _ = decode(frames, "--json")
    assert [change["mac"] for change in found["changes"]] == moves
    assert [conflict["macs"] for conflict in found["conflicts"]] == [[A, B]] * conflicts
    assert (status, found["unanswered"]) == (bool(conflicts), [])


def check(time, mac):
    return ask(time, source="192.0.2.1", requester=mac)


SILENCES = {
    "the owner's self-checks": (check(0, A) + ask(2, A) + check(4, A) + ask(6, A), []),
    "a stand-in's self-check": (ask(0, A) + check(2, B) + ask(4, A, sender=B), []),
    "the former owner asks": (ask(0, A) + announce(1, B) + check(3, A) + ask(5, B), [(1, False)]),
    "at a third port": (announce(0, A) + ask(1) + ask(2), [(2, False)]),
    "at the former owner's port": (ask(0, A) + announce(1, B) + ask(2) + ask(3), [(2, False)]),
    "the owner dies": (ask(0, A) + ask(1) + ask(2), [(2, True)]),
    "two outages": (ask(0, A) + ask(0.01) + ask(0.02, A) + ask(0.03) + ask(5, A), [(1, True), (1, True)]),
    "the capture ends first": (ask(0, A) + ask(1), []),
    "probes": (ask(0, source="0.0.0.0") + ask(2, source="0.0.0.0"), []),
}


@pytest.mark.parametrize(("frames", "expected"), SILENCES.values(), ids=SILENCES)
def test_a_request_is_unanswered_only_where_its_reply_would_show(decode, frames, expected):
    _, [found], _ = decode(frames, "--json")
    assert [(each["requests"], each["replies_visible"]) for each in found["unanswered"]] == expected


def test_the_requests_of_other_hosts_are_one_count(decode):
    _, text, _ = decode(ask(0, address="192.0.2.1") + ask(1) + ask(2))
    assert text.splitlines()[2:-1] == [f"No reply captured: 3 requests for {VIP}, 192.0.2.1"]


def tunnel(frames, vni, port=4789):
    outer = Ether(src=A, dst=B) / IP(src="10.0.0.1", dst="10.0.0.2") / UDP(sport=50000, dport=port)
    return [at(frame.time, outer / VXLAN(flags=8, vni=vni) / frame) for frame in frames]


@pytest.mark.parametrize("port", [4789, 8472])
def test_vxlan_is_read_and_its_flooded_copies_count_once(decode, port):
    _, plain, _ = decode(FAILOVER)
    assert decode(tunnel(FAILOVER * 2, 100, port)) == (0, plain.replace(VIP, f"{VIP} in VNI 100"), "")


def test_each_vni_has_its_own_history(decode):
    status, found, _ = decode(tunnel(ask(0, A), 10) + tunnel(ask(0, B), 20), "--json")
    assert (status, [(each["vni"], each["requests"]) for each in found]) == (0, [(10, 1), (20, 1)])


def test_on_a_vtep_a_local_reply_answers_a_flooded_request(decode):
    _, [found], _ = decode(ask(0, A) + tunnel(ask(0), 10), "--json")
    assert (found["requests"], found["unanswered"]) == (1, [])


def test_each_vlan_has_its_own_history(decode):
    frames = [
        at(0, Ether(src=frame.src, dst=frame.dst) / tags / frame.payload)
        for mac, tags in ((A, Dot1Q(vlan=10)), (B, Dot1Q(vlan=20)), (B, Dot1AD(vlan=30) / Dot1Q(vlan=10)))
        for frame in ask(0, mac)
    ]
    status, found, _ = decode(frames, "--json")
    assert status == 0
    assert [(each["vlans"], each["requests"]) for each in found] == [([10], 1), ([20], 1), ([30, 10], 1)]


def test_the_upper_interfaces_of_one_port_are_separate_lans(decode):
    port, outgoing, frames = 2, 4, []
    for upper, mac in ((10, A), (20, B)):
        request, reply = ask(upper, mac)
        for frame, path, kind in ((request, (upper, port), outgoing), (reply, (port, upper), 0)):
            headers = (CookedLinuxV2(ifindex=each, pkttype=kind, src=bytes(frame)[6:12]) for each in path)
            frames += (at(frame.time, header / frame.payload) for header in headers)
    _, found, _ = decode(frames, "--json")
    assert [(each["interface"], each["requests"], each["changes"]) for each in found] == [
        (10, 1, []),
        (20, 1, []),
    ]


def test_copies_count_once_in_any_order(decode):
    assert decode(FAILOVER[3:] + FAILOVER) == decode(FAILOVER)


def test_ndp_counts_the_advertised_mac_address_and_no_frame_that_has_lost_it(decode):
    request = at(
        0, Ether(src=CLIENT, dst=A) / IPv6(src="fd00::9", dst="fd00::1") / ICMPv6ND_NS(tgt="fd00::1")
    )
    [reply] = advertise(0, A, sender=B, solicited=1)
    cut_off = at(1, Ether(bytes(reply)[:-8]))
    _, [found], errors = decode([request, reply, cut_off, *advertise(5, B, sender=B, solicited=0)], "--json")
    assert [(owner["mac"], owner["proxies"]) for owner in found["owners"]] == [(A, [B]), (B, [])]
    assert found["changes"] == [{"time": 5, "former_mac": A, "mac": B, "announced": True}]
    assert not found["unanswered"]
    assert "skipped 1 ARP or NDP frame: cut off" in errors


@pytest.mark.parametrize("damage", [lambda data: data[:-5], lambda data: gzip.compress(data)[:-9]])
def test_a_truncated_file_gives_what_it_has(decode, damage):
    status, text, errors = decode(FAILOVER, damage=damage)
    assert f"moved from {A} to {B}" in text
    assert (status, len(errors.splitlines())) == (2, 1)


@pytest.mark.parametrize(
    ("damage", "status", "reason"),
    [
        (lambda _: b"", 2, "the file is empty"),
        (lambda _: b"<html>", 2, "neither a capture"),
        (lambda data: data[:24], 0, "no ARP or NDP frames"),
    ],
)
def test_a_file_without_frames_gets_one_line(decode, damage, status, reason):
    found_status, text, errors = decode(FAILOVER, damage=damage)
    assert (found_status, text, len(errors.splitlines())) == (status, "", 1)
    assert reason in errors


def test_gossip_is_shown_beside_the_history_or_alone(decode):
    status, text, errors = decode(GOSSIP + FAILOVER)
    assert (status, "iris1" in text, "moved" in text, "error" in text) == (0, True, True, False)
    assert "skipped 1 other packet" in errors
    status, text, _ = decode(GOSSIP)
    assert (status, "iris1" in text, "error" in text) == (0, True, False)
    assert decode(GOSSIP + FAILOVER, "--label", "") == (status, text, "")


KEY = bytes(range(16))


@pytest.mark.parametrize("flags", [(), ("--key", KEY.hex())])
def test_other_udp_is_no_gossip_even_if_it_decodes(decode, flags):
    frames = datagram(0, 53, bytes(40)) + datagram(0, 1985, codec.encode(Ping(7, "iris1")))
    status, text, errors = decode(frames, *flags)
    assert (status, text, "--port" in errors) == (0, "", True)
    assert "iris1" in decode(frames, "--port", "1985")[1]


def test_a_key_is_asked_for_once_and_finds_gossip_on_any_port(decode):
    packet = Keyring([KEY]).encrypt(codec.encode(Ping(7, "iris1")), aad=b"", nonce=bytes(12))
    frames = datagram(0, 7946, packet) * 2 + datagram(0, 7000, packet)
    status, text, errors = decode(frames)
    assert (status, text, errors.count("cluster's key")) == (1, "", 1)
    status, text, _ = decode(frames, "--key", KEY.hex())
    assert (status, text.count("iris1")) == (0, 3)


def test_a_pipe_is_explained_without_scapy(tmp_path):
    wrpcap(str(tmp_path / "capture"), FAILOVER + GOSSIP)
    program = "import sys; sys.modules['scapy'] = None; from crier_cli.main import main; sys.exit(main())"
    command, capture = [sys.executable, "-c", program, "decode"], (tmp_path / "capture").read_bytes()
    done = subprocess.run(command, input=capture, capture_output=True, check=True)
    assert b"iris1" in done.stdout
    assert b"Moved: " in done.stdout


def test_the_limits_hold_and_a_scan_hides_no_owner(decode, monkeypatch):
    monkeypatch.setattr(history, "MAX_ADDRESSES", 10)
    scan = [frame for host in range(20, 40) for frame in ask(0, address=f"192.0.2.{host}")]
    _, [*scanned, vip], errors = decode(scan + take_turns(announce, owners.MAX_EVENTS + 4, 100), "--json")
    assert (len(scanned), len(vip["changes"]), vip["omitted_events"]) == (5, owners.MAX_EVENTS, 3)
    assert "skipped 15 frames: too many addresses" in errors


def test_a_damaged_frame_is_skipped_or_has_a_mac_address():
    rng = random.Random(1)
    originals = [bytes(frame) for frame in ask(0, A) + advertise(0, A, sender=B, solicited=1)]
    for _ in range(2000):
        data = bytearray(rng.choice(originals))
        data[rng.randrange(len(data))] = rng.choice([rng.randrange(40), rng.randrange(256)])
        frame = dissect_ethernet(0, bytes(data[: rng.randrange(3 * len(data))]))
        assert frame is None or len(frame.mac) == len(A)
