"""Has the seeds and the times for simulations in which speakers are killed."""

from __future__ import annotations

import os

import pytest

SEEDS = int(os.environ.get("CRIER_SEEDS", "1"))
seeds = pytest.mark.parametrize("seed", range(SEEDS))
DETECTION_TIME = 0.26
"""Seconds until all nodes know of a crash, without lost packets (see "Watchers" in memberlist's README)."""
EXTRA_TIME = 0.24
"""Additional seconds if the speaker returned less than 0.5 s after a suspicion, twice."""
RESTART_TIME = 0.4
"""Shortest time in seconds from SIGKILL until the next process of the speaker opens gossip."""
DOWNTIMES = (RESTART_TIME, RESTART_TIME, 0.6, 1.5, 4.0, 6.0, 9.0, 40.0)
"""Seconds for which a killed speaker is away: while it is suspected, about when it is declared dead, and
after the other nodes have removed it."""
