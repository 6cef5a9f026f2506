"""Tests how a stopping speaker tells a reboot from an upgrade, with imitated health ports."""

from __future__ import annotations

import pytest

from crier.net import kube_proxy
from speaker import node_shutdown


@pytest.mark.parametrize(
    ("had_kubelet", "kubelet", "had_proxy", "proxy", "is_reboot"),
    [
        (True, "works", True, "works", False),
        (True, "works", False, "absent", False),
        (False, "absent", True, "works", False),
        (False, "absent", False, "absent", False),
        (True, "silent", True, "unhealthy", False),
        (True, "absent", False, "absent", True),
        (True, "absent", True, "works", True),
        (True, "works", True, "absent", False),  # an update of kube-proxy
        (False, "absent", True, "absent", True),
    ],
)
async def test_a_reboot_ends_a_program_that_has_run(
    autojump_clock, monkeypatch, had_kubelet, kubelet, had_proxy, proxy, is_reboot
):
    async def connect(host, *_):
        return None if had_kubelet and host == "::1" else ConnectionRefusedError()

    async def get(host, port, _path):
        state = kubelet if port == node_shutdown.KUBELET_HEALTH_PORT else proxy
        return kube_proxy.Reply(state if host == "::1" else "absent")

    monkeypatch.setattr(node_shutdown, "find_connect_error", connect)
    monkeypatch.setattr(kube_proxy, "http_get", get)
    check = node_shutdown.RebootCheck()
    await check.find_kubelet()
    assert await check.is_reboot(has_kube_proxy=had_proxy) == is_reboot
