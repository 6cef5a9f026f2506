"""Reads the resources and the router configurations of the BGP guide, with the addresses of the lab."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import yaml

from lab.router import Bird, Frr, Neighbour
from tests.docs.blocks import find_block

GUIDE = "docs/guides/bgp.md"
ROUTER_ASN, FRR_NUMBER, BIRD_NUMBER = 64513, 254, 253
"""The routers' AS number, and the last part of their addresses."""
FIRST_EXAMPLE = "name: router"
"""Words that only the resources of the first example have."""


def read_block(words: str) -> str:
    return find_block(GUIDE, words).replace("203.0.113.254", "172.30.0.253").replace("192.0.2.", "172.30.0.")


def read_resources(words: str) -> list[dict[str, Any]]:
    return list(yaml.safe_load_all(read_block(words)))


class GuidesFrr(Frr):
    def _base(self) -> list[str]:
        return read_block("maximum-paths").splitlines()

    def add_bfd(self) -> None:
        self.do(*read_block("profile steady").splitlines())


class GuidesBird(Bird):
    def _render(self, neighbours: Iterable[Neighbour]) -> str:
        return read_block("template bgp")
