"""Tests `crier decode`, which prints a gossip packet that is given in hexadecimal."""

from __future__ import annotations

import io

import pytest

from crier_cli.main import main
from memberlist.wire import codec
from memberlist.wire.messages import Ping


def test_a_packet_is_printed_and_other_input_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO(codec.encode(Ping(7, "iris1")).hex() + "\n"))
    assert main(["decode"]) == 0
    assert "iris1" in capsys.readouterr().out
    monkeypatch.setattr("sys.stdin", io.StringIO("zz\n"))
    assert main(["decode", "--json"]) == 1


@pytest.mark.parametrize("lines", [1, 50])
def test_the_text_of_tcpdump_gets_one_hint(
    lines: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    line = "03:12:40.001000 ARP, Request who-has 192.0.2.200 tell 192.0.2.9, length 28\n"
    monkeypatch.setattr("sys.stdin", io.StringIO("listening on eth0\n" + line * lines))
    assert main(["decode"]) == 2
    out, errors = capsys.readouterr()
    assert (out, errors.count("tcpdump -w")) == ("", 1)
