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
