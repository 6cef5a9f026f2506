"""Tests `python -m memberlist decode`, which prints the messages in packets that it gets as hex digits.

`Wire.seal` builds a packet, and `NACK` is an encoded nack with the sequence number 8.  A `Vector` is a packet
or TCP stream that was recorded from hashicorp/memberlist, with its expected content.  A packet's *layers* are
its wrappers: the label (the cluster's name), encryption, checksum, compression, and compound (several
messages).  0x63 is no valid message type.  `Vsn` has the default versions, as lowest-highest:current.  A
`Wire` takes the keys and the label, and has none by default.  `inner_messages` removes a `Vector`'s layers.
"""

from __future__ import annotations

import base64
import io
import json
from pathlib import Path
from typing import Any

import pytest

from memberlist.__main__ import main
from memberlist.cli.describe import describe, render
from memberlist.cli.options import from_text
from memberlist.errors import ConfigError
from memberlist.wire import codec
from memberlist.wire.keyring import Keyring, metallb_key
from memberlist.wire.messages import Ack, Alive, Nack, Ping, PushNodeState, PushPull, User
from memberlist.wire.packet import Wire
from tests.memberlist.wire import samples
from tests.memberlist.wire.samples import NACK, NONCE
from tests.memberlist.wire.vectors import PACKETS, STREAMS, Vector, inner_messages, name_of

SECRET = b"K6Yl0q5mWb2s1l9RkQ3u7A"
KEY = bytes(range(16))


class Cli:
    """Runs `python -m memberlist decode` with a text as its standard input, and returns the output."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
        self._monkeypatch = monkeypatch
        self._capsys = capsys
        self.status = 0
        self.errors = ""

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        self._monkeypatch.setattr("sys.stdin", io.StringIO(stdin))
        self.status = main(["decode", *arguments])
        output, self.errors = self._capsys.readouterr()
        return output

    def json(self, *arguments: str, stdin: str = "") -> list[dict[str, Any]]:
        return [json.loads(line) for line in self("--json", *arguments, stdin=stdin).splitlines()]


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Cli:
    return Cli(monkeypatch, capsys)


def keys_of(vector: Vector) -> list[str]:
    return ["--key", vector["key"]] if "key" in vector else []


@pytest.mark.parametrize("vector", PACKETS, ids=name_of)
def test_recorded_packets_show_their_messages(cli: Cli, vector: Vector) -> None:
    (result,) = cli.json(*keys_of(vector), stdin=vector["hex"])
    assert result["messages"] == inner_messages(vector["decoded"]["msg"])
    assert set(result) == {"layers", "messages"}
    assert cli.status == 0


@pytest.mark.parametrize("vector", STREAMS, ids=name_of)
def test_recorded_streams_show_their_message_and_layers(cli: Cli, vector: Vector) -> None:
    label = ["--label", vector["label"]] if "label" in vector else []
    (result,) = cli.json("--stream", *keys_of(vector), *label, stdin=vector["hex"])
    (message,) = result["messages"]
    assert message == {key: vector["decoded"][key] for key in message}
    expected = [
        layer
        for layer, key in (("label", "label_header"), ("encrypt", "encrypt"), ("compress", "compress"))
        if key in vector["decoded"]
    ]
    assert result["layers"] == expected


def test_layers_are_listed_from_the_outside(cli: Cli) -> None:
    wire = Wire(Keyring([KEY]), "blue")
    parts = [codec.encode(Alive(n, f"node-{n}", bytes((10, 0, 0, n)), 7946)) for n in range(5)]
    sealed = wire.seal(parts, crc=True, nonce=NONCE)  # compresses by default, if that saves bytes
    (result,) = cli.json("--key", KEY.hex(), "--label", "blue", stdin=sealed.hex())
    assert result["layers"] == ["label", "encrypt", "crc", "compress", "compound"]
    assert [message["Node"] for message in result["messages"]] == [f"node-{n}" for n in range(5)]


def test_one_line_for_each_input_and_errors_among_them(cli: Cli) -> None:
    # `NACK`, an empty line that is skipped, two invalid lines, and another nack with blanks.
    lines = ["0b81a55365714e6f08", "", "not hex", "63", "0B 81 a5 53 65 71 4e 6f 09"]
    results = cli.json(stdin="\n".join(lines))
    assert results == [
        {"layers": [], "messages": [{"type": "nackResp", "SeqNo": 8}]},
        {"error": "not hexadecimal"},
        {"error": "message type 99 has no place in a packet"},
        {"layers": [], "messages": [{"type": "nackResp", "SeqNo": 9}]},
    ]
    assert cli.status == 1


def test_packets_are_shown_as_text(cli: Cli) -> None:
    messages = (
        Ping(7, "node-b", bytes((10, 0, 0, 1)), 7946, "node-a"),
        Alive(1, "evil\x1b[2J", bytes(15) + b"\x01", 7946, None),
    )
    parts = [codec.encode(messages[0]), codec.encode(messages[1])]
    sealed = Wire(compress=False).seal(parts, crc=True, nonce=b"")
    assert cli(stdin=sealed.hex()) == (
        "[crc compound] ping Node=node-b SeqNo=7 SourceAddr=10.0.0.1 SourceNode=node-a SourcePort=7946; "
        'alive Addr=::1 Incarnation=1 Meta=nil Node="evil\\u001b[2J" Port=7946 '
        "Vsn=protocol:1-5:2,delegate:0-0:0\n"
    )
    assert cli(stdin="63") == "error: message type 99 has no place in a packet\n"
    assert cli(stdin="0700") == "[compound] no message\n"  # type 7, with 0 parts


def test_a_push_pull_is_shown_as_text() -> None:
    # One entry of a member list: name, address, port, metadata, incarnation, and state 1 (suspect).
    state = PushNodeState("a", bytes((10, 0, 0, 1)), 7946, None, 3, 1)
    assert render(describe(PushPull(True, (state,), b"hi"), on_stream=True)) == (  # "hi" is 6869 in hex
        "pushPull user_state=6869 Join=true Nodes=1 UserStateLen=2 "
        "{ Addr=10.0.0.1 Incarnation=3 Meta=nil Name=a Port=7946 State=suspect "
        "Vsn=protocol:1-5:2,delegate:0-0:0 }"
    )


def test_a_packet_without_layers_has_no_brackets(cli: Cli) -> None:
    assert cli(stdin=NACK.hex()) == "nackResp SeqNo=8\n"


def test_missing_parts_are_reported(cli: Cli) -> None:
    # A compound of two parts, with 9 and 10 bytes.  Only the first follows.
    cut = "07020009000a" + NACK.hex()
    (result,) = cli.json(stdin=cut)
    assert result["messages"] == [{"type": "nackResp", "SeqNo": 8}]
    assert result["problems"] == ["compound: 1 parts are cut off"]
    assert cli(stdin=cut) == "[compound] nackResp SeqNo=8 (compound: 1 parts are cut off)\n"


# --- labels and keys ----------------------------------------------------------------------------------------


def test_label_restricts_decode_to_one_label(cli: Cli) -> None:
    sealed = Wire(label="blue").seal([NACK], crc=False, nonce=b"").hex()
    expected = [{"layers": ["label"], "messages": [{"type": "nackResp", "SeqNo": 8}]}]
    assert cli.json(stdin=sealed) == cli.json("--label", "blue", stdin=sealed) == expected
    for other in ("red", ""):  # "" accepts only packets without a label
        assert cli.json("--label", other, stdin=sealed) == [{"error": "another label"}]


def test_the_secret_file_of_metallb_decrypts_packets_and_streams(cli: Cli, tmp_path: Path) -> None:
    secret = tmp_path / "secretkey"
    secret.write_bytes(SECRET)
    wire = Wire(Keyring.metallb(SECRET))  # derives the key from the secret, as `--metallb-key` does
    sealed = wire.seal([codec.encode(Ack(1))], crc=True, nonce=NONCE).hex()
    (result,) = cli.json("--secret-file", str(secret), "--metallb-key", stdin=sealed)
    assert result == {
        "layers": ["encrypt", "crc"],
        "messages": [{"type": "ackResp", "Payload": None, "SeqNo": 1}],
    }
    sent = samples.encode(User(b"hi"), wire, dialling=True, nonce=NONCE).hex()
    (result,) = cli.json("--stream", "--secret-file", str(secret), "--metallb-key", stdin=sent)
    assert result["messages"] == [{"type": "user", "header": {"UserMsgLen": 2}, "payload": "6869"}]


@pytest.mark.parametrize("form", [KEY, KEY.hex().encode() + b"\n", base64.b64encode(KEY)])
def test_a_key_file_may_be_raw_hex_or_base64(cli: Cli, tmp_path: Path, form: bytes) -> None:
    file = tmp_path / "key"
    file.write_bytes(form)
    sealed = Wire(Keyring([KEY])).seal([NACK], crc=False, nonce=NONCE).hex()
    assert cli.json("--secret-file", str(file), stdin=sealed)[0]["layers"] == ["encrypt"]


@pytest.mark.parametrize("size", [16, 24, 32])
def test_keys_are_read_in_several_formats(size: int) -> None:
    key = bytes(range(200, 200 + size))
    plain, url_safe = base64.b64encode(key).decode(), base64.urlsafe_b64encode(key).decode()
    for text in (key.hex(), key.hex().upper(), plain, url_safe, plain.rstrip("="), f" {plain}\n"):
        assert key in from_text(text)  # all readings: hex digits can also be valid base64


@pytest.mark.parametrize("text", ["", "secret", "73656372657421", "ü" * 22, "secret" * 20, "="])
def test_an_invalid_key_is_refused_without_being_shown(cli: Cli, text: str) -> None:
    with pytest.raises(ConfigError, match=r"^--key: neither hexadecimal nor base64"):
        from_text(text)  # a key has 16, 24 or 32 bytes
    assert cli("--key", text, stdin="00") == ""
    assert cli.status == 2
    assert cli.errors.startswith("memberlist decode: --key: ")
    assert not text.strip("=") or text not in cli.errors  # "" and "=" reveal nothing


def test_each_of_several_keys_is_tried(cli: Cli) -> None:
    sealed = Wire(Keyring([KEY])).seal([NACK], crc=False, nonce=NONCE).hex()
    assert cli.json("--key", bytes(32).hex(), "--key", KEY.hex(), stdin=sealed)[0]["layers"] == ["encrypt"]


def test_plain_packets_are_decoded_although_a_key_is_given(cli: Cli) -> None:
    """While a cluster changes to encryption, a capture has encrypted and plain packets."""
    assert cli.json("--key", KEY.hex(), stdin=NACK.hex())[0]["layers"] == []


def test_ciphertext_is_not_shown_as_a_ping(cli: Cli) -> None:
    """Some encrypted packets start with the same bytes as a ping: its type and the header of a map."""
    # The first byte of an encrypted packet, its version 0 or 1, is also the type of a ping or an indirect
    # ping.  The nonce follows, and 0x80 to 0x8F, 0xDE and 0xDF begin a MessagePack map.
    for first in (0x7F, *range(0x80, 0x91), 0xDE, 0xDF):
        nonce = bytes((first,)) + NONCE[1:]
        for version in (0, 1):
            wire = Wire(Keyring([metallb_key(SECRET)]), encryption_version=version)
            sealed = wire.seal([NACK], crc=False, nonce=nonce).hex()
            assert "encrypted? then give" in cli.json(stdin=sealed)[0]["error"]
            assert "encrypted with another key?" in cli.json("--key", KEY.hex(), stdin=sealed)[0]["error"]


def test_an_incomplete_stream_is_an_error(cli: Cli) -> None:
    sent = samples.encode(Ack(1), Wire(), dialling=True, nonce=b"").hex()
    assert cli.json("--stream", stdin=sent[:-2]) == [{"error": "cut off: the message is not whole"}]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["--metallb-key"], "--metallb-key: needs --secret-file"),
        (["--stream", "x.pcap"], "--stream: streams are read from standard input, not from a pcap file"),
        (["--port", "7946"], "--port: only a pcap file has ports"),
        (
            ["--secret-file", "/dev/null", "--metallb-key"],
            "--secret-file: /dev/null: it is empty; write the key into it",
        ),
        (["/nowhere/x.pcap"], "/nowhere/x.pcap: No such file or directory"),
        (["--label", "x" * 256], "label: 256 bytes; at most 255 are allowed"),
        (["/dev/null"], "/dev/null: the file is empty"),
    ],
)
def test_wrong_arguments_are_one_clear_error(cli: Cli, arguments: list[str], error: str) -> None:
    assert cli(*arguments) == ""
    assert (cli.status, cli.errors) == (2, f"memberlist decode: {error}\n")


def test_binary_payloads_can_be_shown_as_json() -> None:
    for message in (Nack(1), User(b"\xff"), Ack(1, b"x")):
        assert json.loads(json.dumps(describe(message)))["type"] in ("nackResp", "user", "ackResp")
