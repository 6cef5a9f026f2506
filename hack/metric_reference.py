"""Lists the metrics of controller and speaker, with their help texts, for hack/reference.py.

A metric reads its source only at a scrape, so placeholders can stand for a running program.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterable, Iterator
from typing import Any, Final
from unittest.mock import MagicMock

from markdown_tables import code, table

from allocator import feature_list as controller_features
from allocator.term import Term
from crier.ops.containment import Failures, import_optional
from crier.ops.metrics import Family
from speaker import feature_list as speaker_features
from speaker import settings as speaker_settings
from speaker.controlplane.controlplane import ControlPlane

MARK: Final = "<!-- From here on: made by hack/reference.py from the programs' metrics. -->\n"
SETTINGS: Final = speaker_settings.parse(
    [
        "--node-name=node",
        "--pod-name=speaker",
        "--namespace=reference",
        "--balance",
        "--ml-bindaddr=192.0.2.1",
        "--ml-labels=app=metallb",
    ],
    {},
)
"""Those of a speaker with all metrics."""


def reference() -> Iterator[str]:
    logging.disable()  # connection persistence warns that it has no BPF program
    term = Term(MagicMock(), MagicMock(leader_elect=False), "")
    yield from describe("Controller", term._metrics._families.values())
    for entry in controller_features.FEATURES:
        feature_class = import_optional(controller_features.PACKAGE, entry.location)
        yield from describe(f"Controller, with {entry.name}", list_feature_metrics(feature_class))

    controlplane = MagicMock(_failures=Failures(), _settings=SETTINGS)
    yield from describe("Speaker", ControlPlane._make_metrics(controlplane).registry._families.values())
    for feature in speaker_features.FEATURES:
        feature_class = speaker_features.import_class(feature.controlplane)
        yield from describe(f"Speaker, with {feature.name}", list_feature_metrics(feature_class))


def list_feature_metrics(feature_class: Any) -> Iterable[Family]:
    if "list_metrics" not in vars(feature_class):
        return ()
    context = MagicMock(settings=SETTINGS)
    context.dataplane.hello.node = SETTINGS.node_name
    context.dataplane.hello.controlplane_starts = 1
    feature = feature_class(*(context for _ in inspect.signature(feature_class).parameters))
    return list(feature.list_metrics())


def describe(title: str, metrics: Iterable[Family]) -> Iterator[str]:
    if rows := sorted((code(each.name), each.kind, code(*each.labels), each.help) for each in metrics):
        yield f"\n## {title}\n"
        yield from table(("metric", "type", "labels", "meaning"), rows)
