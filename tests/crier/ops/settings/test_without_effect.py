"""Tests the warnings for settings without effect.

A flag's `needs` names the flag, and perhaps its values, without which it has no effect.  It is `NEVER` for
flags of MetalLB that Crier only accepts.  `standalone` is the speaker without Kubernetes.
"""

from __future__ import annotations

import pytest

from allocator.settings import Settings, parse
from crier.ops.settings.flags import NEVER, declared
from crier.ops.settings.without_effect import find_mistakes
from speaker import settings as speaker
from speaker.standalone import settings as standalone

NEEDED = {"METALLB_NAMESPACE": "metallb-system", "METALLB_POD_NAME": "controller"}


def mistakes(*flags: str, **variables: str) -> list[str]:
    environ = NEEDED | variables
    return list(find_mistakes(parse(flags, environ), environ))


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("METALLB_POD_FAILOVER", "CRIER_POD_FAILOVER"),
        ("CRIER_PODFAILOVER", "CRIER_POD_FAILOVER"),
        ("CRIER_POD_FAILOVR", "CRIER_POD_FAILOVER"),
        ("METALLB_LOG_LEVEL", "--log-level"),
    ],
)
def test_a_variable_that_is_nearly_one_of_ours(variable: str, meant: str) -> None:
    assert mistakes(**{variable: "true"}) == [f"the variable {variable} has no effect: write {meant}"]


def test_the_variables_of_kubernetes_and_of_the_other_program_are_no_mistakes() -> None:
    names = "METALLB_WEBHOOK_SERVICE_PORT", "METALLB_WEBHOOK_SERVICE_SERVICE_HOST", "METALLB_BGP_TYPE", "PORT"
    assert mistakes(**dict.fromkeys(names, "1")) == []
    own = dict.fromkeys(("CRIER_BPF_PROGRAM", "CRIER_HEALTH_FD"), "1")
    assert (
        list(
            find_mistakes(speaker.parse_as_given(["--node-name=a", "--pod-name=a", "--namespace=a"], {}), own)
        )
        == []
    )


def test_a_flag_that_needs_another_one() -> None:
    (mistake,) = mistakes("--max-nodes-down=7")
    assert mistake.endswith("has no effect without --pod-failover")
    assert mistakes("--max-nodes-down=7", "--pod-failover") == []


@pytest.mark.parametrize("variable", ["${CLASS}", "$(CLASS)", "${CLASS:-lan}"])
def test_a_variable_that_nothing_has_replaced(variable: str) -> None:
    (mistake,) = mistakes(f"--lb-class={variable}")
    assert mistake.startswith(f"--lb-class contains {variable}")


def test_a_flag_that_is_ignored_or_needs_a_value_of_another_one() -> None:
    assert mistakes("--pprof-bind-address=:1") == ["--pprof-bind-address has no effect in Crier"]
    assert mistakes("--cert-dir=/certs", "--disable-cert-rotation") == []
    # --cert-dir needs --disable-cert-rotation, which needs the webhook.  Both get a warning.
    _, indirect = mistakes("--cert-dir=/certs", "--disable-cert-rotation", "--webhook-mode=disabled")
    assert indirect == "--cert-dir has no effect without --webhook-mode=enabled|onlywebhook"


@pytest.mark.parametrize("settings", [Settings, speaker.Settings, standalone.Settings])
def test_each_flag_needs_one_that_exists(settings) -> None:
    flags = {flag.name: flag for flag in declared(settings).values()}
    for flag in flags.values():
        assert (flag.needs == NEVER) == ("and ignored" in flag.help), flag.name
        assert flag.needs.partition("=")[0] in {*flags, "", NEVER}


def test_an_interval_needs_a_check_from_the_flag_or_the_file(tmp_path) -> None:
    def warnings(*flags):
        parsed = standalone.parse(["--peers=192.0.2.1", "--check-interval=5000", *flags])
        return list(standalone.find_without_effect(*parsed))

    (tmp_path / "vips").write_text("[{address: 192.0.2.9, check: 'tcp://127.0.0.1:1'}]")
    assert warnings("--vip=192.0.2.9") == ["--check-interval has no effect without --check"]
    assert warnings(f"--vips-file={tmp_path}/vips") == []
