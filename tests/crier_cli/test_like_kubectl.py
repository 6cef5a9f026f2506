"""Tests what users of kubectl expect: -n, -o, flags before the subcommand, --watch and completion.

The fixture `stage` is an API server.  It has the nodes iris1 and iris2, in metallb-system the pool `one` and
speaker pods that never answer, and in `default` Events and the Services `web` and `waits`.  `crier` runs the
command in this process; `crier_json` asserts the exit `status` and returns the JSON output.  `Exit.PARTIAL`
means that no speaker has answered.  `verbs()` lists the subcommands.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import sys
from argparse import Namespace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import yaml

from crier.kube.errors import Unavailable
from crier_cli.common.command import Command, repeat
from crier_cli.common.dispatch import split_subcommand
from crier_cli.common.exit_status import Exit
from crier_cli.common.flags import FLAGS_WITH_VALUE, WATCH_INTERVAL, subcommand_parser
from crier_cli.common.output import Output
from crier_cli.main import verbs
from tests.crier_cli.command import TIMEOUT, crier, crier_json
from tests.crier_cli.conftest import Stage
from tests.tools.waiting import PATIENCE

embedded = pytest.mark.parametrize("stage", ["embedded"], indirect=True)  # only the fake API server


def test_flags_may_stand_before_the_subcommand() -> None:
    assert split_subcommand(["-n", "status", "--json", "why", "web"]) == (
        "why",
        ["-n", "status", "--json", "web"],
    )
    assert split_subcommand(["--context=a", "-ojson", "pools"]) == ("pools", ["--context=a", "-ojson"])
    assert split_subcommand(["-n", "status"])[0] == ""  # "status" is the value of -n
    assert split_subcommand(["--cluster", "check"]) == ("check", ["--cluster"])
    # To find the subcommand, `split_subcommand` must know all common flags that take a value.
    actions = subcommand_parser("")._actions
    assert {flag for each in actions if each.nargs != 0 for flag in each.option_strings} == FLAGS_WITH_VALUE


@embedded
def test_yaml_has_what_json_has(stage: Stage) -> None:
    as_json, as_yaml = (crier(stage.kubeconfig, "-o", form, "pools").stdout for form in ("json", "yaml"))
    assert "\nkind: Pools\n" in as_yaml
    assert yaml.safe_load(as_yaml) == json.loads(as_json) == crier_json(stage, "pools", status=Exit.OK)


def test_yaml_escapes_control_characters() -> None:
    stream = io.StringIO()
    Output(stream).print_document({"name": "\x1b[2J\u202e\x9b"}, as_yaml=True)
    assert stream.getvalue().replace("\n", "").isprintable()


@embedded
def test_wide_shows_all(stage: Stage) -> None:
    usual, wide, everything = (
        crier(stage.kubeconfig, "simulate", "fail", "iris1", *flags).stdout
        for flags in ((), ("-o", "wide"), ("--all",))
    )
    assert usual != wide == everything


@embedded
@pytest.mark.parametrize("usual", ["metallb-system", "elsewhere"])
def test_n_names_the_namespace_of_the_service_or_that_of_crier(
    stage: Stage, usual: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If Crier's speaker pods are in the namespace, -n names Crier's, and otherwise the Service's."""
    expected = crier_json(stage, "why", "web", status=Exit.PARTIAL)["steps"]
    monkeypatch.setenv("METALLB_NAMESPACE", usual)  # where the command first looks for Crier
    for namespace in ("default", "metallb-system"):
        assert crier_json(stage, "why", "-n", namespace, "web", status=Exit.PARTIAL)["steps"] == expected
        assert crier_json(stage, "events", "-n", namespace, status=Exit.OK)["events"]
    done = crier(stage.kubeconfig, "why", "-n", "shop", "web", "--timeout", TIMEOUT)
    assert (done.returncode, "there is no Service shop/web" in done.stderr) == (Exit.NOT_FOUND, True)
    assert not crier_json(stage, "events", "-n", "shop", status=Exit.OK)["events"]


@embedded
def test_without_n_each_subcommand_finds_the_namespace_of_crier(stage, monkeypatch) -> None:
    def ask():
        return crier_json(stage, "why", "web", status=Exit.PARTIAL)["steps"], crier(
            stage.kubeconfig, "pools"
        ).stdout

    expected = ask()
    monkeypatch.setenv("METALLB_NAMESPACE", "elsewhere")  # where the command first looks for Crier
    assert ask() == expected


async def test_watch_outlasts_an_outage_and_ends_with_its_reader(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`repeat` implements --watch.  The API fails in round 2, and the pipe is closed in round 4."""
    reading, writing = os.pipe()
    rounds: list[float] = []
    seen: list[str] = []

    async def work(command: Command) -> Exit:
        rounds.append(trio.current_time())
        if len(rounds) == 2:
            raise Unavailable(0, "", "refused")
        if len(rounds) == 4:
            seen.extend(os.read(reading, 4096).decode().splitlines())
            os.close(reading)
        command.say(f"round {len(rounds)}")
        return Exit.WRONG  # a bad result does not end the watch

    api: Any = SimpleNamespace(transport=SimpleNamespace(host="https://api"))
    with open(writing, "w", encoding="utf-8") as stream:  # noqa: ASYNC230
        monkeypatch.setattr(sys, "stdout", stream)
        await repeat(Command(Namespace(json=False), api, api, Output(stream)), work)
    assert rounds == [number * WATCH_INTERVAL for number in range(4)]
    assert [line[:3] for line in seen[::2]] == ["---"] * 3  # a separator before each round
    assert [line[:18] for line in seen[1::2]] == ["round 1", "the Kubernetes API", "round 3"]


def run(command: list[str], kubeconfig: Path | str, **more: str) -> str:
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "KUBECONFIG": str(kubeconfig), **more}
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=True
    )
    return done.stdout


def choices(line: str, kubeconfig: Path | str = "/dev/null") -> list[str]:
    """Return what bash offers at the end of a line."""
    script = """source <(crier completion bash); COMP_POINT=${#COMP_LINE}
        _python_argcomplete crier; echo "${COMPREPLY[@]}" """
    return sorted(run(["bash", "-c", script], kubeconfig, COMP_LINE=line).split())


@pytest.mark.system
@pytest.mark.parametrize("subcommand", verbs())
def test_tab_never_runs_a_subcommand(subcommand: str) -> None:
    """Completion enters the subcommand to get its parser, and must stop it there."""
    assert choices(f"crier {subcommand} --hel") == ["--help"]


@pytest.mark.system
@embedded
def test_tab_completes_subcommands_flags_and_names(stage: Stage) -> None:
    assert choices("crier -n x d") == ["decode", "demo", "doctor", "drain", "drill"]
    assert choices("crier status -o ") == ["json", "wide", "yaml"]
    assert choices("crier why ") == [], "there is no cluster"
    assert choices(f"crier --kubeconfig {stage.kubeconfig} why w") == ["waits", "web"]
    assert choices("crier why default/we", stage.kubeconfig) == ["default/web"]
    assert choices("crier why -n shop w", stage.kubeconfig) == []
    assert choices("crier simulate fail ", stage.kubeconfig) == ["iris1", "iris2"]
    fish = ["fish", "--no-config", "-c", "crier completion fish | source; complete -C 'crier pools '"]
    assert run(fish, stage.kubeconfig).split()[0] == "one"
