"""The controller reaches the API through the official client, and keeps reaching it.

`RealServer` has an intermediate CA.  `in_pod` lets a process find a directory as its service account.
"""

import json
from contextlib import closing
from unittest.mock import patch

import pytest
from kubernetes.client.rest import RESTClientObject

from allocator.main import connect
from crier.kube.access import SERVICE_HOST, SERVICE_PORT
from crier.kube.errors import ApiError
from lab.kube.install import SYSTEM, install
from lab.kubeconfig import write_kubeconfig
from tests.allocator.controller_process import POOL, SERVICE, program
from tests.crier.kube.real_server import RealServer, in_pod
from tests.crier.kube.recording_server import serve


def test_the_official_client_sends_each_request_once_and_follows_no_redirect(tmp_path):
    server = serve()
    server.statuses = [307]
    spy = patch.object(RESTClientObject, "request", autospec=True, side_effect=RESTClientObject.request)
    with server as (url, _), spy as request:
        api = connect(str(write_kubeconfig(tmp_path / "config", url)))
        with closing(api), pytest.raises(ApiError, match="307"):
            api.call("POST", "/", body={"name": "ä"})
    assert request.call_count == 1
    assert list(map(json.loads, server.bodies)) == [{"name": "ä"}]


@pytest.mark.root
def test_it_survives_a_rotated_token_and_a_restart_of_the_api_server(kube_programs, tmp_path):
    with RealServer(kube_programs, tmp_path) as server:
        server.start()
        kube = server.kube
        install(kube)
        kube.kubectl("create", "-f-", stdin=json.dumps(POOL))
        (tmp_path / "token").write_text(kube.token(SYSTEM, "controller"))
        pod = {SERVICE_HOST: server.place.address, SERVICE_PORT: str(server.place.port)}
        with program(None, prefix=in_pod(tmp_path), **pod) as controller:

            def allocate(name):
                kube.rest.create(
                    "/api/v1/namespaces/default/services", SERVICE | {"metadata": {"name": name}}
                )
                controller.until("service_written", service=f"default/{name}")

            allocate("before")
            # The new account invalidates the old token, and the restart clears the server's cache of it.
            for verb in ("delete", "create"):
                kube.kubectl(verb, "serviceaccount", "controller", "--namespace", SYSTEM)
            (tmp_path / "token").write_text(kube.token(SYSTEM, "controller"))
            server.restart()
            allocate("after")
