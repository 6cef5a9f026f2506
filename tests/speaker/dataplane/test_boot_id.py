"""A new network namespace stands for a node that is a container, and has restarted."""

import subprocess
import sys

import pytest

from speaker.dataplane.boot_id import read_boot_id

PRINT = [sys.executable, "-c", "from speaker.dataplane.boot_id import read_boot_id; print(read_boot_id())"]


def test_the_next_speaker_of_a_node_has_the_same_boot_id():
    assert int(subprocess.check_output(PRINT)) == read_boot_id()


@pytest.mark.netns
def test_a_node_that_shares_its_kernel_gets_a_new_boot_id_at_each_start():
    starts = [int(subprocess.check_output(["unshare", "--net", *PRINT])) for _ in range(2)]
    assert len({read_boot_id(), *starts}) == 3
