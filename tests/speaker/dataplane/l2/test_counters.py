"""Tests the count of received frames in /proc/net/dev, which shows whether the LAN reaches a node."""

from __future__ import annotations

from pathlib import Path

from crier.net.frame_counters import count_received

TABLE = """\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls
    lo:    9000      90    0    0    0     0          0         0     9000      90    0    0    0     0
  eth0:123456789    700    0    0    0     0          0        30     5000      50    0    0    0     0
eth0.7:     400       4    0    0    0     0          0         0        0       0    0    0    0     0
"""


def test_the_frames_of_the_given_interfaces_are_counted_without_multicast(tmp_path: Path) -> None:
    path = tmp_path / "dev"
    assert count_received({"eth0"}, path) == 0
    path.write_text(TABLE)
    assert count_received({"eth0", "eth0.7", "eth1"}, path) == (700 - 30) + 4
