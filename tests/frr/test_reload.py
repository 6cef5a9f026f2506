"""Tests FrrBackend without sockets: a frr.conf for MetalLB's reloader."""

from __future__ import annotations

import os
import signal
import stat
from pathlib import Path

import pytest
import trio

from speaker.controlplane.bgp.frr.backend import FrrBackend, FrrPaths
from tests.frr.rig import apply, paths, peer, session, until

PASSWORD = b"geheim"


@pytest.fixture
def frr(tmp_path: Path) -> FrrPaths:
    etc = tmp_path / "etc"
    etc.mkdir()
    return FrrPaths(tmp_path / "run", etc / "frr.conf", etc / "reloader.pid")


async def wait_for_error(routers: FrrBackend, text: str) -> None:
    await until(lambda: text in session(routers).last_error)


async def test_the_reloader(frr: FrrPaths, nursery: trio.Nursery) -> None:
    """The reloader gets a signal for each change, and the sessions report its error."""
    frr.reloader_pid_file.write_text(f"{os.getpid()}\n")
    with trio.open_signal_receiver(signal.SIGHUP) as hangups:
        routers = FrrBackend(frr, debounce=0.01)
        nursery.start_soon(routers.run)
        apply(routers, [peer(password=PASSWORD)], paths("203.0.113.9/32"))
        with trio.fail_after(10):
            await anext(hangups)
        await wait_for_error(routers, "is configured by")
        text = frr.config_file.read_text()
        assert "neighbor 10.9.0.1 password geheim" in text
        assert "network 203.0.113.9/32" in text
        assert stat.S_IMODE(frr.config_file.stat().st_mode) == 0o600
        apply(routers, [peer(password=PASSWORD)], paths("203.0.113.10/32"))
        with trio.fail_after(10):
            await anext(hangups)
        text = frr.config_file.read_text()
        assert "network 203.0.113.10/32" in text
        assert "203.0.113.9/32" not in text
        (frr.config_file.parent / ".status").write_text("1795444598 failure\n")
        await wait_for_error(routers, "FRR's reloader could not apply the configuration")


async def test_the_lines_of_the_file_are_known_when_the_sockets_appear(
    frr: FrrPaths, nursery: trio.Nursery
) -> None:
    """Otherwise they would stay in FRR for good after their removal."""
    frr.reloader_pid_file.write_text(f"{os.getpid()}\n")
    with trio.open_signal_receiver(signal.SIGHUP) as hangups:
        routers = FrrBackend(frr, extra_lines=lambda: "ip prefix-list mine permit 192.0.2.0/24\n")
        nursery.start_soon(routers.run)
        apply(routers, [peer()], {})
        with trio.fail_after(10):
            await anext(hangups)
        await wait_for_error(routers, "is configured by")
        assert [line.text for line in routers._extras._sent] == ["ip prefix-list mine permit 192.0.2.0/24"]


async def test_without_reloader(frr: FrrPaths, nursery: trio.Nursery) -> None:
    routers = FrrBackend(frr)
    nursery.start_soon(routers.run)
    apply(routers, [peer()], {})
    await wait_for_error(routers, "there is neither an FRR socket nor")
    assert session(routers).state == "Idle"


@pytest.mark.parametrize("text", ["", "x", "0", "-1", "99999999999"])
async def test_an_invalid_process_id_file(frr: FrrPaths, text: str, nursery: trio.Nursery) -> None:
    frr.reloader_pid_file.write_text(text)
    routers = FrrBackend(frr)
    nursery.start_soon(routers.run)
    apply(routers, [peer()], {})
    await wait_for_error(routers, "reloader.pid: it has no process id")
