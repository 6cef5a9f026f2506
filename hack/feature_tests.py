#!/usr/bin/env python3
"""Prints the long tests of the optional features whose code has changed: `hack/feature_tests.py [BASE]`.

These features have no system test that CI always runs.  BASE is the commit to compare with, by default the
parent of HEAD.  In a pull request, that parent is the target branch.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

CHECKOUT: Final = Path(__file__).resolve().parents[1]
DHCP: Final = "tests/e2e/dynamic_pools/test_dhcp.py"
LAN_PREFIX: Final = "tests/e2e/dynamic_pools/test_lan_prefix.py"
POD_FAILOVER: Final = "tests/e2e/test_pod_failover.py"
TESTS: Final = {
    "allocator/features/dynamic_pools": (DHCP, LAN_PREFIX),
    "allocator/features/pod_failover": (POD_FAILOVER,),
    "speaker/features/dhcp": (DHCP,),
    "speaker/features/dynamic_pools": (DHCP, LAN_PREFIX),
    "speaker/features/egress": ("tests/e2e/test_egress_bypass.py", "tests/e2e/test_routed_egress.py"),
    "speaker/features/lan_prefix": (LAN_PREFIX,),
    "speaker/features/pod_failover": (POD_FAILOVER,),
    "speaker/features/symmetric_routing": ("tests/e2e/test_second_network.py",),
}
"""The files with long tests, by the folder of their feature."""


def select_tests(changed: Sequence[Path]) -> list[str]:
    folders = {str(folder) for path in changed for folder in path.parents}
    return sorted({test for folder in folders & TESTS.keys() for test in TESTS[folder]})


def main(base: str = "HEAD~") -> None:
    names = subprocess.check_output(["git", "diff", "--name-only", "-z", base, "--"], cwd=CHECKOUT, text=True)
    print(*select_tests([Path(name) for name in names.split("\0")]))


if __name__ == "__main__":
    main(*sys.argv[1:])
