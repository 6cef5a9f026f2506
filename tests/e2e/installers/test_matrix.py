"""Runs each operation with each tool, on a real API server of each version."""

import json

import pytest

from lab.comparison import metallb
from tests.e2e.installers.site import CRDS, POOLS, WORKLOADS
from tests.e2e.installers.tools import DELETE_WEBHOOKS, PREPARE, TOOLS, Helm4, HelmRelease, ServerSide
from tests.e2e.migration import releases
from tests.e2e.migration.metallb_source import source

UNPREPARED = {Helm4: "kubectl patch crd", HelmRelease: "kubectl patch crd", ServerSide: "webhookClientConfig: Forbidden"}
"""The message of each tool with server-side apply if the user skips the preparation."""


@pytest.fixture(params=["current", pytest.param("1.29", marks=pytest.mark.long)])
def kubernetes(request):
    return request.param


@pytest.fixture(params=TOOLS)
def tool(request, site):
    return request.param(site)


def test_install_and_uninstall(site, tool):
    tool.install()
    site.check_workloads(tool.manifests())
    assert site.serve("web") == "192.0.2.200"
    tool.uninstall()
    assert site.list(*WORKLOADS.values()) == []


@pytest.mark.parametrize("version", [metallb.VERSION, pytest.param("0.14.9", marks=pytest.mark.long)])
@pytest.mark.parametrize("tool", [*TOOLS, HelmRelease], indirect=True)
def test_migrate_and_go_back(site, tool, version):
    tool.install_metallb(source(version))
    site.inject_ca()
    objects = site.metadata("uid", CRDS, *WORKLOADS.values())
    preflight = json.loads(site.run("crier check --cluster -o json"))
    assert preflight["installation"]["tool"] == tool.detected_as
    assert ("patch crd" in preflight["installation"]["steps"][0]) == (type(tool) in UNPREPARED)
    assert all("mode frr" in each["cause"] for each in preflight["findings"])
    if words := UNPREPARED.get(type(tool)):
        assert words in site.refusal_of(tool.migrate)

    site.run(PREPARE)
    site.inject_ca()  # MetalLB's controller reacts to each change of the CRD
    tool.migrate()
    assert "crier-speaker" in tool.manifests()
    site.check_workloads(tool.manifests())
    assert site.conversion() == "None"
    for resource in ("namespaces", "secrets"):
        assert site.speaker_may_watch(resource), "MetalLB's speakers run until they are replaced"
    site.run(DELETE_WEBHOOKS)
    tool.add_pool()
    assert site.serve("web") == "192.0.2.200"

    tool.return_to_metallb(source(version))
    assert "crier-speaker" not in tool.manifests()
    site.check_workloads(tool.manifests())
    assert site.conversion() == "Webhook"
    assert site.metadata("uid", POOLS).keys() == {"lan"}
    assert site.metadata("uid", CRDS, *WORKLOADS.values()).items() >= objects.items()


@pytest.mark.long
@pytest.mark.parametrize("option", [None, "pod-failover"])
def test_upgrade_and_roll_back(site, tool, option):
    releases.unpack(releases.RELEASES[-1], site.directory / "old")
    tool.apply(option, "old")
    objects = site.metadata("uid", CRDS, POOLS, *WORKLOADS.values())
    tool.apply(option)
    site.check_workloads(tool.manifests())
    tool.roll_back(option, "old")
    site.check_workloads(tool.manifests())
    assert site.metadata("uid", CRDS, POOLS, *WORKLOADS.values()) == objects


@pytest.mark.long
def test_turn_each_option_on_and_off(site, tool):
    """Each step turns the previous option off."""
    site.add_prometheus_kinds()
    for option in (None, *tool.options, None):
        tool.apply(option)
        site.check_workloads(tool.manifests())
        if option == "webhooks":
            site.inject_ca()
            site.run(PREPARE)
    assert site.conversion() == "None"
