"""Tests the command on imitations of macOS and Windows.  test_lan.py does that with running speakers."""

import errno
import io
import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import PureWindowsPath

import pytest

from crier_cli import manifest
from crier_cli.common.output import Output, Styled
from crier_cli.common.streams import has_reader
from tests.crier_cli.command import TIMEOUT, crier
from tests.tools.other_systems import SYSTEMS, python_on

PROGRAM = """
import json
from crier.documents.speaker_documents import CONNECTION_REFUSED
from crier_cli.main import main
from tests.crier_cli.smoke import try_subcommands

assert CONNECTION_REFUSED == "Connection refused"
try_subcommands()
print(json.dumps([main(line.split()) for line in sys.argv[1:]]))
"""


@pytest.mark.variants
@pytest.mark.parametrize("system", SYSTEMS)
def test_subcommands_end_as_on_linux_or_refuse_in_one_line(system, stage, tmp_path):
    lines = ["status", "doctor", "events", "why web", "simulate fail iris1", "verify", "check --cluster"]
    lines += [f"drill --report-dir={tmp_path}", f"support-bundle --output={tmp_path}/bundle"]
    lines = [f"{line} --timeout={TIMEOUT}" for line in lines]
    done = subprocess.run(
        [*python_on(system, PROGRAM), *lines, "why web --lan=lo"],
        env={**os.environ, "KUBECONFIG": str(stage.kubeconfig)}, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert "Traceback" not in done.stderr, done.stderr
    assert done.stderr.splitlines()[-1] == "crier why: --lan needs Linux"
    on_linux = [crier(stage.kubeconfig, *line.split()).returncode for line in lines]
    assert json.loads(done.stdout.splitlines()[-1]) == [*on_linux, 2]


@pytest.mark.parametrize("kind", [["api-server", "--image=crier"], ["systemd", "--program=/opt/speaker"]])
def test_a_manifest_from_windows_has_the_paths_and_line_endings_of_linux(kind, monkeypatch, capsys):
    arguments = [*kind, "--vip=192.0.2.10", "--peers=192.0.2.11,192.0.2.12", "--key-file=/etc/key"]
    manifest.main(arguments)
    parse = manifest.parse

    def parse_on_windows(flags):
        settings, vips = parse(flags)
        paths = {name: PureWindowsPath(getattr(settings, name)) for name in ("key_file", "state_dir")}
        return replace(settings, **paths), vips

    monkeypatch.setattr(manifest, "parse", parse_on_windows)
    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream := io.TextIOWrapper(io.BytesIO(), newline="\r\n"))
        assert manifest.main(arguments) == 0
    assert stream.buffer.getvalue().decode() == capsys.readouterr().out


def test_a_pipe_of_windows_has_a_reader_until_a_write_fails(monkeypatch, tmp_path):
    def write_to_closed_pipe(_):
        raise OSError(errno.EINVAL, "Invalid argument")

    with (tmp_path / "pipe").open("w") as stream, monkeypatch.context() as patch:
        output = Output(stream)
        patch.setattr(sys, "platform", "win32")
        patch.setattr(os.path, "samestat", lambda *_: True)  # pipes and devices have no inodes there
        assert has_reader(stream)
        patch.setattr(stream, "write", write_to_closed_pipe)
        output.write("text")
        assert not has_reader(stream)


def test_the_old_console_of_windows_gets_no_escape_sequences(monkeypatch):
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr("crier_cli.common.output.detect_legacy_windows", lambda: True)
    console = io.StringIO()
    console.isatty = lambda: True
    output = Output(console)
    output.clear_before_next_write()
    output.say(Styled("fail", "bold red"))
    assert "\x1b" not in console.getvalue()
