"""Tests the commands with which remedies correct the configuration, or inspect the controller.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`doctor_checks` returns the results of `crier doctor`.  A speaker reports each refused object as a `Mistake`;
MetalLB's only has a message in its ConfigurationState.  `change_documents` changes the speakers' reports,
and `overview` is what `crier status` shows.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import ControllerDocument, Mistake
from crier.inspect.cluster import ClusterState, Controller
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.states import ConfigurationState
from tests.crier_cli.builders import change_documents, cluster, doctor_checks, pod
from tests.speaker.controlplane.builders import ad_object, pool_object

PEER = (
    b'{"metadata": {"name": "lan", "namespace": "m"},'
    b' "spec": {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1"}}'
)
MISSING_SECRET = (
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


def corrections(state: ClusterState, message: str, *mistakes: Mistake, is_metallb: bool = False) -> list[str]:
    """Return the commands for the mistakes, if the ConfigurationState of iris1 has this message."""
    state = change_documents(state, mistakes=mistakes)
    if is_metallb:  # MetalLB's speakers serve no documents
        state = replace(state, speakers=tuple(replace(each, document=None) for each in state.speakers))
    written = ConfigurationState(namespace="m", name="speaker-iris1", node="iris1", error_summary=message)
    checks = doctor_checks(replace(state, states=(written,)))
    found = (each for each in checks if (each.name, each.state) == ("configuration", "fail"))
    return [each.command.removeprefix("kubectl -n metallb-system edit ") for each in found]


def test_each_object_with_a_mistake_is_opened(state: ClusterState) -> None:
    # `crier` finds the pool's two invalid entries itself.  The speakers report the BFDProfile.
    state = replace(state, pools={"lan": pool_object("lan", "10.20.30.0/24", "no", "neither")})
    found = corrections(state, "other words", Mistake("any words", "BFDProfile", "lan"))
    assert found == ["ipaddresspool lan", "bfdprofile lan"]


def test_only_the_message_of_metallb_s_speaker_is_read(state: ClusterState) -> None:
    assert not corrections(state, MISSING_SECRET)  # Crier's speaker, which reports no `Mistake`
    for message in (MISSING_SECRET, "configuration error: lan: spec.holdTime: invalid hold time"):
        assert corrections(state, message, is_metallb=True) == ["bgppeer lan"]
    # No object has this name, so it gets into no command.
    assert corrections(state, "$(reboot): spec.addresses: no", is_metallb=True) == [""]


def test_why_services_wait_for_an_address() -> None:
    silent = Controller(pod("c", "controller"), error="no answer")  # the pod controller-c
    # It has read everything, but does not lead.  `paused` waits for another controller's pod to end.
    idle = Controller(pod("c", "controller"), ControllerDocument(synced=True))
    paused = Controller(pod("c", "controller"), ControllerDocument(waiting_for=("old",)))
    for controllers, words, command in (
        ((paused,), "pauses until another one has ended: old", "describe pod old"),
        ((), "there is no controller pod", "describe deployments"),
        ((silent,), "the controller did not answer: no answer", "logs controller-c"),
        ((idle,), "no controller is the leader", "logs controller-c"),
        (cluster().controllers, "the controller has not allocated one", "logs controller-c"),
    ):
        (problem,) = overview(cluster({"db": ()}, controllers=controllers)).problems  # `db` has no address
        assert words in problem.text
        assert "default/db" in str(problem)
        checks = doctor_checks(cluster({"db": ()}, controllers=controllers))
        assert {each.command for each in checks if each.state == "fail"} == {problem.command}
        assert command in problem.command
