"""Tests `python -m bgp_lite decode` with captures: times, path identifiers, and streams with gaps.

The fixture `decode` writes TCP segments into a capture, and returns the exit status and the printed messages.
Port 179 is that of 10.0.0.1, and port 40000 that of 10.0.0.2.  `ROUTER_OPEN` is an OPEN without ADD-PATH (RFC
7911), the extension that puts a path identifier before each prefix.  A message has the time of its last
segment.  An error is printed as an entry without a "type", and makes the exit status 1.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.l2 import Ether
from scapy.utils import wrpcap

from bgp_lite.__main__ import main
from bgp_lite.prefix import Family, parse_prefix
from bgp_lite.wire.codec import HEADER, MARKER, encode
from bgp_lite.wire.messages import Keepalive, Open, RawAttribute, Update
from tests.bgp_lite.simulated_router import ROUTER_OPEN

ETHER = Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
"""Without addresses, scapy would ask the host's network for them, and wait for the answer."""

BOTH = frozenset(Family)
OPEN_WITH_ADD_PATH = replace(
    ROUTER_OPEN,
    capabilities=replace(ROUTER_OPEN.capabilities, sends_path_ids=BOTH, receives_path_ids=BOTH),
)
KEEPALIVE = encode(Keepalive())
Decode = Callable[..., tuple[int, list[dict[str, Any]]]]


def frame_update(body: str) -> bytes:
    """Return an UPDATE.  `body` is hex: withdrawals and attributes, each after its length, then prefixes."""
    payload = bytes.fromhex(body)
    return MARKER + (HEADER + len(payload)).to_bytes(2, "big") + b"\2" + payload


WITH_IDS = frame_update(
    "0009 00000007 20 c0000209  0007 40010100 400200  00000001 18 cb0071  00000002 18 cb0071"
)
"""Withdraws 192.0.2.9/32 with the path identifier 7, and announces two paths to 203.0.113.0/24."""
# Announces 0.0.0.0/0 with the path identifiers 1 and 2.  The bytes are also valid as plain prefixes.
MANY_DEFAULTS = frame_update("0000 0007 40010100 400200  00000001 00  00000002 00")


@pytest.fixture
def decode(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Decode:
    """A function that decodes a capture.  Its arguments are time, source port, sequence number and bytes."""

    def run(*segments: tuple[float, int, int, bytes], text: bool = False) -> Any:
        frames = []
        for time, port, sequence, payload in segments:
            ends = (1, 2) if port == 179 else (2, 1)
            ip = IP(src=f"10.0.0.{ends[0]}", dst=f"10.0.0.{ends[1]}")
            other = 40000 if port == 179 else 179
            frames.append(ETHER / ip / TCP(sport=port, dport=other, seq=sequence, flags="A") / payload)
            frames[-1].time = time
        capture = tmp_path / "some.pcap"
        wrpcap(str(capture), frames)
        status = main(["decode", str(capture), *([] if text else ["--json"])])
        lines = capsys.readouterr().out.splitlines()
        return status, lines if text else [json.loads(line) for line in lines]

    return run


def test_messages_of_both_sides_have_times_and_their_order(decode: Decode) -> None:
    opened = encode(ROUTER_OPEN)
    status, messages = decode(
        # The sequence number wraps around within this segment.
        (10.0, 179, 2**32 - 5, opened[:30]),
        (11.0, 40000, 7, opened + KEEPALIVE),
        (12.5, 179, 25, opened[30:]),
        (13.0, 179, 25 + len(opened) - 30, KEEPALIVE),
    )
    assert status == 0
    assert [(each["time"], each["type"], each["flow"][:8]) for each in messages] == [
        (11.0, "open", "10.0.0.2"),
        (11.0, "keepalive", "10.0.0.2"),
        (12.5, "open", "10.0.0.1"),
        (13.0, "keepalive", "10.0.0.1"),
    ]
    (line,) = decode((3661.25, 179, 1, KEEPALIVE), text=True)[1]
    assert line == "01:01:01.250000 10.0.0.1:179 > 10.0.0.2:40000: keepalive"


@pytest.mark.parametrize("opens", [OPEN_WITH_ADD_PATH, None])
def test_path_identifiers_are_shown_with_or_without_the_opens(decode: Decode, opens: Open | None) -> None:
    """The session has ADD-PATH.  Its OPENs may be missing in the capture."""
    before = encode(opens) if opens else KEEPALIVE
    _, messages = decode((1, 179, 1, before), (2, 40000, 1, before), (3, 179, 1 + len(before), WITH_IDS))
    assert messages[2]["withdrawn"] == ["192.0.2.9/32"]
    assert messages[2]["withdrawn_path_ids"] == [7]
    assert messages[2]["announced"] == ["203.0.113.0/24"] * 2
    assert messages[2]["announced_path_ids"] == [1, 2]


def test_path_identifiers_are_read_as_negotiated(decode: Decode) -> None:
    """Only one side offers ADD-PATH, so the bytes are plain prefixes.  Without the OPENs, the bytes count as
    identifiers, because as plain prefixes they would repeat the default route.
    """
    one, other = encode(OPEN_WITH_ADD_PATH), encode(ROUTER_OPEN)
    # No withdrawals, the attribute ORIGIN, one prefix, and its next hop.
    ipv6 = encode(Update((), (RawAttribute(0x40, 1, b"\0"),), (parse_prefix("2001:db8::/32"),), bytes(16)))
    _, messages = decode(
        (1, 179, 1, one),
        (2, 40000, 1, other),
        (3, 179, 1 + len(one), MANY_DEFAULTS + ipv6),
    )
    assert "announced_path_ids" not in messages[2]
    assert messages[3]["announced"] == ["2001:db8::/32"]
    (shown,) = decode((1, 179, 1, MANY_DEFAULTS))[1]
    assert (shown["announced"], shown["announced_path_ids"]) == (["0.0.0.0/0"] * 2, [1, 2])


def test_a_capture_with_a_gap_continues_with_the_next_message(decode: Decode) -> None:
    opened = encode(ROUTER_OPEN)
    status, messages = decode(
        (1, 179, 100, opened[40:] + KEEPALIVE),  # the capture begins within a message
        (2, 179, 1000, opened[50:] + KEEPALIVE * 2),  # after a gap, the rest of a message is skipped
        (3, 179, 500_000_000, opened),  # a new connection between the same ports
    )
    assert status == 1
    assert [each.get("type") for each in messages] == ["keepalive", None, "keepalive", "keepalive", "open"]
    assert "bytes are missing in the capture" in messages[1]["error"]


def test_a_stream_or_a_port_without_bgp_is_reported(
    decode: Decode, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    status, messages = decode((1, 179, 1, b"GET / HTTP/1.1\r\n\r\n"))
    assert (status, messages[0]["error"]) == (1, "this stream has no BGP message")
    # The capture that `decode` has just written has no segment with this port.
    assert main(["decode", str(tmp_path / "some.pcap"), "--port", "1790"]) == 0
    assert "no BGP messages from or to TCP port 1790" in capsys.readouterr().err
