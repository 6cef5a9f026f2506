"""Tests the parser of flags and environment variables, which accepts Go's syntax like MetalLB."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.ops.settings import common as common_settings
from crier.ops.settings import flags
from crier.ops.settings.common import CommonSettings
from crier.ops.settings.flags import SettingsError

POD = {"METALLB_POD_NAME": "pod", "METALLB_NAMESPACE": "metallb-system"}  # `CommonSettings` needs them


@dataclass(frozen=True, kw_only=True)
class Settings(CommonSettings):
    """The description in the usage text."""

    name: str = flags.text("--name", env="NAME", required=True, help="a name")
    web_port: int = flags.port("--web-port", env="PORT", default=80, help="a port")
    count: int = flags.integer("--count", default=3, minimum=-5, maximum=10, help="a number")
    mode: str = flags.choice("--mode", ("on", "off"), default="on", help="a mode")
    fast: bool = flags.switch("--fast", help="a switch")
    bind: IPv4Address | IPv6Address | None = flags.address("--bind", env="BIND", help="an address")


def parse(argv: list[str], **environ: str) -> Settings:
    return flags.parse(Settings, "prog", argv, POD | environ)


@pytest.mark.parametrize(
    "argv",
    [
        ["--name", "x", "--web-port", "7", "--fast"],
        ["--name=x", "--web-port=7", "--fast=true"],
        ["-name=x", "-web-port", "7", "-fast"],
        ["--fast=T", "--web-port=7", "--name=x"],
    ],
)
def test_accepts_gos_flag_syntax(argv: list[str]) -> None:
    settings = parse(argv)
    assert (settings.name, settings.web_port, settings.count) == ("x", 7, 3)
    assert (settings.mode, settings.fast, settings.bind) == ("on", True, None)


def test_a_flag_overrides_its_variable_and_a_variable_the_default() -> None:
    assert parse([], NAME="v").name == "v"
    assert parse(["--name=f"], NAME="v").name == "f"
    assert parse([], NAME="v", PORT="").web_port == 80
    assert parse([], NAME="v", PORT="81").web_port == 81


@pytest.mark.parametrize(
    ("argv", "environ", "message"),
    [
        ([], {}, "--name (or NAME): required, and not given"),
        (["--name="], {}, "--name (or NAME): required, and not given"),
        (["--name=x", "--web-port=70000"], {}, "--web-port: 70000 is not in 1..65535"),
        (["--name=x", "--web-port=0"], {}, "--web-port: 0 is not in 1..65535"),
        (["--name=x", "--web-port=x"], {}, "--web-port: 'x' is not a whole number"),
        (["--name=x", "--web-port=1_0"], {}, "--web-port: '1_0' is not a whole number"),
        (["--name=x", "--count=-6"], {}, "--count: -6 is not in -5..10"),
        (["--name=x"], {"PORT": "ssh"}, "PORT: 'ssh' is not a whole number"),
        (["--name=x", "--mode=fast"], {}, "--mode: 'fast' is not one of 'on', 'off'"),
        (["--name=x", "--fast=maybe"], {}, "--fast: 'maybe' is neither true nor false"),
        (["--name=x", "--bind=here"], {}, "--bind: 'here' is not an IP address"),
        (["--name=x", "--por=1"], {}, "--por: unknown flag"),  # no abbreviation of --port
        (["--name=x", "--nonsense"], {}, "--nonsense: unknown flag"),
        (["--name=x", "more"], {}, "more: the program takes flags only"),
        (["--name"], {}, "--name: expected one argument"),
        (["--name", "x" * 5000], {}, "--name: longer than 4096 characters, or with a NUL in it"),
    ],
)
def test_an_error_names_the_flag_or_variable(argv: list[str], environ: dict[str, str], message: str) -> None:
    with pytest.raises(SettingsError) as caught:
        parse(argv, **environ)
    assert str(caught.value) == message


def test_an_en_dash_is_refused() -> None:
    """Editors and chats turn a pasted `--` into such a dash."""
    with pytest.raises(flags.SettingsError, match="\u2013name: the program takes flags only"):
        parse(["\u2013name=x"])


def test_flag_names_have_no_dashes_and_no_values() -> None:
    assert flags.flag_names(["--lb-class", "vip", "--web-port=1", "-fast"]) == {
        "lb-class",
        "web-port",
        "fast",
    }


def test_space_around_a_value_means_nothing() -> None:
    """A variable from a Secret or ConfigMap that was created from a file ends with a newline."""
    settings = parse(["--count= 5 "], NAME="node\n", PORT="81\n")
    assert (settings.name, settings.web_port, settings.count) == ("node", 81, 5)


def test_a_repeated_flag_is_joined_overridden_or_refused() -> None:
    """With `adds_up`, the values of --names and its alias --name are joined.  Otherwise the last value
    counts, or with `repeated=False` different values are an error.
    """

    @dataclass(frozen=True, kw_only=True)
    class Several:
        names: str = flags.setting("--names", str, "--name", adds_up=True, help="names")
        count: int = flags.integer("--count", default=3, minimum=0, maximum=10, help="a number")

    twice = ["--names=a", "--name", "b", "--count=1", "--count=2"]
    settings = flags.parse(Several, "prog", twice, {})
    assert (settings.names, settings.count) == ("a,b", 2)
    assert flags.parse(Several, "prog", ["--count=1", "--count=1"], {}, repeated=False).count == 1
    with pytest.raises(
        SettingsError, match=r"^--count: given 2 times, with different values; only one can count"
    ):
        flags.parse(Several, "prog", twice, {}, repeated=False)


def test_help_lists_flags_variables_and_defaults(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as left:
        parse(["--help"])
    assert left.value.code == 0
    shown = capsys.readouterr().out
    for expected in ("--name", "variable NAME", "required", "default 80"):
        assert expected in shown


@given(
    st.lists(st.text(max_size=30), max_size=5), st.dictionaries(st.sampled_from(["PORT", "BIND"]), st.text())
)
def test_any_command_line_gives_settings_or_an_error(argv: list[str], environ: dict[str, str]) -> None:
    if any(text in ("-h", "--help") for text in argv):
        return
    with suppress(SettingsError):
        assert 1 <= parse(argv, NAME="n", **environ).web_port <= 65535


def test_common_settings_have_metallbs_names_and_defaults() -> None:
    assert {flag.name: flag.default for flag in flags.declared(CommonSettings).values()} == {
        "--port": "9120",
        "--plain-metrics-port": "0",
        "--namespace": "",
        "--kubeconfig": "",
        "--log-level": "info",
        "--health-probe-port": "17472",
        "--lb-class": "",
        "--ignore-exclude-lb": "false",
        "--pod-name": "",
        "--pprof-bind-address": "",
        "--tls-min-version": "",
        "--tls-cipher-suites": "",
        "--tls-curve-preferences": "",
        "--metrics-cert-dir": "",
        "--pod-failover": "false",  # Crier's own
    }


def test_the_namespace_defaults_to_the_pods(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "namespace"  # the file that Kubernetes mounts with a pod's service account
    monkeypatch.setattr(common_settings, "SERVICE_ACCOUNT_NAMESPACE", file)
    with pytest.raises(SettingsError, match=r"--namespace \(or METALLB_NAMESPACE\)"):
        parse(["--name=x"], METALLB_NAMESPACE="")
    file.write_text("from-file\n")
    assert parse(["--name=x"], METALLB_NAMESPACE="").namespace == "from-file"
    assert parse(["--name=x"]).namespace == "metallb-system"
