from dataclasses import replace

import pytest

from lab.kube import start_kube
from tests.e2e.installers.nodes import run_nodes
from tests.e2e.installers.site import Site, downloaded


@pytest.fixture
def kubernetes():
    """The version of the API server.  A module can ask for others."""
    return "current"


@pytest.fixture
def site(kubernetes, kube_programs, helm_program, tmp_path):
    if kubernetes != "current":
        apiserver = downloaded(f"kubernetes-{kubernetes}", "kube-apiserver")
        kube_programs = replace(kube_programs, apiserver=apiserver)
    with start_kube(kube_programs) as kube:
        yield Site(kube, tmp_path)


@pytest.fixture
def kubelets(site):
    with run_nodes(site.kube) as kubelets:
        yield kubelets
