"""Tests the speaker's flags and environment variables, with all of MetalLB's.  `ml` is memberlist: gossip."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.ops.settings import common as common_settings
from crier.ops.settings.flags import SettingsError
from memberlist.failover_time import MAX_FAILOVER_TIME, MIN_FAILOVER_TIME
from speaker.settings import BgpType, parse
from tests.tools.waiting import PATIENCE

MANIFEST: Mapping[str, str] = {
    "METALLB_NODE_NAME": "iris1",
    "METALLB_POD_NAME": "speaker-x",
    "METALLB_HOST": "10.0.0.1",
    "METALLB_ML_BIND_ADDR": "10.0.0.1",
    "METALLB_ML_LABELS": "app=metallb,component=speaker",
    "METALLB_ML_SECRET_KEY_PATH": "/etc/ml_secret_key",
    "METALLB_NAMESPACE": "metallb-system",
}


def test_metallbs_manifest_starts_the_speaker() -> None:
    settings = parse(["--port=7472", "--log-level=info"], MANIFEST)
    assert (settings.node_name, settings.metrics_port, settings.log_level) == ("iris1", 7472, "info")
    assert (settings.ml_bind_addr, settings.ml_bind_port) == (ip_address("10.0.0.1"), 7946)
    assert settings.ml_secret_key_path == Path("/etc/ml_secret_key")
    assert settings.frrk8s_namespace == "metallb-system"  # by default the speaker's own
    assert settings.membership  # gossip is enabled
    assert settings.bgp_type is BgpType.NATIVE
    assert (settings.health_port, settings.bgp_debounce_ms) == (17472, 3000)  # the defaults, from here on
    assert settings.realtime  # real-time scheduling priority
    assert settings.ml_watch  # the fast failure detector
    assert settings.controlplane_command == ()
    assert settings.dataplane_fd is None


def test_every_flag_of_metallb_is_taken() -> None:
    settings = parse(
        [
            "-bgp-debounce-timeout=1", "-frrk8s-namespace=f", "-health-probe-port=1", "-host=h",
            "-ignore-exclude-lb", "-kubeconfig=/k", "-lb-class=c", "-log-level=all", "-metrics-cert-dir=/d",
            "-ml-bindaddr=::1", "-ml-bindport=1", "-ml-labels=a=b", "-ml-secret-key-path=/s",
            "-ml-wan-config",
            "-namespace=n", "-node-name=o", "-pod-name=p", "-port=2", "-pprof-bind-address=:1",
            "-tls-cipher-suites=", "-tls-curve-preferences=29", "-tls-min-version=VersionTLS12",
            "-gratuitous-arp-interval=2147483647", "-frrk8s-secret-passthrough",
        ],
        {"METALLB_BGP_TYPE": "frr-k8s"},
    )  # fmt: skip
    assert (settings.kubeconfig, settings.namespace, settings.ml_wan_config) == ("/k", "n", True)
    assert (settings.gratuitous_interval, settings.frrk8s_secret_passthrough) == (2147483647, True)


def test_passthrough_leaves_the_bgp_passwords_to_frr_k8s_only_in_that_mode() -> None:
    passthrough = ["--frrk8s-secret-passthrough"]
    assert parse(passthrough, MANIFEST).reads_bgp_passwords
    assert not parse(passthrough, {**MANIFEST, "METALLB_BGP_TYPE": "frr-k8s"}).reads_bgp_passwords


def test_the_last_of_several_equal_flags_counts() -> None:
    """A patch of MetalLB's manifests appends `--log-level=debug` to the arguments that exist."""
    assert parse(["--log-level=info", "--log-level=debug"], MANIFEST).log_level == "debug"


def test_the_metrics_port_may_be_0() -> None:
    assert parse(["--port=0"], MANIFEST).metrics_port == 0


def test_cipher_suites_are_accepted_also_with_tls_1_3() -> None:
    suites = "--tls-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    for version in ([], ["--tls-min-version=VersionTLS13"]):
        assert parse([suites, *version], MANIFEST).tls_cipher_suites


def test_a_flag_beats_the_variable() -> None:
    environ = {**MANIFEST, "METALLB_ML_BIND_PORT": "1"}
    assert parse(["--ml-bindport=7947", "-node-name", "other"], environ).ml_bind_port == 7947
    assert parse(["--ml-bindport=7947", "-node-name", "other"], environ).node_name == "other"
    assert parse([], environ).ml_bind_port == 1


@pytest.mark.parametrize("missing", ["METALLB_ML_BIND_ADDR", "METALLB_ML_LABELS"])
def test_gossip_needs_an_address_and_labels(missing: str) -> None:
    assert not parse([], {**MANIFEST, missing: ""}).membership


@pytest.mark.parametrize(
    ("argv", "value"),
    [
        (["--ml-wan-config"], True),
        (["-ml-wan-config"], True),
        (["--ml-wan-config=true"], True),
        (["--ml-wan-config=0"], False),
        ([], False),
    ],
)
def test_booleans_as_go_takes_them(argv: list[str], value: bool) -> None:
    assert parse(argv, MANIFEST).ml_wan_config is value


def test_the_control_planes_command_is_split_as_in_a_shell_and_its_descriptor_is_a_number() -> None:
    environ = {
        **MANIFEST,
        "CRIER_CONTROLPLANE_COMMAND": "python3 -c 'import this'",
        "CRIER_DATAPLANE_FD": "7",
    }
    assert parse([], environ).controlplane_command == ("python3", "-c", "import this")
    assert parse([], environ).dataplane_fd == 7


def test_lists_of_cipher_suites_and_curves_are_split() -> None:
    argv = ["--tls-min-version=VersionTLS12", "--tls-cipher-suites=A, B", "--tls-curve-preferences=29,23"]
    settings = parse(argv, MANIFEST)
    assert settings.tls_cipher_suites == ("A", "B")
    assert settings.tls_curve_preferences == (29, 23)


# Arguments, changes of the environment, and a part of the error.  A missing setting is named by its flag.
BAD = [
    ([], {"METALLB_NODE_NAME": ""}, "--node-name"),
    ([], {"METALLB_NODE_NAME": "Iris_1"}, "METALLB_NODE_NAME"),
    ([], {"METALLB_NODE_NAME": "a" * 254}, "METALLB_NODE_NAME"),
    ([], {"METALLB_POD_NAME": ""}, "--pod-name"),
    # With a wildcard address, gossip advertises METALLB_HOST, which must then be an IP address.
    ([], {"METALLB_ML_BIND_ADDR": "::", "METALLB_HOST": "node"}, "METALLB_HOST"),
    ([], {"METALLB_NAMESPACE": ""}, "--namespace"),
    (["--port=65536"], {}, "--port"),
    ([f"--port={9120:024}"], {}, "--port"),  # a number may have at most 20 digits
    (["--port", "1_0"], {}, "--port"),
    (["--port="], {}, "--port"),
    (["--health-probe-port=http"], {}, "--health-probe-port"),
    (["--ml-bindport=70000"], {}, "--ml-bindport"),
    ([], {"METALLB_ML_BIND_PORT": "-1"}, "METALLB_ML_BIND_PORT"),
    ([], {"METALLB_ML_BIND_ADDR": "10.0.0.256"}, "METALLB_ML_BIND_ADDR"),
    ([], {"METALLB_ML_BIND_ADDR": "0.0.0.0", "METALLB_HOST": ""}, "METALLB_HOST"),
    (["--log-level=loud"], {}, "--log-level"),
    (["--ml-wan-config=maybe"], {}, "--ml-wan-config"),
    ([], {"METALLB_BGP_TYPE": "bird"}, "METALLB_BGP_TYPE"),
    (["--tls-min-version=TLS1"], {}, "--tls-min-version"),
    (["--tls-curve-preferences=x"], {}, "--tls-curve-preferences"),
    ([], {"METALLB_BGP_DEBOUNCE_TIMEOUT": "0"}, "METALLB_BGP_DEBOUNCE_TIMEOUT"),  # at least 1 ms
    ([], {"CRIER_REALTIME": "maybe"}, "CRIER_REALTIME"),
    (["--conflict-policy=fight"], {}, "--conflict-policy"),
    ([], {"CRIER_CONFLICT_POLICY": "fight"}, "CRIER_CONFLICT_POLICY"),
    (["--gratuitous-interval=-1"], {}, "--gratuitous-interval"),
    ([], {"CRIER_DATAPLANE_FD": "x"}, "CRIER_DATAPLANE_FD"),
    ([], {"CRIER_CONTROLPLANE_COMMAND": "'"}, "CRIER_CONTROLPLANE_COMMAND"),
    (["--failover-time=20"], {}, "with a unit"),
    (["--failover-time=9ms"], {}, f"{1000 * MIN_FAILOVER_TIME:g}ms..{MAX_FAILOVER_TIME:g}s"),
    ([], {"CRIER_FAILOVER_TIME": "1m"}, "CRIER_FAILOVER_TIME"),  # at most 10 s
    (["--no-such-flag"], {}, "--no-such-flag"),
    (["--por=1"], {}, "--por"),  # flags cannot be abbreviated
    (["stray"], {}, "stray"),
]


@pytest.mark.parametrize(("argv", "environ", "named"), BAD, ids=[str(case[:2]) for case in BAD])
def test_bad_settings_are_one_line_that_names_them(argv, environ, named, monkeypatch, tmp_path):
    monkeypatch.setattr(common_settings, "SERVICE_ACCOUNT_NAMESPACE", tmp_path / "absent")  # no fallback
    with pytest.raises(SettingsError) as caught:
        parse(argv, {**MANIFEST, **environ})
    text = str(caught.value)
    assert named in text
    assert "\n" not in text


@given(
    st.lists(st.text(max_size=8).map(lambda text: f"--port={text}"), max_size=2),
    st.dictionaries(st.sampled_from(sorted(MANIFEST)), st.text(max_size=20)),
)
def test_any_text_is_settings_or_one_error(argv: list[str], environ: dict[str, str]) -> None:
    with suppress(SettingsError):
        assert parse(argv, {**MANIFEST, **environ}).node_name


@given(st.text())
def test_the_error_is_one_line_whatever_was_typed(text: str) -> None:
    with pytest.raises(SettingsError) as caught:
        parse([f"stray{text}"], MANIFEST)
    assert len(str(caught.value).splitlines()) == 1


def test_a_bad_setting_ends_the_program_with_one_line_and_status_2() -> None:
    code = "from speaker.settings import parse_or_exit; parse_or_exit()"
    environ = {
        name: value for name, value in os.environ.items() if not name.startswith(("METALLB_", "CRIER_"))
    }
    ended = subprocess.run(
        [sys.executable, "-c", code, "--port=99999"],
        env={**environ, **MANIFEST},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert ended.returncode == 2
    assert ended.stdout == ""
    assert ended.stderr == "crier-speaker: --port: 99999 is not in 0..65535\n"
