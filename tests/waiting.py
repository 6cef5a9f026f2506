"""The former name of `tests.tools.waiting`, for scripts outside the repository."""

from tests.tools.waiting import wait_until

__all__ = ["wait_until"]
