"""Runs the manual's steps that name an object, after an installation by manifests or by the chart.

`site` is a real API server and a user's shell.  No pod runs there.
"""

import base64
import re

import pytest

from lab.kube.install import SYSTEM
from tests.allocator.controller_process import program
from tests.docs.blocks import find_block
from tests.e2e.installers.site import SECRETS, WORKLOADS
from tests.e2e.installers.tools import INSTALLATION, MIGRATING, ClientSide, Helm3
from tests.tools.waiting import wait_until

ROTATE_KEY = find_block("docs/operate/maintenance.md", "secretkey")


def read_pod_spec(site, kind):
    (workload,) = site.list(WORKLOADS[kind])
    return workload["spec"]["template"]["spec"]


def read_variables(site, kind):
    return {each["name"]: each.get("value") for each in read_pod_spec(site, kind)["containers"][0]["env"]}


@pytest.mark.parametrize(("tool", "name"), [(ClientSide, "memberlist"), (Helm3, "metallb-memberlist")])
@pytest.mark.variants
def test_a_rotation_changes_the_key_that_the_speakers_mount(site, tool, name):
    tool(site).install()
    volumes = read_pod_spec(site, "DaemonSet")["volumes"]
    assert [each["secret"]["secretName"] for each in volumes if "secret" in each] == [name]
    assert "not found" in site.refusal_of(lambda: site.run(ROTATE_KEY)), "the steps create no Secret"

    flag = f"--ml-secret-name={read_variables(site, 'Deployment')['METALLB_ML_SECRET_NAME']}"
    with program(site.kube.kubeconfig_of(SYSTEM, site.account("controller")), "--leader-elect=false", flag):
        old = wait_until(lambda: site.rest.get(f"{SECRETS}/{name}"))
        site.run(ROTATE_KEY)
    new = site.rest.get(f"{SECRETS}/{name}")
    assert new["data"]["secretkey"] != old["data"]["secretkey"]
    assert len(base64.b64decode(new["data"]["secretkey"])) >= 32
    assert "annotations" not in new["metadata"], "`kubectl apply` would copy the key there"


@pytest.mark.parametrize("tool", [ClientSide, Helm3])
@pytest.mark.variants
def test_the_steps_without_a_chart_value_find_the_speakers(site, tool):
    tool(site).install()
    site.run(find_block(MIGRATING, "minReadySeconds"))
    site.run(re.sub("rollout status", r"\g<0> --watch=false", find_block(INSTALLATION, "CRIER_REMOVE_BPF")))
    assert site.list(WORKLOADS["DaemonSet"])[0]["spec"]["minReadySeconds"] == 30
    assert read_variables(site, "DaemonSet")["CRIER_REMOVE_BPF"] == "true"
