"""Tests the findings about bugs in Crier itself."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from crier.diagnosis import diagnose as module
from crier.ops.containment import Failure
from tests.crier_cli.builders import cluster
from tests.tools.contained import BUG, raise_bug


def test_each_check_that_fails_is_reported_and_the_others_run(monkeypatch) -> None:
    checks, healthy = module.ALL_CHECKS, module.diagnose(cluster())
    broken = [replace(each, find=raise_bug, needs=()) for each in checks]
    monkeypatch.setattr(module, "ALL_CHECKS", (*broken, *checks))
    findings = module.diagnose(cluster())
    assert [each.check for each in findings if BUG in str(each)] == [each.name for each in checks]
    assert tuple(each for each in findings if BUG not in str(each)) == healthy


def test_a_bug_in_all_speakers_is_one_finding_and_one_about_a_service_is_an_error() -> None:
    def with_failure(programs, failure: Failure):
        return tuple(
            replace(each, document=msgspec.structs.replace(each.document, failures=(failure,)))
            for each in programs
        )

    state = cluster()
    state = replace(
        state,
        speakers=with_failure(state.speakers, Failure("egress", BUG, fallback="it is off")),
        controllers=with_failure(state.controllers, Failure("allocation", BUG, services=("default/web",))),
    )
    error, warning = (each for each in module.diagnose(state) if BUG in str(each))
    assert (error.severity, [*error.subject_names("Service")]) == ("error", ["default/web"])
    assert (warning.severity, warning.about) == ("warning", "iris1, iris2, iris3")
    assert "so it is off" in str(warning)
