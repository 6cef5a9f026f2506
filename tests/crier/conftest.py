"""Offers the clocks of tests/tools/virtual to the tests in this folder."""

from tests.tools.virtual import virtual_clock
from tests.tools.virtual.steady import steady_clock

__all__ = ["steady_clock", "virtual_clock"]
