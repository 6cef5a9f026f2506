"""Has the command that starts a browser without a window."""

from __future__ import annotations

import os
from typing import Final

BROWSER: Final = (
    "chromium", "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--hide-scrollbars",
    "--disable-background-networking", "--disable-component-update", "--disable-sync",
    "--window-size=1280,1100", "--enable-logging=stderr", *["--no-sandbox"] * (os.geteuid() == 0),
)  # fmt: skip
