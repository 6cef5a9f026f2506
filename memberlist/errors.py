"""The exceptions of this package."""

from __future__ import annotations

import os


class MemberlistError(Exception):
    """Base class of the exceptions of this package."""


class UsageError(MemberlistError, ValueError):
    """An argument is invalid.  The call had no effect."""


class ConfigError(MemberlistError):
    """A setting is wrong.  The text names the setting and the allowed values."""


class DecodeError(MemberlistError):
    """Received bytes are not valid.  Decoders raise nothing else."""


class JoinError(MemberlistError):
    """A join has failed.  The text gives the reason, for each address if there are several."""


class Timeout(MemberlistError):
    """A reply did not come in time, or a broadcast was not finished in time.

    The broadcast may still reach all members.
    """


class CannotSendError(MemberlistError):
    """A message is larger than other members accept.  The text gives the limit."""


def reason(problem: Exception) -> str:
    """Return the text of an error.  For a system error, leave out its number and address."""
    number = problem.errno if isinstance(problem, OSError) else None
    return os.strerror(number) if number else str(problem)
