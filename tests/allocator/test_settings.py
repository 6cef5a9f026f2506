"""Tests that the controller accepts MetalLB's flags and variables, and names a wrong one."""

from __future__ import annotations

import pytest

from allocator.settings import parse
from crier.ops.settings.flags import SettingsError

ENVIRON = {"METALLB_NAMESPACE": "metallb-system", "METALLB_POD_NAME": "controller-0"}


def test_the_environment_of_metallbs_manifests() -> None:
    settings = parse(
        ["--port=7472", "--log-level=debug", "--tls-min-version=VersionTLS12"],
        ENVIRON
        | {
            "METALLB_ML_SECRET_NAME": "memberlist",
            "METALLB_DEPLOYMENT": "controller",
            "METALLB_BGP_TYPE": "frr-k8s",
        },
    )
    assert (settings.namespace, settings.pod_name) == ("metallb-system", "controller-0")
    assert (settings.ml_secret_name, settings.deployment) == ("memberlist", "controller")
    assert (settings.metrics_port, settings.log_level) == (7472, "debug")
    assert settings.health_port == 17472  # the default, whatever --port is
    assert (settings.lb_class, settings.health_host, settings.tls_cipher_suites) == ("", "", ())


METALLB_FLAGS = """
--port 9120 --kubeconfig /k --namespace x --log-level all --pprof-bind-address :1 --lb-class c
--health-probe-port 1 --pod-name p --tls-min-version VersionTLS12 --metrics-cert-dir /d
--tls-cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 --tls-curve-preferences 29
--ml-secret-name s --deployment d --disable-cert-rotation --cert-dir /c --cert-service-name n
--webhook-mode disabled --webhook-secret w --webhook-http2=false
"""


def test_every_flag_of_metallb_is_accepted() -> None:
    parse(METALLB_FLAGS.split(), {})


def test_the_webhook_has_metallbs_defaults() -> None:
    settings = parse([], ENVIRON)
    assert (settings.webhook_mode, settings.webhook_port, settings.webhook_cert_dir) == ("enabled", 9443, "")
    assert settings.webhook_secret == "metallb-webhook-cert"
    assert settings.webhook_service == "metallb-webhook-service"
    # While the controller rotates the certificate itself, it uses the Secret and no directory.
    assert parse(["--cert-dir", "/c"], ENVIRON).webhook_cert_dir == ""
    assert parse(["--cert-dir", "/c", "--disable-cert-rotation"], ENVIRON).webhook_cert_dir == "/c"
    assert parse(["--webhook-mode=onlywebhook"], ENVIRON).webhook_mode == "onlywebhook"


@pytest.mark.parametrize(
    ("argv", "environ", "problem"),
    [
        ([], {"METALLB_NAMESPACE": "n"}, "--pod-name (or METALLB_POD_NAME): required"),
        (["--port", "70000"], ENVIRON, "--port: 70000 is not in 0..65535"),
        (["--log-level", "loud"], ENVIRON, "--log-level: 'loud' is not one of"),
        (["--webhook-mode", "sometimes"], ENVIRON, "--webhook-mode: 'sometimes' is not one of"),
        (["--tls-curve-preferences", "x"], ENVIRON, "--tls-curve-preferences: 'x' is not the number"),
        (["--nonsense"], ENVIRON, "--nonsense: unknown flag"),
    ],
)
def test_a_bad_setting_is_named_in_one_line(argv: list[str], environ: dict[str, str], problem: str) -> None:
    with pytest.raises(SettingsError) as found:
        parse(argv, environ)
    assert str(found.value).startswith(problem)
    assert "\n" not in str(found.value)
