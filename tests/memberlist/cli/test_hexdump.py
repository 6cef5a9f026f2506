"""Tests that `bgp_lite decode` and `memberlist decode` read packets in the forms in which people copy them.

`bgp_lite` and `memberlist` are the `main` functions of both commands.  `FORMS` has a function for each form,
such as Wireshark's or xxd's, which prints bytes as that program does.  `hexdump.read(file)` yields each
packet or an error text.  Exit status 1 means a bad packet, and 2 an unusable file or command line.
"""

from __future__ import annotations

import gzip
import io
import json
import struct
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from scapy.layers.inet import IP, TCP, UDP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Dot1Q, Ether

from bgp_lite.__main__ import main as bgp_lite
from memberlist.__main__ import main as memberlist
from memberlist.cli import hexdump
from memberlist.cli.pcap import MAX_CAPTURE

ETHER = Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
"""Without addresses, scapy would ask the host's network for them, and wait for the answer."""

UPDATE = bytes.fromhex("ff" * 16 + "003002000000144001010040020602010000fbf4400304c000020120c000020a")
"""A BGP message."""
NACK = bytes.fromhex("0b81a55365714e6f08")
"""A gossip packet."""
DECODED = {
    UPDATE: {"announced": ["192.0.2.10/32"], "next_hop": ["192.0.2.1"]},
    NACK: {"messages": [{"type": "nackResp", "SeqNo": 8}]},
}
PROGRAMS: dict[bytes, Callable[[list[str]], int]] = {UPDATE: bgp_lite, NACK: memberlist}


def as_characters(raw: bytes) -> str:
    return "".join(chr(byte) if 0x20 <= byte < 0x7F else "." for byte in raw)


def dump(data: bytes, offset: str, width: int = 1, *, characters: str = "{}") -> str:
    """Format a dump in groups of `width` bytes, with formats for the offset and the ASCII column."""
    lines = []
    for at in range(0, len(data), 16):
        part = data[at : at + 16]
        groups = " ".join(part[i : i + width].hex() for i in range(0, len(part), width))
        column = 40 if width == 2 else 48
        lines.append(
            f"{offset.format(at)}{groups:<{column}} {characters.format(as_characters(part))}".rstrip()
        )
    return "\n".join(lines) + "\n"


FORMS: dict[str, Callable[[bytes], str]] = {
    "digits": bytes.hex,
    "upper case, with a byte order mark": lambda data: f"\ufeff{data.hex().upper()}\r\n",
    "spaces": lambda data: data.hex(" "),
    "colons": lambda data: data.hex(":"),
    "Wireshark, hex dump": lambda data: dump(data, "{:04x}  ", characters=""),
    "Wireshark, hex and ASCII": lambda data: dump(data, "{:04x}  ", characters="  {}"),
    "tcpdump -x": lambda data: (
        f"08:00:00.000000 IP 192.0.2.1.179 > 192.0.2.2.179: length {len(data)}\n"
        + dump(data, "\t0x{:04x}:  ", 2, characters="")
        + "1 packet captured\n"
    ),
    "tcpdump -X": lambda data: dump(data, "\t0x{:04x}:  ", 2, characters=" {}"),
    "xxd": lambda data: dump(data, "{:08x}: ", 2),
}


def assert_decodes(
    data: bytes, text: bytes, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Let the decoder of this packet read a text, and check that it finds the packet."""
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BufferedReader(io.BytesIO(text))))
    assert PROGRAMS[data](["decode", "--json"]) == 0
    (decoded,) = map(json.loads, capsys.readouterr().out.splitlines())
    assert DECODED[data].items() <= decoded.items()


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("data", [UPDATE, NACK], ids=["BGP", "gossip"])
def test_both_decoders_read_what_people_copy(
    data: bytes, form: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert_decodes(data, FORMS[form](data).encode(), capsys, monkeypatch)


@pytest.mark.parametrize("data", [UPDATE, NACK], ids=["BGP", "gossip"])
def test_a_dump_may_include_ethernet_and_ip_headers(
    data: bytes, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`tcpdump -x` prints the IP header, and Wireshark the whole frame."""
    transport = TCP(sport=179, dport=40000) if data == UPDATE else UDP(sport=7946, dport=7946)
    for ip in (IP(src="192.0.2.1", dst="192.0.2.2"), IPv6(src="fd09::1", dst="fd09::2")):
        for packet in (ip, ETHER / ip, ETHER / Dot1Q(vlan=7) / ip):
            raw = bytes(packet / transport / data) + bytes(6)  # short frames are padded
            for form in ("tcpdump -x", "Wireshark, hex and ASCII", "digits"):
                assert_decodes(data, FORMS[form](raw).encode(), capsys, monkeypatch)


def test_several_dumps_are_several_packets(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "".join(f"packet {number}\n{dump(UPDATE, '{:04x}  ')}" for number in range(3))
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BufferedReader(io.BytesIO(text.encode()))))
    assert bgp_lite(["decode"]) == 0
    assert len(capsys.readouterr().out.splitlines()) == 3


@pytest.mark.parametrize("gap", [[], ["*"]])  # `xxd -a` prints `*` for repeated lines
def test_a_dump_with_a_missing_line_says_so(gap: list[str]) -> None:
    lines = dump(UPDATE, "{:04x}  ").splitlines()
    file = io.BufferedReader(io.BytesIO("\n".join([lines[0], *gap, lines[2]]).encode()))
    decoded = list(hexdump.read(file))
    assert decoded == [UPDATE[:16], "bytes are missing before offset 0020"]


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_each_line_of_digits_is_a_packet(end: bytes) -> None:
    assert list(hexdump.read(io.BufferedReader(io.BytesIO(b"0b81" + end + b"a553")))) == [
        b"\x0b\x81",
        b"\xa5S",
    ]


def test_digits_in_an_argument_may_be_longer_than_a_file_name() -> None:
    assert bgp_lite(["decode", UPDATE.hex() * 3]) == 0


@example(bytes(16) + b"ab", "xxd")  # the characters look like digits
@given(st.binary(min_size=9, max_size=70), st.sampled_from(sorted(FORMS)))
def test_any_packet_is_read_from_any_form(data: bytes, form: str) -> None:
    file = io.BufferedReader(io.BytesIO(FORMS[form](data).encode()))
    assert list(hexdump.read(file)) == [data]


@given(st.binary(max_size=200) | st.text(max_size=200).map(lambda text: text.encode("utf-8", "replace")))
def test_any_input_is_read_or_refused(data: bytes) -> None:
    for decoded in hexdump.read(io.BufferedReader(io.BytesIO(data))):
        assert decoded


@pytest.mark.parametrize("program", [bgp_lite, memberlist])
def test_both_decoders_have_the_same_messages_and_statuses(
    program: Callable[[list[str]], int],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    file = tmp_path / "file"
    for content, text in (
        (b"", "the file is empty"),
        (b"by no means", "the file is neither a capture (pcap, pcapng) nor hexadecimal text in UTF-8"),
        (b"\xa1\xb2\xc3\xd4x", "this is no pcap file"),
    ):
        file.write_bytes(content)
        assert program(["decode", str(file)]) == 2
        assert capsys.readouterr().err.endswith(f"decode: {file}: {text}\n")
    assert program(["decode", "/nowhere"]) == 2
    assert capsys.readouterr().err.endswith("decode: /nowhere: No such file or directory\n")
    # Only a named file is refused as a whole.  On stdin, such a line counts as a bad packet.
    for arguments in (["decode"], ["decode", "-"]):
        monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BufferedReader(io.BytesIO(b"zz\n"))))
        assert program(arguments) == 1
        assert capsys.readouterr().out == "error: not hexadecimal\n"


def pcapng(frame: bytes, order: str, *, old: bool = False, simple: bool = False) -> bytes:
    """Return a capture with the frame in each of two sections.  `order` is the byte order."""

    def block(kind: int, content: bytes) -> bytes:
        content += bytes(-len(content) % 4)
        size = struct.pack(order + "I", 12 + len(content))
        return struct.pack(order + "I", kind) + size + content + size

    # The frame is from interface 1, whose option 9 sets the time unit to 1 ns.  Block type 1 is an interface,
    # 5 statistics (skipped), and 6 a packet; 2 is its `old` form, and 3 its `simple` form, without a time.
    nanoseconds = struct.pack(order + "HHB3xHH", 9, 1, 9, 0, 0)
    units = 1_700_000_000_250_000_000
    times = units >> 32, units & 0xFFFFFFFF
    head = struct.pack(order + ("HHIII" if old else "4I"), 1, *([0] if old else []), *times, len(frame))
    packet = block(2 if old else 6, head + struct.pack(order + "I", len(frame)) + frame)
    if simple:
        packet = block(3, struct.pack(order + "I", len(frame)) + frame)
    section = block(0x0A0D0D0A, struct.pack(order + "IHHq", 0x1A2B3C4D, 1, 0, -1))
    ethernet = struct.pack(order + "HHI", 1, 0, MAX_CAPTURE)
    interfaces = block(1, ethernet) + block(1, ethernet + nanoseconds)
    return (section + interfaces + block(5, bytes(8)) + packet) * 2


@pytest.mark.parametrize("data", [UPDATE, NACK], ids=["BGP", "gossip"])
@pytest.mark.parametrize("order", ["<", ">"])
def test_both_decoders_read_pcapng(
    data: bytes,
    order: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    transport = TCP(sport=179, dport=40000) if data == UPDATE else UDP(sport=7946, dport=7946)
    frame = bytes(ETHER / IP(src="192.0.2.1", dst="192.0.2.2") / transport / data)
    file = tmp_path / "capture.pcapng"
    for capture in (pcapng(frame, order), pcapng(frame, order, old=True), pcapng(frame, order, simple=True)):
        for content in (capture, gzip.compress(capture)):
            file.write_bytes(content)
            assert PROGRAMS[data](["decode", "--json", str(file)]) == 0
            decoded = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
            assert DECODED[data].items() <= decoded[0].items()
            # The packet is in both sections, but a repeated TCP segment is decoded only once.
            if data == NACK and capture != pcapng(frame, order, simple=True):
                assert [each["time"] for each in decoded] == [1_700_000_000.25] * 2
            monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BufferedReader(io.BytesIO(content))))
            assert PROGRAMS[data](["decode"]) == 0
            assert capsys.readouterr().out
        file.write_bytes(gzip.compress(capture)[:-20])
        assert PROGRAMS[data](["decode", str(file)]) == 2
        assert "the compressed file is damaged" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("program", "words"),
    [
        (memberlist, ["decode", "--port=1", "--port=2", "x.pcap"]),
        (memberlist, ["join", "--bind=10.0.0.1", "--bind=10.0.0.2"]),
        (bgp_lite, ["announce", "--peer-as=1", "--peer-as=2"]),
        (bgp_lite, ["bfd", "--source=10.0.0.1", "--source=10.0.0.2"]),
    ],
)
def test_an_option_with_two_values_is_refused(
    program: Callable[[list[str]], int], words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as left:
        program(words)
    assert left.value.code == 2
    option = words[1].partition("=")[0]
    assert f"{option}: given several times, with different values" in capsys.readouterr().err


def test_an_option_can_be_repeated_with_the_same_value(tmp_path: Path) -> None:
    file = tmp_path / "hex"
    file.write_text(UPDATE.hex())
    assert bgp_lite(["decode", "--port=179", "--port=179", str(file)]) == 0
