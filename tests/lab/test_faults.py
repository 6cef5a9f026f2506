"""Tests that the faults of `lab.faults` can be made and mended, without a LAN and without programs.

A fault is a test case for the diagnosis of `crier`: steps that inject and repair it, and patterns for the
cause and the remedy that `crier` must print.  A `Statement` has a subcommand, a state, a text and a remedy;
`find` returns the problem that matches both patterns and that a subcommand prints first.  Steps act on a
`Stage`, whose `run` runs a command on a host.  `run_remedy` runs the command in a remedy; its argument is a
sed script for `kubectl edit`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from crier.ops.remedies import Remedy
from lab.api import start_api_process
from lab.errors import LabError
from lab.faults import configuration, network, nodes, routes
from lab.faults.fault import Step
from lab.faults.stage import KINDS, Stage
from lab.faults.tools import Report, Statement
from lab.lan import plan_hosts
from lab.node.kubelet import Kubelet
from lab.rest import Rest
from lab.services import parse_services

ALL = (*configuration.FAULTS, *network.FAULTS, *nodes.FAULTS, *routes.FAULTS)


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with start_api_process("--metallb-crds") as process:
        run = cast("Any", SimpleNamespace(netns=lambda name: name))
        client, control_plane, *hosts = plan_hosts(run, 3)
        api = Rest.from_kubeconfig(process.kubeconfig)
        kubelet = Kubelet(api, hosts, parse_services("web,voice,web6"), tmp_path_factory.mktemp("secrets"))
        kubelet.populate()
        lan = SimpleNamespace(client=client, control_plane=control_plane, nodes={h.name: h for h in hosts})
        home = SimpleNamespace(directory=tmp_path_factory.mktemp("home"))
        cluster = SimpleNamespace(lan=lan, kubelet=kubelet, kubeconfig=process.kubeconfig, run=home)
        stage = Stage(cast("Any", cluster))
        stage.run = lambda host, command: ""  # type: ignore[method-assign]
        yield stage


def contents(api: Rest) -> dict[str, Any]:
    """Return the objects without the fields that the API server changes."""
    found = {}
    for kind, form in KINDS.items():
        for item in api.request("GET", form.path)["items"]:
            metadata = {key: item["metadata"].get(key) or {} for key in ("labels", "annotations")}
            rest = {key: value for key, value in item.items() if key not in ("metadata", "status")}
            found[f"{kind}/{item['metadata']['name']}"] = metadata | rest
    return found


def play(stage: Stage, steps: Iterable[Step]) -> None:
    """Run the steps, but do not wait, and do not run the command of a remedy."""
    for step in steps:
        if (pause := step(stage)) is not None:  # such a step returns a coroutine
            cast("Any", pause).close()


@pytest.mark.parametrize("fault", configuration.FAULTS, ids=lambda fault: fault.name)
def test_a_mistake_is_made_and_corrected(stage: Stage, fault: Any) -> None:
    before = contents(stage.api)
    play(stage, fault.inject)
    assert contents(stage.api) != before
    play(stage, (*fault.repair, *fault.cleanup))
    assert contents(stage.api) == before


def test_faults_have_unique_names_and_no_pattern_that_matches_everything() -> None:
    assert len({fault.name for fault in ALL}) == len(ALL) >= 40
    for fault in ALL:
        assert not re.search(fault.cause, ""), "it would match everything"
        assert not re.search(fault.remedy, "")


def test_a_fault_is_named_only_with_its_remedy() -> None:
    fault = configuration.FAULTS[0]  # an L2Advertisement names eth9, which no node has
    good, cause = Statement("why", "ok", "all is well"), "node-1 has no interface eth9"
    remedy = "correct or remove its spec.interfaces: kubectl -n metallb-system edit l2advertisements"
    for statement, expected in (
        (Statement("status", "error", cause, remedy, is_first=True), True),
        (Statement("status", "error", cause, remedy), False),
        (Statement("status", "ok", cause, remedy, is_first=True), False),
        (Statement("status", "error", cause, "look at the log", is_first=True), False),
        (Statement("status", "error", f"{cause}: {remedy}", is_first=True), False),
    ):
        report = Report((good, statement))
        assert (report.find(fault) is not None) == expected
        assert "why" in report.tools_without_problem


@pytest.mark.extended
def test_the_command_of_a_remedy_runs_on_the_node_that_it_names(stage: Stage) -> None:
    asked: list[tuple[str, str]] = []
    here = Stage(stage.cluster)
    here.run = lambda host, command: asked.append((host, command)) or ""  # type: ignore[method-assign]
    here.remedy = Remedy("it has an MTU of 1400, and node-1 has 1500; on node-2", "ip link set eth0 mtu 1500")
    here.run_remedy("")
    assert asked == [("node-2", "ip link set eth0 mtu 1500")]
    here.remedy = Remedy("look at the switch")
    with pytest.raises(LabError, match="no command"):
        here.run_remedy("")


@pytest.mark.system
@pytest.mark.long
def test_the_command_of_a_remedy_edits_the_object_that_it_names(stage: Stage) -> None:
    here = Stage(stage.cluster)
    here.remedy = Remedy("correct it", "kubectl -n metallb-system edit ipaddresspool lan")
    here.run_remedy("s/172.30.0.250/172.30.0.240/")  # the lab's pool is 172.30.0.200-172.30.0.250
    assert "172.30.0.200-172.30.0.240" in here.object("pool/lan")["spec"]["addresses"]
