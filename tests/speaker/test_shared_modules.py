"""Tests that the speaker imports the modules of both planes once, before its fork."""

import subprocess
import sys

PROGRAM = """
import importlib, sys
from speaker.__main__ import SHARED_MODULES
for name in SHARED_MODULES:
    importlib.import_module(name)
before = set(sys.modules)
import speaker.{plane}.main
print(*sys.modules.keys() - before)
"""


def test_no_module_of_crier_is_imported_by_both_planes_after_the_fork():
    dataplane, controlplane = (
        set(subprocess.check_output([sys.executable, "-c", PROGRAM.format(plane=plane)], text=True).split())
        for plane in ("dataplane", "controlplane")
    )
    assert {
        name for name in dataplane & controlplane if name.startswith(("bgp_lite", "crier", "speaker"))
    } == set()
