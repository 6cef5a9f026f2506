"""Counts what `crier why web` does for the cluster's ClusterIP Services."""

from dataclasses import replace

from crier.inspect.cluster import ClusterState
from crier.kube.model.service import Service
from crier_cli.why.command import explain
from tests.crier_cli.builders import cluster
from tests.speaker.controlplane.builders import slice_of


def test_other_services_cause_no_look_at_their_pods_or_at_the_speakers(monkeypatch):
    lookups, speaker_flag = [], ClusterState.speaker_flag
    monkeypatch.setattr(
        ClusterState, "speaker_flag", lambda *given: lookups.append(1) or speaker_flag(*given)
    )

    def count_lookups(others):
        state, names = cluster(), [f"app-{number}" for number in range(others)]
        services = {f"default/{name}": Service(namespace="default", name=name) for name in names}
        unreadable = tuple(replace(slice_of(name), endpoints=None) for name in names)
        state = replace(state, services=state.services | services, slices=state.slices + unreadable)
        lookups.clear()
        explain(state, state.services["default/web"])
        return len(lookups)

    assert count_lookups(20) == count_lookups(0)
