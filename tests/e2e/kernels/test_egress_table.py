"""Boots Debian's kernels in an emulator, and runs the tests of egress SNAT's nftables table in each."""

from __future__ import annotations

import functools

import pytest

from tests.e2e.kernels import debian, machine, pytest_guest

pytestmark = [pytest.mark.system, pytest.mark.timeout(3600)]

TESTS = "tests/speaker/features/egress/test_kernel.py"
QUICK = "not short_connections and not large_table"
"""The two load tests take long in an emulator."""


@pytest.fixture(scope="module")
def pack(tmp_path_factory):
    """Return a function that builds a RAM disk which runs the selected tests."""

    @functools.cache
    def pack_selected(selection):
        return pytest_guest.pack([TESTS, "-k", selection], tmp_path_factory.mktemp("egress"))

    return pack_selected


@pytest.mark.parametrize(
    ("series", "selection"),
    [
        pytest.param(debian.OLDEST, "", id=debian.OLDEST),
        pytest.param(debian.NEWEST, QUICK, id="newest-quick"),
        *(
            pytest.param(each, "", id=each, marks=pytest.mark.long)
            for each in (*debian.LONG_TERM, debian.NEWEST)
        ),
    ],
)
def test_the_egress_table_works(series, selection, pack, progress):
    assert machine.boot(debian.fetch(progress, series), pack(selection)) == {"exit_status": 0}
