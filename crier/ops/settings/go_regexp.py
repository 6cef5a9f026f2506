"""Compiles the patterns in MetalLB's file of excluded interfaces, which have the syntax of RE2."""

from __future__ import annotations

import os
from collections.abc import Callable


def compile_pattern(pattern: str) -> Callable[[str], bool]:
    """Return a function that says whether the expression matches a part of a name.  Raises ValueError."""
    import re2  # it takes 2 MiB, and the speaker without Kubernetes has no patterns

    options = re2.Options()
    options.log_errors = False
    try:
        # Bytes, because the name of an interface need not be UTF-8.
        compiled = re2.compile(os.fsencode(pattern), options)
    except re2.error as problem:
        raise ValueError(f"{pattern!r} is not a regular expression: {os.fsdecode(problem.args[0])}") from None
    return lambda name: compiled.search(os.fsencode(name)) is not None
