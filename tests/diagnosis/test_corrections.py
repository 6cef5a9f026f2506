"""Tests the commands that correct the configuration and restart the controller."""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.overview import overview
from crier.diagnosis.sentences import read_mistake, read_remedy
from crier.inspect.cluster import ClusterState, Controller
from crier.inspect.speaker_documents import ControllerDocument
from crier.kube.model.bgppeer import BgpPeerObject
from tests.cli.builders import cluster, examine, pod
from tests.speaker.controlplane.builders import ad_object, pool_object

PEER = (
    b'{"metadata": {"name": "lan", "namespace": "m"},'
    b' "spec": {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1"}}'
)
SECRET = (
    'configuration error: parsing peer lan secret ref not found for peer config "m"/"lan"\n'
    "failed to parse peer lan password secret: there is no Secret 'tor'"
)


@pytest.fixture
def state() -> ClusterState:
    """Return a cluster in which three objects have the same name."""
    return replace(
        cluster(l2_advertisements=(ad_object("lan"),)),
        pools={"lan": pool_object("lan", "10.20.30.0/24")},
        peers=(BgpPeerObject.decode(PEER),),
    )


@pytest.mark.parametrize(
    ("problem", "kind"),
    [
        ("configuration error: lan: spec.addresses[0]: invalid IP range", "ipaddresspool"),
        ("lan: spec.interfaces[0]: invalid name", "l2advertisement"),
        (SECRET, "bgppeer"),
    ],
)
def test_the_object_with_the_mistake_is_opened(state: ClusterState, problem: str, kind: str) -> None:
    assert read_mistake(problem, state)[1].command == f"kubectl -n metallb-system edit {kind} lan"


def test_a_message_about_an_unknown_object_has_no_command(state: ClusterState) -> None:
    assert not read_mistake("$(reboot): spec.addresses: no", state)[1].command


def test_why_services_wait_for_an_address() -> None:
    silent = Controller(pod("c", "controller"), error="no answer")
    idle = Controller(pod("c", "controller"), ControllerDocument(synced=True))
    for controllers, words, command in (
        ((), "there is no controller pod", "describe deployments"),
        ((silent,), "the controller did not answer: no answer", "delete pod controller-c"),
        ((idle,), "no controller is the leader", "delete pod controller-c"),
        (cluster().controllers, "the controller has not allocated one", "logs controller-c"),
    ):
        (problem,) = overview(cluster({"db": ()}, controllers=controllers)).problems
        assert words in problem.text
        assert "default/db" in str(problem)
        checks = examine(cluster({"db": ()}, controllers=controllers))
        assert {each.command for each in checks if each.state == "fail"} == {problem.command}
        assert command in problem.command


@pytest.mark.parametrize(
    ("remedy", "words", "command"),
    [
        ("restart it: kubectl delete pod a", "restart it", "kubectl delete pod a"),
        ("on node-1: ip address del fd00::1 dev eth0", "on node-1", "ip address del fd00::1 dev eth0"),
        ("crier undrain node-1", "", "crier undrain node-1"),
        ("create it: echo '{a: 1}' | kubectl apply -f -", "create it", "echo '{a: 1}' | kubectl apply -f -"),
        ("check the switch", "check the switch", ""),
        ("find the program: it writes", "find the program: it writes", ""),
        ("", "", ""),
    ],
)  # fmt: skip
def test_the_command_is_the_end_of_an_older_remedy(remedy: str, words: str, command: str) -> None:
    assert read_remedy(remedy) == (words, command)
