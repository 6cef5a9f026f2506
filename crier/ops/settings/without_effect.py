"""Finds settings that a program accepts, but that have no effect, so that it can warn of them at its start.

Examples are a flag that needs another flag, a misspelled environment variable, and an unsubstituted
`$(NAME)`.  A flag's `needs` is `--other-flag`, `--other-flag=VALUE|VALUE`, or `NEVER` if Crier only accepts
the flag for MetalLB's manifests.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from crier.ops import logs
from crier.ops.settings.flags import NEVER, Flag, declared
from crier.ops.text import escape_and_cut, find_unsubstituted_variable

log = logs.get(__name__)

_OUR_VARIABLE: Final = re.compile(r"(METAL+I?B|CRIER)_(.{1,60})", re.IGNORECASE)
"""Matches the names of Crier's variables, also with a misspelled METALLB.  Group 2 is the rest."""
_SIMILAR: Final = 0.92
"""How similar a name must be to count as a misspelling.  It is high, because Kubernetes also sets variables
such as METALLB_WEBHOOK_SERVICE_PORT.
"""


def warn_of_mistakes(settings: Any, environ: Mapping[str, str]) -> None:
    for why in find_mistakes(settings, environ):
        log.warning("setting_without_effect", why=why)


def find_mistakes(settings: Any, environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each mistake.  `settings`: the result of `flags.parse`."""
    values = {flag: getattr(settings, field) for field, flag in declared(type(settings)).items()}
    for flag, value in values.items():
        if (unmet := _find_unmet_need(flag, values)) and value != flag.parse(flag.default):
            yield f"{flag.title} has no effect {'in Crier' if unmet == NEVER else f'without {unmet}'}"
        if variable := find_unsubstituted_variable(str(value)):
            yield f"{flag.title} contains {variable}, which nothing has replaced by its value"
    for name in sorted(environ.keys() - {flag.env for flag in values}):
        if meant := _find_meant(name, [*values]):
            yield f"the variable {escape_and_cut(name)} has no effect: write {meant}"


def _find_unmet_need(flag: Flag, values: Mapping[Flag, object]) -> str:
    """Return what the flag lacks to have an effect, directly or through the flag that it needs; or ""."""
    by_name = {each.name: each for each in values}
    seen: set[Flag] = set()
    while flag.needs and flag not in seen:  # two flags may need each other
        if flag.needs == NEVER:
            return NEVER
        seen.add(flag)
        name, _, choices = flag.needs.partition("=")
        value = values[by_name[name]]
        if not (value in choices.split("|") if choices else value):
            return flag.needs
        flag = by_name[name]
    return ""


def _find_meant(variable: str, flags: list[Flag]) -> str:
    """Return the variable or flag that an unknown variable resembles; "" if there is none."""
    found = _OUR_VARIABLE.fullmatch(variable)
    if found is None:
        return ""
    spellings = {_simplify(flag.name): flag.env or flag.name for flag in flags}
    spellings |= {_simplify(flag.env.partition("_")[2]): flag.env for flag in flags if flag.env}
    import difflib  # only a mistake needs its memory

    similar = difflib.get_close_matches(_simplify(found[2]), spellings, n=1, cutoff=_SIMILAR)
    return spellings[similar[0]] if similar else ""


def _simplify(name: str) -> str:
    return re.sub("[-_]", "", name.lower())
