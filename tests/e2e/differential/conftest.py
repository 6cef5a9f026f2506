"""Provides the API server that the tests of one module share."""

from contextlib import closing

import pytest

from crier.kube import resources
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.transport import Transport
from lab.comparison import metallb
from lab.kube import start_kube
from tests.allocator.clusters import SYSTEM
from tests.e2e.differential.generator import NAMESPACES, VERSIONS
from tests.e2e.differential.objects import Writer
from tests.e2e.migration.metallb_source import source


@pytest.fixture(scope="module")
def writer(kube):
    with closing(Transport(from_kubeconfig(str(kube.kubeconfig)))) as transport:
        yield Writer(transport)


@pytest.fixture(scope="module")
def kube(kube_programs):
    """An API server with MetalLB's own CRDs, and the AddressPool CRD of its oldest tested version."""
    with start_kube(kube_programs) as kube:
        kube.kubectl("create", "-f", str(source(metallb.VERSION) / "config/crd/bases"))
        kube.kubectl(
            "create", "-f", str(source(VERSIONS[0]) / "config/crd/bases/metallb.io_addresspools.yaml")
        )
        kube.kubectl("wait", "--for=condition=Established", "--timeout=120s", "crd", "--all")
        for name in {SYSTEM, *NAMESPACES} - {"default"}:
            kube.rest.create(resources.NAMESPACES.path(), {"metadata": {"name": name}})
        pod = {"metadata": {"name": "controller-0"}, "spec": {"containers": [{"name": "c", "image": "none"}]}}
        kube.rest.create(resources.PODS.path(SYSTEM), pod)
        # MetalLB 0.13 reads EndpointSlices only if the API server has one, as in every real cluster.
        own = {"metadata": {"name": "kubernetes"}, "addressType": "IPv4", "endpoints": []}
        kube.rest.create(resources.ENDPOINT_SLICES.path("default"), own)
        yield kube
