"""Finds the flag behind each value of the chart, so that both have the same limits.

`speaker.connectionWait` belongs to the speaker's `--connection-wait`.  `OTHER_NAMES` has the exceptions.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

from allocator.settings import Settings as ControllerSettings
from crier.ops.settings.duration import parse_duration
from crier.ops.settings.flags import Choices, DurationRange, Flag, IntegerRange, declared
from speaker.settings import Settings as SpeakerSettings

SPEAKER: Final = {flag.name: flag for flag in declared(SpeakerSettings).values()}
CONTROLLER: Final = {flag.name: flag for flag in declared(ControllerSettings).values()}
PROGRAMS: Final = {"speaker": SPEAKER, "controller": CONTROLLER}
OTHER_NAMES: Final = {
    "controller.livenessProbe.port": CONTROLLER["--health-probe-port"],
    "controller.readinessProbe.port": CONTROLLER["--health-probe-port"],
    "podFailover.maxNodesDown": CONTROLLER["--max-nodes-down"],
    "prometheus.metricsPort": SPEAKER["--port"],
    "prometheus.plainMetricsPort": SPEAKER["--plain-metrics-port"],
    "speaker.gratuitousARPInterval": SPEAKER["--gratuitous-interval"],
    "speaker.livenessProbe.port": SPEAKER["--health-probe-port"],
    "speaker.memberlist.mlBindPort": SPEAKER["--ml-bindport"],
    "speaker.readinessProbe.port": SPEAKER["--health-probe-port"],
    "tls.minVersion": SPEAKER["--tls-min-version"],
}
COMPUTED: Final = {"--bgp-type"}
"""Flags whose values the templates choose themselves."""
STRICTER: Final = {"prometheus.metricsPort": {"minimum": 1}}
"""Limits that only the chart has: a `containerPort` cannot be 0."""


def find_flags(paths: Iterable[str]) -> dict[str, Flag]:
    """Return the flags that have limits, by the paths of their values."""
    found = {}
    for path in paths:
        program, _, name = path.partition(".")
        flag_name = "--" + re.sub("(?=[A-Z])", "-", name).lower()
        flag = OTHER_NAMES.get(path) or PROGRAMS.get(program, {}).get(flag_name)
        if flag and flag.limits:
            found[path] = flag
    return found


def find_unchecked(templates: str, flags: Mapping[str, Flag]) -> list[str]:
    """Return the flags with limits that the templates set, although no value belongs to them."""
    passed = {*re.findall(r"(--[\w-]+)=\{\{", templates), *re.findall(r"name: (\w+)", templates)}
    limited = (flag for program in PROGRAMS.values() for flag in program.values() if flag.limits)
    names = {flag.name for flag in limited if passed & {flag.name, flag.env, *flag.other_names}}
    return sorted(names - COMPUTED - {flag.name for flag in flags.values()})


def describe_value(path: str, default: object, flag: Flag) -> dict[str, Any]:
    """Return the JSON schema of a value.  It may be null if its default is."""

    def typed(name: str) -> dict[str, Any]:
        return {"type": [name, "null"] if default is None else name}

    match flag.limits:
        case IntegerRange(minimum, maximum):
            return typed("integer") | {"minimum": minimum, "maximum": maximum} | STRICTER.get(path, {})
        case DurationRange():
            return typed("string") | {"pattern": r"^[0-9]+(\.[0-9]+)?m?s$"}
        case Choices(words):
            return {"enum": [None, *words] if default is None else [*words]}
    raise ValueError(f"{flag.name} has no limits")


def describe_durations(flags: Mapping[str, Flag]) -> dict[str, Any]:
    """Return the ranges of durations for templates/refusals.yaml, because a schema cannot compare them."""
    return {
        path: {
            "range": flag.metavar,
            "minSeconds": float(parse_duration(flag.limits.minimum)),
            "maxSeconds": float(parse_duration(flag.limits.maximum)),
        }
        for path, flag in flags.items()
        if isinstance(flag.limits, DurationRange)
    }
