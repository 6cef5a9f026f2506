"""Defines the exceptions of the lab, the simulated cluster for tests and the demo."""

from __future__ import annotations


class LabError(Exception):
    """Raised if a step in the lab fails.  The text names the step and the reason."""


class NotPossible(LabError):
    """Raised if this machine or user cannot run the lab, for example because a tool is missing."""


class NotPermitted(NotPossible):
    """Raised if only root can run this part of the lab here."""
