"""Tests keepalived in the lab: its configuration, and that the virtual address moves."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from lab.comparison import keepalived
from lab.comparison.keepalived import VIP, Keepalived, render
from lab.errors import LabError, NotPossible
from lab.host import run_directory
from lab.host.run_directory import Run
from lab.lan import plan_hosts
from tests.lab.lans import pings
from tests.tools.waiting import PATIENCE, wait_until


def test_the_default_configuration_leaves_the_timing_to_keepalived() -> None:
    host = plan_hosts(Run("abcdef"), 2)[2]
    assert host.name == "node-1"
    text = render(host, 200, None)
    assert "router_id node-1" in text
    assert "priority 200" in text
    assert f"{VIP}/24 dev eth0" in text
    assert "advert_int" not in text
    assert "vrrp_version" not in text
    assert text.count("{") == text.count("}")


def test_adverts_under_a_second_need_version_3() -> None:
    text = render(plan_hosts(Run("abcdef"), 2)[2], 190, 0.03)
    assert "advert_int 0.03\n" in text
    assert "vrrp_version 3\n" in text
    assert text.count("{") == text.count("}")


def test_without_keepalived_the_error_names_the_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    with (
        run_directory.create(tmp_path) as run,
        pytest.raises(NotPossible, match="Debian package keepalived"),
    ):
        Keepalived(run, 2, None)


@pytest.mark.netns
@pytest.mark.system
async def test_the_address_moves_when_its_owner_loses_power(tmp_path: Path) -> None:
    run = run_directory.create(tmp_path)
    try:
        peer = Keepalived(run, 2, 0.1)
        await peer.start(lambda text: None)
        assert await peer.addresses() == {keepalived.SERVICE.name: [str(VIP)]}
        client = peer.lan.client
        wait_until(lambda: pings(client, VIP))
        peer.power_off("node-1")
        wait_until(lambda: pings(client, VIP))
        assert not peer.processes.unexpected_deaths()
    except LabError as problem:
        pytest.fail(str(problem))
    finally:
        run.remove()
    for process in peer.processes.all.values():
        process.popen.wait(timeout=PATIENCE)
