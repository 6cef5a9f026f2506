"""Tests which addresses move together.  `cluster` takes the addresses of each Service."""

from __future__ import annotations

from crier.diagnosis.address_groups import AddressGroup, address_groups
from tests.crier_cli.builders import cluster


def test_services_that_share_an_address_are_one_group() -> None:
    services = {"a": ("10.20.30.1", "10.20.30.2"), "b": ("10.20.30.2",), "c": ("10.20.30.3",)}
    assert address_groups(cluster(services)) == (
        AddressGroup(("10.20.30.1", "10.20.30.2"), ("default/a", "default/b")),
        AddressGroup(("10.20.30.3",), ("default/c",)),
    )
