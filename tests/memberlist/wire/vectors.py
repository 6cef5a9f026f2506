"""Reads the packets and streams that were recorded from hashicorp/memberlist."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

Vector = dict[str, Any]
VECTORS: list[Vector] = json.loads(
    (Path(__file__).parents[1] / "data" / "memberlist_vectors.json").read_text()
)
PACKETS = [vector for vector in VECTORS if vector["kind"] == "udp-packet"]
STREAMS = [vector for vector in VECTORS if vector["kind"].startswith("tcp-stream")]


def name_of(vector: Vector) -> str:
    return str(vector["name"])


def inner_messages(message: Vector) -> list[Vector]:
    if message["type"] in ("hasCrc", "compress"):
        return inner_messages(message["inner"])
    if message["type"] == "compound":
        return [leaf for part in message["parts"] for leaf in inner_messages(part)]
    return [message]
