"""Tests refusals by the API, and pull secrets.  `PolicyApi` refuses each object whose JSON has some text."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from crier.kube.errors import StatusWire, status_error
from crier.kube.resources import SECRETS
from crier_cli.common.exit_status import Exit
from crier_cli.verify.command import Verifier
from crier_cli.verify.objects import Target
from crier_cli.verify.stage import Refused, Stage
from tests.crier_cli.builders import cluster
from tests.speaker.controlplane.builders import pool_object

IMAGES = {"iris1": "crier", "iris2": "crier"}
SECRET = {"type": "kubernetes.io/dockerconfigjson", "data": {".dockerconfigjson": "e30="}}
POD = {
    "spec": {"imagePullSecrets": [{"name": "registry"}]},
    "status": {"containerStatuses": [{"state": {"waiting": {"reason": "ErrImagePull"}}}]},
}
statuses = pytest.mark.parametrize("status", [400, 403, 422, 500])


class PolicyApi:
    def __init__(self, *refused, status=422, message="ask the platform team"):
        self._refused, self._error = refused, status_error(StatusWire(message=message), status)
        self.created = []

    async def create(self, _, body, namespace):
        if any(text in json.dumps(body) for text in self._refused):
            raise self._error
        self.created.append(body)
        return json.dumps(body).encode()

    async def get(self, resource, name, namespace):
        return json.dumps(SECRET if resource == SECRETS else POD).encode()

    async def list_pages(self, *_, **__):
        yield SimpleNamespace(items=[])


async def verify(api, state):
    """Return the states and texts of a run's checks, and what it has printed."""
    said = []
    options = SimpleNamespace(pool=[], failover=False)
    verifier = Verifier(SimpleNamespace(options=options, say=said.append))
    speakers = tuple(replace(each, pod=replace(each.pod, image="crier")) for each in state.speakers)
    await verifier._run(Stage(api, said.append), replace(state, speakers=speakers))
    return {check.state: check.text for check in verifier.checks}, said


@statuses
async def test_a_run_whose_services_are_refused_fails_and_quotes_the_api(status):
    checks, (line,) = await verify(PolicyApi("LoadBalancer", "privileged", status=status), cluster())
    assert checks["fail"] == "no address was tested"
    assert checks["skipped"].endswith("refuses the test's Service: ask the platform team")
    assert line.startswith("the test runs without privileges")


async def test_a_run_with_only_reserved_pools_fails():
    pool = pool_object("red", "10.0.1.0/30", serviceAllocation={"namespaces": ["red"]})
    checks, _ = await verify(PolicyApi(), cluster(pools={"red": pool}))
    assert checks["fail"] == "no address was tested"


async def test_a_missing_permission_keeps_its_exit_status():
    api = PolicyApi("LoadBalancer", status=403, message='User "ann" cannot create resource "services"')
    with pytest.raises(Refused) as caught:
        await Stage(api, print).create_services([Target("lan", "IPv4")], "")
    assert caught.value.status == Exit.FORBIDDEN


@statuses
async def test_it_does_without_host_network_and_network_policy_and_quotes_each_refusal_once(status):
    api, said = PolicyApi('"hostNetwork": true', "NetworkPolicy", status=status), []
    await Stage(api, said.append).start_pods(IMAGES, ("10.0.0.1",))
    assert [each["kind"] for each in api.created] == ["Pod"] * 3
    assert ["ask the platform team" in line for line in said] == [True, True]


@pytest.mark.parametrize("may_copy", [False, True])
async def test_pods_name_the_speakers_pull_secrets_which_are_copied_only_on_request(may_copy):
    stage = Stage(api := PolicyApi(), print)
    await stage.use_pull_secrets("metallb-system", "speaker-iris1", may_copy=may_copy)
    await stage.start_pods(IMAGES, ("10.0.0.1",))
    named = [each["spec"]["imagePullSecrets"] for each in api.created if each["kind"] == "Pod"]
    assert named == [[{"name": "registry"}]] * 3
    copies = [each["data"] for each in api.created if each["kind"] == "Secret"]
    assert copies == ([SECRET["data"]] if may_copy else [])
    assert ("add --copy-pull-secrets" in await stage.explain_backend()) != may_copy
