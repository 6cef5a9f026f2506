"""Offers the virtual clock to the tests in this folder."""

from tests.virtual import virtual_clock

__all__ = ["virtual_clock"]
