"""Tests FrrBackend without sockets: a frr.conf for MetalLB's reloader or vtysh.

`apply` gives the backend peers and routes, and `session` returns its view of a session.  `peer()` is `tor` at
10.9.0.1 in AS 65000, seen from AS 65001.  Without sockets, the backend cannot see the sessions, so the error
"is configured by" means success.
"""

from __future__ import annotations

import os
import signal
import stat
from pathlib import Path

import pytest
import trio

from speaker.controlplane.bgp.frr.backend import FrrBackend, FrrPaths
from speaker.controlplane.bgp.frr.reload import Reload
from tests.speaker.controlplane.bgp.frr.rig import apply, paths, peer, session
from tests.tools.waiting import PATIENCE, until

PASSWORD = b"geheim"


@pytest.fixture
def frr(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FrrPaths:
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    for name in ("bin", "etc"):
        (tmp_path / name).mkdir()
    etc = tmp_path / "etc"
    return FrrPaths(tmp_path / "run", etc / "frr.conf", etc / "reloader.pid")


async def wait_for_error(backend: FrrBackend, text: str) -> None:
    await until(lambda: text in session(backend).last_error)


async def test_the_reloader_gets_the_whole_file_and_a_signal(frr: FrrPaths, nursery: trio.Nursery) -> None:
    """This process plays the reloader, which writes a timestamp and its result into `.status`."""
    frr.reloader_pid_file.write_text(f"{os.getpid()}\n")
    with trio.open_signal_receiver(signal.SIGHUP) as hangups:
        backend = FrrBackend(frr, debounce=0.01)
        nursery.start_soon(backend.run)
        apply(backend, [peer(password=PASSWORD)], paths("203.0.113.9/32"))
        with trio.fail_after(PATIENCE):
            await anext(hangups)
        await wait_for_error(backend, "is configured by")
        text = frr.config_file.read_text()
        assert "neighbor 10.9.0.1 password geheim" in text
        assert "network 203.0.113.9/32" in text
        assert stat.S_IMODE(frr.config_file.stat().st_mode) == 0o600
        apply(backend, [peer(password=PASSWORD)], paths("203.0.113.10/32"))
        with trio.fail_after(PATIENCE):
            await anext(hangups)
        text = frr.config_file.read_text()
        assert "network 203.0.113.10/32" in text
        assert "203.0.113.9/32" not in text
        (frr.config_file.parent / ".status").write_text("1795444598 failure\n")
        await wait_for_error(backend, "FRR's reloader could not apply the configuration")


@pytest.mark.parametrize("status", ["1795444598 success\n", "17954"], ids=["success", "half written"])
def test_only_a_failure_of_the_reloader_is_an_error(frr: FrrPaths, status: str) -> None:
    frr.config_file.with_name(".status").write_text(status)
    assert Reload(frr.config_file, frr.reloader_pid_file).read_error() == ""


async def test_vtysh_gets_only_the_changes(frr: FrrPaths, nursery: trio.Nursery) -> None:
    """vtysh gets the changes, and its messages, which may contain passwords, are not reported."""
    vtysh = frr.config_file.parents[1] / "bin" / "vtysh"
    record = frr.config_file.with_name("seen")
    vtysh.write_text(f'#!/bin/sh\nexec /bin/cp "$2" {record}\n')
    vtysh.chmod(0o755)
    backend = FrrBackend(frr, debounce=0.01)
    nursery.start_soon(backend.run)
    apply(backend, [peer(password=PASSWORD)], paths("203.0.113.9/32"))
    await wait_for_error(backend, "is configured by")
    assert "neighbor 10.9.0.1 remote-as 65000" in record.read_text()
    record.unlink()
    apply(backend, [peer(password=PASSWORD)], paths("203.0.113.10/32"))
    await until(lambda: record.exists() and record.read_text().endswith("\n"))
    text = record.read_text()
    assert "  no network 203.0.113.9/32 route-map" in text
    assert "remote-as" not in text

    vtysh.write_text("#!/bin/sh\necho 'line 12: % Unknown command: neighbor x password geheim' >&2\nexit 2\n")
    apply(backend, [peer(password=PASSWORD)], {})
    await wait_for_error(backend, "vtysh ended with 2; invalid lines: 12")
    assert "geheim" not in session(backend).last_error


async def test_the_operators_extra_lines_in_the_file_are_remembered_as_sent(frr, nursery):
    """Once FRR's sockets appear, the backend must undo such a line if the operator removes it."""
    frr.reloader_pid_file.write_text(f"{os.getpid()}\n")
    with trio.open_signal_receiver(signal.SIGHUP) as hangups:
        backend = FrrBackend(frr, extra_lines=lambda: "ip prefix-list mine permit 192.0.2.0/24\n")
        nursery.start_soon(backend.run)
        apply(backend, [peer()], {})
        with trio.fail_after(PATIENCE):
            await anext(hangups)
        await wait_for_error(backend, "is configured by")
        assert [line.text for line in backend._extras._sent] == ["ip prefix-list mine permit 192.0.2.0/24"]


async def test_the_session_says_if_there_is_neither_a_reloader_nor_vtysh(frr, nursery):
    backend = FrrBackend(frr)
    nursery.start_soon(backend.run)
    apply(backend, [peer()], {})
    await wait_for_error(backend, "there is neither an FRR socket, nor")
    assert session(backend).state == "Idle"


@pytest.mark.parametrize("text", ["", "x", "0", "-1", "99999999999"])
async def test_an_invalid_process_id_file_is_reported(frr, text, nursery):
    frr.reloader_pid_file.write_text(text)
    backend = FrrBackend(frr)
    nursery.start_soon(backend.run)
    apply(backend, [peer()], {})
    await wait_for_error(backend, "reloader.pid: it has no process id")


async def test_the_session_says_if_vtysh_hangs(frr, nursery, monkeypatch):
    monkeypatch.setattr("speaker.controlplane.bgp.frr.reload.VTYSH_TIMEOUT", 0)
    (frr.config_file.parents[1] / "bin" / "vtysh").symlink_to("/bin/true")
    backend = FrrBackend(frr, debounce=0.01)
    nursery.start_soon(backend.run)
    apply(backend, [peer()], {})
    await wait_for_error(backend, "vtysh: no end within a minute")
