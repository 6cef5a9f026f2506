"""Tests the reader of pcap files, and `memberlist decode FILE`, with frames that scapy has built.

`capture` puts frames into a pcap file; its `link` is pcap's link type, such as 1 for Ethernet.  `NACK` is the
encoded gossip message nackResp with SeqNo 8.  A `Datagram` is (time, source as "IP:port", source port, the
same two for the destination, data).
"""

from __future__ import annotations

import io
import json
import struct
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import IPv6, IPv6ExtHdrDestOpt, IPv6ExtHdrFragment, IPv6ExtHdrHopByHop
from scapy.layers.l2 import ARP, CookedLinux, CookedLinuxV2, Dot1AD, Dot1Q, Ether
from scapy.packet import Packet

from memberlist.__main__ import main
from memberlist.cli.pcap import MAX_CAPTURE, Datagram, PcapError, read
from tests.memberlist.wire.samples import NACK

ETHER = Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
"""Without addresses, scapy would ask the host's network for them, and wait for the answer."""

V4 = IP(src="10.0.0.1", dst="10.0.0.2")
V6 = IPv6(src="fd00::1", dst="fd00::2")
GOSSIP = UDP(sport=7946, dport=7947) / NACK
TIME = 1_700_000_000.25  # 22:13:20.25 UTC; `capture` gives every frame this time
NAMES_V4 = ("10.0.0.1:7946", "10.0.0.2:7947")
NAMES_V6 = ("[fd00::1]:7946", "[fd00::2]:7947")


def capture(*frames: bytes, link: int = 1, order: str = "<", nanoseconds: bool = False) -> bytes:
    head = struct.pack(f"{order}IHHiIII", 0xA1B23C4D if nanoseconds else 0xA1B2C3D4, 2, 4, 0, 0, 65535, link)
    fraction = 250_000_000 if nanoseconds else 250_000
    records = [struct.pack(f"{order}4I", 1_700_000_000, fraction, len(f), len(f)) + f for f in frames]
    return head + b"".join(records)


def read_all(data: bytes) -> list[Datagram]:
    return list(read(io.BytesIO(data)))


@pytest.mark.parametrize("order", ["<", ">"])
@pytest.mark.parametrize("nanoseconds", [False, True])
def test_both_byte_orders_and_both_time_units_are_read(order: str, nanoseconds: bool) -> None:
    (datagram,) = read_all(capture(bytes(ETHER / V4 / GOSSIP), order=order, nanoseconds=nanoseconds))
    assert datagram == Datagram(TIME, NAMES_V4[0], 7946, NAMES_V4[1], 7947, NACK)


@pytest.mark.parametrize(
    ("frame", "link", "names"),
    [
        (ETHER / V4 / GOSSIP, 1, NAMES_V4),
        (ETHER / V6 / GOSSIP, 1, NAMES_V6),
        (ETHER / Dot1Q(vlan=7) / V4 / GOSSIP, 1, NAMES_V4),
        (ETHER / Dot1AD(vlan=7) / Dot1Q(vlan=8) / V6 / GOSSIP, 1, NAMES_V6),
        (ETHER / V6 / IPv6ExtHdrHopByHop() / IPv6ExtHdrDestOpt() / GOSSIP, 1, NAMES_V6),
        (ETHER / IP(src="10.0.0.1", dst="10.0.0.2", options=[b"\x01"] * 8) / GOSSIP, 1, NAMES_V4),
        # Segmentation offload leaves the length at 0.
        (ETHER / IPv6(src="fd00::1", dst="fd00::2", plen=0) / GOSSIP, 1, NAMES_V6),
        (V4 / GOSSIP, 101, NAMES_V4),  # raw IP
        (V6 / GOSSIP, 101, NAMES_V6),
        (CookedLinux(proto=0x800) / V4 / GOSSIP, 113, NAMES_V4),
        (CookedLinuxV2(proto=0x86DD) / V6 / GOSSIP, 276, NAMES_V6),
    ],
    ids=lambda item: item.summary() if isinstance(item, Packet) else None,
)
def test_all_link_types_are_read(frame: Packet, link: int, names: tuple[str, str]) -> None:
    # Ethernet pads short frames.  The padding is not part of the datagram.
    for padding in (b"", bytes(18)):
        (datagram,) = read_all(capture(bytes(frame) + padding, link=link))
        assert datagram == Datagram(TIME, names[0], 7946, names[1], 7947, NACK)


def test_other_traffic_is_ignored() -> None:
    others: list[Packet | bytes] = [
        ETHER / ARP(),
        ETHER / V4 / TCP(),
        ETHER / V6 / TCP(),
        Ether(type=0x88CC) / b"lldp",
        b"",
        b"short",
    ]
    frames = [bytes(frame) for frame in others]
    assert len(read_all(capture(*frames, bytes(ETHER / V4 / GOSSIP), *frames))) == 1


def test_incomplete_packets_are_reported() -> None:
    fragments = [
        ETHER / IP(src="10.0.0.1", dst="10.0.0.2", flags="MF") / GOSSIP,
        ETHER / IP(src="10.0.0.1", dst="10.0.0.2", frag=9, proto=17) / b"rest",
        ETHER / V6 / IPv6ExtHdrFragment(m=1) / GOSSIP,
    ]
    for frame in fragments:
        (datagram,) = read_all(capture(bytes(frame)))
        assert datagram.problem == "a fragment of an IP packet"
    whole = bytes(ETHER / V4 / GOSSIP)
    (datagram,) = read_all(capture(whole[:-1]))
    assert datagram.problem == "captured only in part"
    (datagram,) = read_all(capture(whole[: 14 + 20 + 7]))  # Ethernet, IP, and 7 of the 8 bytes of UDP
    assert datagram.problem == "captured only in part"


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "no pcap"),
        (b"\xd4\xc3\xb2\xa1", "no pcap"),
        (bytes(24), "no pcap"),
        (b"\x0a\x0d\x0d\x0a" + bytes(20), "a block is too short"),  # pcapng's magic number
        (b"\x0a\x0d\x0d\x0a", "ends within"),
        (capture(link=105), "link type 105"),  # Wi-Fi
        (capture(b"x")[:-1], "ends within"),
        (capture(b"x")[:-5], "ends within"),
        (capture() + struct.pack("<4I", 0, 0, MAX_CAPTURE + 1, 0), "at most"),  # a packet beyond the limit
    ],
)
def test_other_files_are_refused(data: bytes, reason: str) -> None:
    with pytest.raises(PcapError, match=reason):
        read_all(data)


@given(st.binary(max_size=200), st.sampled_from([1, 101, 113, 276]))
def test_any_frame_is_read_or_ignored(frame: bytes, link: int) -> None:
    # These beginnings look like Ethernet or raw IP, so that the random bytes reach the deeper code.
    for head in (b"", bytes(12) + b"\x08\x00", bytes(12) + b"\x86\xdd", b"\x45", b"\x60"):
        read_all(capture(head + frame, link=link))


def test_the_command_prints_each_datagram_with_its_time_and_addresses(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "gossip.pcap"
    dns = ETHER / V4 / UDP(sport=5353, dport=53) / b"\x63?"  # the first byte, 99, is read as a message type
    file.write_bytes(capture(bytes(ETHER / V4 / GOSSIP), bytes(ETHER / V6 / GOSSIP), bytes(dns)))
    assert main(["decode", "--json", str(file)]) == 1  # the DNS packet is no gossip message
    first, second, third = map(json.loads, capsys.readouterr().out.splitlines())
    fields = {"layers": [], "messages": [{"type": "nackResp", "SeqNo": 8}]}
    assert first == {"time": TIME, "from": NAMES_V4[0], "to": NAMES_V4[1], **fields}
    assert second == {"time": TIME, "from": NAMES_V6[0], "to": NAMES_V6[1], **fields}
    assert third["error"] == "message type 99 has no place in a packet"
    assert main(["decode", "--port", "7946", str(file)]) == 0
    assert capsys.readouterr().out.splitlines() == [
        f"22:13:20.250000 {source} > {destination}: nackResp SeqNo=8"
        for source, destination in (NAMES_V4, NAMES_V6)
    ]


def test_a_capture_without_datagrams_says_so(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "tcp.pcap"
    file.write_bytes(capture(bytes(ETHER / V4 / TCP(sport=1, dport=7946)), bytes(ETHER / V4 / GOSSIP)))
    assert main(["decode", "--port", "1", str(file)]) == 0
    output = capsys.readouterr()
    assert (output.out, output.err) == (
        "",
        f"memberlist decode: {file}: no UDP datagrams from or to port 1\n",
    )
    file.write_bytes(capture(bytes(ETHER / V4 / TCP(sport=1, dport=7946))))
    assert main(["decode", str(file)]) == 0
    assert capsys.readouterr().err == f"memberlist decode: {file}: no UDP datagrams\n"
