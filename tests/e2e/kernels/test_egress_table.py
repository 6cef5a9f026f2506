"""Boots Debian's kernels in an emulator, and runs the tests of egress SNAT's nftables table in each."""

from __future__ import annotations

import pytest

from tests.e2e.kernels import debian, machine, pytest_guest

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

TESTS = "tests/speaker/features/egress/test_kernel.py"


@pytest.fixture(scope="module")
def ram_disk(tmp_path_factory):
    return pytest_guest.pack([TESTS], tmp_path_factory.mktemp("egress"))


@pytest.mark.parametrize("series", [debian.OLDEST, *debian.LONG_TERM, debian.NEWEST])
def test_the_egress_table_works(series, ram_disk, progress):
    assert machine.boot(debian.fetch(progress, series), ram_disk) == {"exit_status": 0}
