"""Captures and explains ARP and NDP frames, for `crier drill` and `crier decode`.

No other part of the command imports scapy.  `live.py` does so when a capture starts, because the import takes
a second, and because Crier's image has no scapy.
"""

from crier_cli.wire.dissect import dissect_ethernet
from crier_cli.wire.frames import Kind, NeighborFrame, describe_frame
from crier_cli.wire.live import CannotCapture, LiveCapture

__all__ = ["CannotCapture", "Kind", "LiveCapture", "NeighborFrame", "describe_frame", "dissect_ethernet"]
