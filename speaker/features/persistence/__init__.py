"""Decides what the maps of the BPF program contain (`speaker/features/persistence/kernel`), and runs it.

keeper.py      the driver: takes over from the last speaker; `lifecycle.py` says when
writer.py      keeps the maps up to date
contents.py    collects the entries: of nodes (`paths.py`), VIPs (`vips.py`) and shares (`plan.py`)
path_tests.py  sends the tests that `paths.py` asks for; `probes.py` builds their frames
hook_watch.py  keeps the program first at each interface, and tests it there
cleaning.py    deletes expired flows, and makes room for more
report.py      says how well all this works
"""
