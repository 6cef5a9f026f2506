"""Tests the command line of bgp_lite: invalid arguments, `decode`, `bfd`, and `announce` with a router.

`main` runs a command in this process, and returns its exit status.  `fuzz.ROUTERS[0]` is an OPEN of 113 bytes
from an FRR with AS 65000 and the hostname "vm".  `fuzz.EVERYTHING` is an UPDATE in hex, without its marker of
16 bytes.  `--bfd` takes interval in ms and multiplier; `--minimum-ttl` applies only to multihop BFD.
"""

from __future__ import annotations

import io
import json
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether
from scapy.utils import wrpcap

from bgp_lite.__main__ import main
from bgp_lite.prefix import Family
from bgp_lite.wire.codec import encode
from bgp_lite.wire.messages import Capabilities, Keepalive, Notification, Open
from tests.bgp_lite import fuzz
from tests.tools.waiting import PATIENCE

ETHER = Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
"""Without addresses, scapy would ask the host's network for them, and wait for the answer."""

VALID_FLAGS = "--peer 127.0.0.1 --peer-as 1 --local-as 2"


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("--peer-as 1 --local-as 2", "--peer or --interface: at least one is needed"),
        ("--peer x --peer-as 1 --local-as 2 --router-id 1.1.1.1", "peer: 'x' is not an IP address"),
        (f"{VALID_FLAGS} --peer 127.0.0.1", "--peer 127.0.0.1: given twice"),
        ("--peer 127.0.0.1 --peer-as 1 --local-as 0", "local_as: 0 is not in 1..4294967295"),
        ("--peer 127.0.0.1 --peer-as 4294967296 --local-as 2", "peer_as: 4294967296 is not in"),
        (f"{VALID_FLAGS} --hold 2", "hold_time: 2 is not in"),
        (f"{VALID_FLAGS} --hold 9 --keepalive 10", "keepalive_time: 10 is not in 1..9"),
        (f"{VALID_FLAGS} --connect-time 0", "connect_time: 0.0 is not in 1..65535"),
        (f"{VALID_FLAGS} --community 70000:1", "'70000:1' is not a community"),
        (f"{VALID_FLAGS} --next-hop 10.0.0.0/24", "--next-hop 10.0.0.0/24: must be an address"),
        (f"{VALID_FLAGS} --password-file /nonexistent", "--password-file /nonexistent: No such file"),
        (f"{VALID_FLAGS} --graceful-restart 5000", "restart_time: 5000 is not in 1..4095"),
        (f"{VALID_FLAGS} --graceful-shutdown nan", "--graceful-shutdown nan: must be 0..600"),
        (f"{VALID_FLAGS} --passive", "--passive: needs --listen"),
        (f"{VALID_FLAGS} --prefix 192.0.2.300", "'192.0.2.300' is not an IP address"),
        (f"{VALID_FLAGS} --prefix 192.0.2.3 --prefix 192.0.2.3/32", "--prefix 192.0.2.3/32: given twice"),
        (f"{VALID_FLAGS} --check ftp://host", "check: 'ftp://host' is no URL"),
        (f"{VALID_FLAGS} --check-interval 0", "--check-interval 0.0: must be 0.1..3600"),
        (f"{VALID_FLAGS} --multihop --bfd 50x3 --minimum-ttl 0", "minimum_ttl: 0 is not in 1..254"),
        (f"{VALID_FLAGS} --rise 0", "--rise 0: must be 1 or more"),
        (f"{VALID_FLAGS} --listen 70000", "--listen 70000: must be 1..65535"),
        (
            f"{VALID_FLAGS} --interface eth0 --router-id 1.1.1.1 --listen 179",
            "--listen: contradicts --interface",
        ),
        (f"{VALID_FLAGS} --source fd09::2 --router-id 1.1.1.1", "source: fd09::2 is not of the peer's"),
        (f"{VALID_FLAGS} --router-id 0.0.0.0", "router_id: '0.0.0.0' must be"),
        (f"{VALID_FLAGS} --port 0", "port: 0 is not in 1..65535"),
        (f"{VALID_FLAGS} --ttl-security --multihop", "ttl_security: contradicts multihop"),
        ("--peer fe80::1 --peer-as 1 --local-as 2 --router-id 1.1.1.1", "device: needed with"),
    ],
)
def test_a_mistake_is_one_line_that_names_the_flag_or_field(
    arguments: str, error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["announce", *arguments.split()]) == 2
    shown = capsys.readouterr()
    assert error in shown.err
    assert shown.err.startswith("announce: ")
    assert len(shown.err.splitlines()) == 1
    assert not shown.out


# BFD's interval must be at least 10 ms.
@pytest.mark.parametrize("flag", [["--bfd", "5x3"], ["--bfd", "50"], ["--peer-as", "foo"]])
def test_a_value_that_cannot_be_parsed_names_its_flag(
    flag: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["announce", *VALID_FLAGS.split(), *flag])
    assert ended.value.code == 2
    assert f"argument {flag[0]}: {flag[1]!r}" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("flag", "error"),
    [
        ("--transmit 5", "transmit_interval: 0.005 s is not in 0.010..60"),  # the flag is in ms
        ("--multiplier 1", "detect_multiplier: 1 is not in 2..255"),
        ("--minimum-ttl 255", "minimum_ttl: 255 is not in 1..254"),
    ],
)
def test_bfd_profiles_are_checked(flag: str, error: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["bfd", "--peer", "127.0.0.1", *flag.split()]) == 2
    assert error in capsys.readouterr().err


def run_decode(
    words: list[str], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, stdin: bytes = b""
) -> list[dict[str, object]]:
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BufferedReader(io.BytesIO(stdin))))
    status = main(["decode", "--json", *words])
    messages = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert status == (1 if any("error" in message for message in messages) else 0)
    return messages


def test_decode_reads_one_message_from_each_line_of_hex(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    lines = [fuzz.ROUTERS[0].hex(" "), encode(Notification(6, 2, b"\x03bye")).hex(), "zz"]
    opened, bye, wrong = run_decode([], capsys, monkeypatch, "\n".join(lines).encode())
    assert (opened["type"], opened["as"], opened["hostname"]) == ("open", 65000, "vm")
    assert bye["meaning"] == "Cease/Administrative Shutdown (6/2): bye"
    assert wrong == {"error": "not hexadecimal"}


def test_decode_shows_all_attributes_of_an_update(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    stdin = "ff" * 16 + fuzz.EVERYTHING
    assert (
        run_decode([stdin], capsys, monkeypatch)
        == run_decode([], capsys, monkeypatch, stdin.encode())
        == [
            {
                "type": "update",
                "announced": ["203.0.113.9/32"],
                "origin": "IGP",
                "as_path": [65001],
                "next_hop": ["10.9.0.2"],
                "communities": ["65001:7"],
                "large_communities": ["65001:1:2"],
            }
        ]
    )


@pytest.mark.parametrize("ip", [IP(src="10.0.0.1", dst="10.0.0.2"), IPv6(src="fd09::1", dst="fd09::2")])
def test_decode_reassembles_the_tcp_stream_of_a_capture(
    ip: IP | IPv6, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The TCP segments in the capture are split, repeated and in the wrong order."""
    stream = fuzz.ROUTERS[0] + encode(Keepalive()) * 3  # 170 bytes

    def segment(start: int, end: int, port: int = 179) -> Ether:
        return ETHER / ip / TCP(sport=port, dport=40000, seq=1000 + start, flags="A") / stream[start:end]

    # The last segment belongs to another port, and must be ignored.
    cut = [segment(0, 30), segment(100, 170), segment(30, 100), segment(30, 70), segment(0, 19, port=80)]
    capture = tmp_path / "some.pcap"
    wrpcap(str(capture), cut)
    messages = run_decode([str(capture)], capsys, monkeypatch)
    assert run_decode([], capsys, monkeypatch, capture.read_bytes()) == messages
    assert [each["type"] for each in messages] == ["open", "keepalive", "keepalive", "keepalive"]
    assert ":179 > " in str(messages[0]["flow"])


def test_decode_reads_a_file_of_hex(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "some.hex"
    file.write_text(f"{encode(Keepalive()).hex()}\n" * 2)
    assert run_decode([str(file)], capsys, monkeypatch) == [{"type": "keepalive"}] * 2


@pytest.mark.parametrize("content", [None, b"", b"not a capture at all, by no means", b"\xa1\xb2\xc3\xd4x"])
def test_decode_refuses_a_file_that_is_neither_a_capture_nor_hex(
    content: bytes | None, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    capture = tmp_path / "some.pcap"
    if content is not None:  # the last content is a pcap file that is cut off in its header
        capture.write_bytes(content)
    assert main(["decode", str(capture)]) == 2
    shown = capsys.readouterr()
    assert shown.err.startswith(f"decode: {capture}: ")
    assert len(shown.err.splitlines()) == 1


@contextmanager
def announcing() -> Iterator[subprocess.Popen[str]]:
    """Run `announce` with a session to a router that the test plays."""
    with ExitStack() as ended:
        server = ended.enter_context(socket.create_server(("127.0.0.1", 0)))
        words = ["announce", "--json", "--peer", "127.0.0.1", "--peer-as", "65000", "--local-as", "65001"]
        words += ["--router-id", "192.0.2.1", "--port", str(server.getsockname()[1]), "--hold", "0"]
        process = subprocess.Popen(
            [sys.executable, "-m", "bgp_lite", *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        ended.enter_context(process)
        ended.callback(process.kill)
        timer = threading.Timer(PATIENCE, process.kill)  # ends the test if the process hangs
        timer.start()
        ended.callback(timer.cancel)
        peer, _ = server.accept()
        ended.enter_context(peer)
        capabilities = Capabilities(families=frozenset({Family.IPV4}), asn=65000)
        # AS 65000, hold time 0 (so no KEEPALIVEs are needed later), router ID 0.0.0.1.
        peer.sendall(encode(Open(65000, 0, 1, capabilities)) + encode(Keepalive()))
        yield process


def until_synced(process: subprocess.Popen[str], prefixes: int) -> None:
    """Read events until `synced` says that the router has been sent this number of prefixes."""
    assert process.stdout is not None
    events = (json.loads(line) for line in process.stdout)
    assert any((each["event"], each.get("prefixes")) == ("synced", prefixes) for each in events)


def test_each_input_is_followed_by_the_event_synced_also_without_a_final_newline() -> None:
    with announcing() as process:
        assert process.stdin is not None
        process.stdin.write("+ 203.0.113.1\n")  # "+" announces a prefix, and "-" withdraws one
        process.stdin.flush()
        until_synced(process, 1)
        process.stdin.write("+ 203.0.113.1\n- 203.0.113.9\n")  # changes no route
        process.stdin.flush()
        until_synced(process, 1)
        process.stdin.write("+ 203.0.113.2")
        process.stdin.close()
        until_synced(process, 2)


@pytest.mark.parametrize(
    ("flags", "warning"),
    [
        ("--check=", "--check is empty"),
        ("--fall 5", "--fall has no effect without --check"),  # --fall and --rise count health checks
        ("--check-interval 2 --prefix 192.0.2.9", "--check-interval has no effect without --check\n"),
        ("--hold 0 --keepalive 3", "--keepalive has no effect"),
        ("--restart", "without --graceful-restart"),  # says that this start is a restart
        ("--minimum-ttl 250", "use --ttl-security"),  # without --bfd
        ("--bfd 50x3 --minimum-ttl 64", "no effect without --multihop"),
    ],
)
def test_a_flag_without_effect_gets_a_warning(
    flags: str, warning: str, capsys: pytest.CaptureFixture[str]
) -> None:
    # 601 s is invalid, so the command ends after its warnings and before it connects.
    main(["announce", *f"{VALID_FLAGS} {flags} --graceful-shutdown 601".split()])
    assert warning in capsys.readouterr().err


@pytest.mark.parametrize(
    "flags", [["--check", "tcp://127.0.0.1:80"], ["--prefix", "192.0.2.9 check=tcp://[::1]:80"]]
)
def test_the_flags_of_a_check_get_no_warning_with_one(
    flags: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    main(["announce", *VALID_FLAGS.split(), *flags, "--rise", "5", "--graceful-shutdown", "601"])
    stderr = capsys.readouterr().err
    assert "601" in stderr, "the check was accepted, and the command ended after its warnings"
    assert "no effect" not in stderr


@pytest.mark.parametrize(
    ("flags", "warns"), [("--minimum-ttl 64", True), ("--minimum-ttl 64 --multihop", False), ("", False)]
)
def test_bfd_warns_of_a_minimum_ttl_without_multihop(
    flags: str, warns: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    # The multiplier 0 is invalid, so the command ends before it sends a packet.
    assert main(["bfd", "--peer", "127.0.0.2", "--multiplier", "0", *flags.split()]) == 2
    assert ("no effect without --multihop" in capsys.readouterr().err) == warns
