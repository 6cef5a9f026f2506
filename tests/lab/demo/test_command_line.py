"""Tests that `crier demo`, which builds a cluster in network namespaces, refuses bad flags and unfit machines
with one message and status 2.  The last two tests are about the command `crier` itself.
"""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from crier_cli import main
from lab import router
from lab.demo import command_line as demo
from lab.host.privileges import Privileges


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--nodes", "1"], "argument --nodes: 1 is not between 2 and 10"),
        (["--nodes", "eleven"], "argument --nodes: 'eleven' is not a whole number"),
        (["--gossip-port", "70000"], "argument --gossip-port: 70000 is not between 1 and 65535"),
        (["--scenario", "nap"], "argument --scenario: 'nap' is none of all, stop, kill"),
        (["--services", "web,web"], "argument --services: 'web' is named twice"),
        (["--runs", "0"], "argument --runs: 0 is not between 1 and 100"),
        (["--seed", "-1"], "argument --seed: -1 is not between 0 and"),
        (["--api", "real"], "argument --api: invalid choice: 'real'"),
        (["--data-path", "kube-proxy"], "--data-path: kube-proxy needs --api kube"),  # not the default
        (["--bgp", "quagga"], "argument --bgp: invalid choice: 'quagga'"),
        (["--node", "3"], "unrecognized arguments: --node 3"),  # flags cannot be abbreviated
        (["--compare", "metallb", "--scenario", "egress"], "--compare does not work with --scenario egress"),
        (["--scenario", "no-forwarding", "--nodes", "2"], "--scenario no-forwarding needs three nodes"),
        (["--scenario", "no-forwarding", "--bgp"], "--bgp does not work with --scenario no-forwarding"),
        (["--compare", "metallb", "--bgp"], "--compare does not work with --bgp"),
        (["--interactive", "--scenario", "kill"], "--interactive does not work with --scenario"),
        (["--interactive"], "--interactive needs a terminal"),  # pytest captures the output
        (["--record", "."], "--record: . is a directory"),
        (["please"], "unrecognized arguments: please"),
    ],
)
def test_an_invalid_flag_is_refused_in_one_line(
    arguments: list[str], message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        demo.main(arguments)
    assert ended.value.code == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith(f"crier demo: {message}")
    assert captured.err.count("\n") == 1


@pytest.mark.netns
def test_a_file_as_report_directory_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("in the way", encoding="utf-8")
    assert demo.main(["--report-dir", str(tmp_path / "file")]) == 2
    assert capsys.readouterr().err.startswith(f"crier demo: --report-dir: {tmp_path / 'file'}: ")


@pytest.mark.root
def test_removing_the_namespaces_of_an_unknown_run_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert demo.main(["--remove", "abcdef"]) == 2
    assert "there is no run abcdef" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--balance"], "--balance needs root to load the BPF program: run `sudo make demo ARGS=--balance`"),
        (["--api", "kube"], "run `sudo make demo ARGS='--api kube'`"),
    ],
)
def test_a_flag_that_needs_root_names_the_command(arguments, message, monkeypatch, capsys):
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr(demo, "check_machine", lambda: None)
    monkeypatch.setattr(demo, "find_privileges", lambda: Privileges.NAMESPACES)  # in a user namespace
    assert demo.main(arguments) == 2
    assert message in capsys.readouterr().err


def test_a_missing_tool_is_named_with_its_package(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))  # all tools are missing, and ip is checked first
    assert demo.main([]) == 2
    assert capsys.readouterr().err == "crier demo: ip is not installed (Debian package iproute2)\n"


@pytest.mark.root
def test_a_missing_router_is_named_with_its_packages(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lacks = replace(router.KINDS["frr"], programs=("no-such-daemon",))
    monkeypatch.setitem(router.KINDS, "frr", lacks)
    assert demo.main(["--bgp"]) == 2  # the default router is FRR
    message = "crier demo: no-such-daemon is not installed (Debian packages frr and bird2)\n"
    assert capsys.readouterr().err == message


def test_a_missing_python_package_is_named_before_anything_starts(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "blessed", None)  # as if the terminal library were not installed
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    with pytest.raises(SystemExit) as ended:
        demo.main(["--interactive"])
    assert ended.value.code == 2
    assert "pipx inject crier-lb blessed" in capsys.readouterr().err


def test_a_user_who_may_create_no_namespaces_is_told_to_use_sudo(monkeypatch, tmp_path, capsys):
    for tool in ("ip", "nft", "nsenter", "setpriv"):  # the demo first checks that these exist
        (tmp_path / tool).symlink_to("/bin/true")
    refuses = tmp_path / "unshare"
    refuses.write_text(
        "#!/bin/sh\necho 'unshare failed: Operation not permitted' >&2\nexit 1\n", encoding="utf-8"
    )
    refuses.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert demo.main([]) == 2
    assert capsys.readouterr().err.endswith("nor a user namespace: run `sudo make demo`\n")


def test_crier_lists_demo_and_needs_a_known_subcommand(capsys: pytest.CaptureFixture[str]) -> None:
    assert "demo" in main.verbs()
    assert main.main(["frobnicate"]) == 2
    assert "there is no subcommand frobnicate" in capsys.readouterr().err
    assert main.main([]) == 2
    assert main.main(["--help"]) == 0
    assert "failover demo" in capsys.readouterr().out


def test_the_installed_program_starts() -> None:
    program = Path(sys.executable).parent / "crier"
    done = subprocess.run([program, "--version"], capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout.strip()[0].isdigit()
