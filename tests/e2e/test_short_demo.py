"""Runs a demo that turns the VIP's node off.  Asserts only the final state, so a slow machine passes too."""

from __future__ import annotations

from pathlib import Path

import pytest
from scapy.layers.l2 import ARP
from scapy.utils import rdpcap

from tests.e2e.lab import run_demo

pytestmark = [pytest.mark.netns, pytest.mark.alone]


def test_another_node_serves_the_vip_after_a_power_loss(tmp_path: Path) -> None:
    (scenario,) = run_demo(tmp_path, "--scenario", "power-off", "--services", "web")["scenarios"]
    (vip,) = scenario["vips"]
    assert vip["recovered"], vip
    # `to` is None unless exactly one node has the VIP.  `node` is the one without power.
    assert vip["owners_after"] == [vip["to"]], vip
    assert vip["to"] != scenario["node"]
    frames = rdpcap(str(tmp_path / "failover.pcap"))  # searched for a gratuitous ARP
    assert any(frame[ARP].psrc == frame[ARP].pdst == vip["address"] for frame in frames if ARP in frame)
