"""Tests the lab's keepalived, with which the benchmarks compare Crier: that it runs, and fails over."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from lab.comparison import keepalived
from lab.comparison.keepalived import VIP, Keepalived
from lab.errors import LabError, NotPossible
from lab.host import run_directory
from tests.lab.lans import pings
from tests.tools.waiting import PATIENCE, wait_until


def test_without_keepalived_the_error_names_the_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    with (
        run_directory.create(tmp_path) as run,
        pytest.raises(NotPossible, match="Debian package keepalived"),
    ):
        Keepalived(run, 2, None)  # two nodes, default timers


@pytest.mark.netns
@pytest.mark.system
@pytest.mark.parametrize("advert_interval", [None, 0.1], ids=["default timers", "VRRP version 3"])
@pytest.mark.long
async def test_the_address_moves_when_its_owner_loses_power(tmp_path: Path, advert_interval) -> None:
    run = run_directory.create(tmp_path)
    try:
        peer = Keepalived(run, 2, advert_interval)  # node-1 has the higher priority
        await peer.start(lambda text: None)  # ignores the progress messages
        assert await peer.addresses() == {keepalived.SERVICE.name: [str(VIP)]}
        client = peer.lan.client
        wait_until(lambda: pings(client, VIP))
        peer.power_off("node-1")
        wait_until(lambda: pings(client, VIP))
        assert not peer.processes.unexpected_deaths()
    except LabError as problem:
        pytest.fail(str(problem))
    finally:
        run.remove()  # kills the processes
    for process in peer.processes.all.values():
        process.popen.wait(timeout=PATIENCE)
