"""Offers the clocks of tests/virtual to the tests in this folder."""

from tests.virtual import virtual_clock
from tests.virtual.steady import steady_clock

__all__ = ["steady_clock", "virtual_clock"]
