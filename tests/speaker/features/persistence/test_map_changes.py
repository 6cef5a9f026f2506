"""Writes a history of small changes, and compares the kernel's maps with the wanted entries after each."""

from __future__ import annotations

import random

import pytest

from crier.ops.dicts import CopyOnWriteDict, set_or_remove
from speaker.features.persistence.kernel import hints, layout
from speaker.features.persistence.kernel.keys import address_key, index_key, port_key
from speaker.features.persistence.kernel.layout import PortFlag, VipFlag
from speaker.features.persistence.kernel.node_ids import NO_NODE

pytestmark = pytest.mark.root

VALUES = {
    "vips": [layout.Vip(flags=flags).pack() for flags in (VipFlag(0), VipFlag.PINGS)],
    "ports": [layout.Port(table=NO_NODE, flags=flags).pack() for flags in (PortFlag(0), PortFlag.GONE)],
}


@pytest.mark.parametrize("seed", range(3))
def test_the_maps_and_their_hints_follow_each_change(lan, seed):
    rng, program = random.Random(seed), lan["a"].program
    wanted = {"vips": CopyOnWriteDict(), "ports": {}, "senders": {}, "untranslated": {}}
    for _ in range(100):
        name, address = rng.choice(list(VALUES)), f"192.0.2.{rng.randrange(6)}"
        key = address_key(address) if name == "vips" else port_key(address, "UDP", 53)
        wanted[name] = wanted[name].copy()
        set_or_remove(wanted[name], key, rng.choice((None, *VALUES[name])))
        program.write(wanted)
        assert {name: program.maps[name].read() for name in wanted} == wanted
        assert program.maps["hints"].get(index_key(0)) == hints.build(**wanted)
