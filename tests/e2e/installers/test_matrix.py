"""Installs, upgrades and uninstalls Crier, and migrates from MetalLB, with Helm, kubectl and kustomize.

`site` is a real API server and a user's shell.  `site.serve` runs the controller and returns a new Service's
address; the pool begins at 192.0.2.200.  `site.conversion` is the conversion strategy of the BGPPeer CRD.
`inject_ca` writes its caBundle, as a controller with webhooks does.  Server-side apply can remove that only
after `PREPARE`, a script from docs/install/migrating.md like `KEEP_FRR_K8S`.  `refusal_of` returns the output
of an action that must fail and change nothing.  `check_workloads` compares the workloads with newly installed
ones.  `undisturbed` asserts that its block deletes no CRD, configuration, Service or Secret of the user, and
that the rollout (`kubelets.roll_out`) stops at most one speaker at a time.  `tool.apply(option, directory)`
installs or upgrades Crier with one optional feature.  `Metallb(version, mode)` defaults to frr-k8s.
`tool.manifests()` is what the tool has applied last.  `kubelets` are simulated, so no pod really runs.
"""

import json
import re
from functools import partial

import pytest
import yaml

from tests.e2e.installers.site import (
    FRR_CONFIGURATIONS,
    L2_ADVERTISEMENTS,
    OWN_FRR_CONFIGURATION,
    POOLS,
    SERVICES,
    WORKLOADS,
)
from tests.e2e.installers.tools import (
    DELETE_WEBHOOKS,
    KEEP_FRR_K8S,
    PREPARE,
    README_POOL,
    TOOLS,
    ClientSide,  # kubectl apply
    Helm3,
    Helm4,
    HelmRelease,  # as Flux runs Helm
    Metallb,
    ServerSide,  # as Flux applies manifests
)
from tests.e2e.migration import releases

STARTS = (Metallb(), Metallb(mode="native"), Metallb("0.14.9", "frr"), Metallb("0.13.12", "frr"))
QUICK = {(tool, Metallb()) for tool in (Helm4, ServerSide)}
"""The migrations without the marker `long`."""
MIGRATIONS = [
    pytest.param("current", tool, start, marks=() if (tool, start) in QUICK else pytest.mark.long)
    for tool in (*TOOLS, HelmRelease)
    for start in STARTS
]
# Kubernetes 1.29 refuses the CRDs of FRR-K8s in MetalLB 0.16.  Only its native manifests come without them.
MIGRATIONS += [
    pytest.param("1.29", tool, start, marks=pytest.mark.long)
    for tool in (*TOOLS, HelmRelease)
    for start in STARTS
    if start.mode == "frr" or (start.mode == "native" and tool in (ClientSide, ServerSide))
]
INSTALLATIONS = [
    pytest.param(tool, marks=() if tool in (Helm3, ClientSide) else pytest.mark.long) for tool in TOOLS
]
UNPREPARED = {
    Helm4: "kubectl patch crd",
    HelmRelease: "kubectl patch crd",
    ServerSide: "webhookClientConfig: Forbidden",
}
"""The message of each tool with server-side apply if the user skips the preparation."""


@pytest.fixture(params=["current", pytest.param("1.29", marks=pytest.mark.long)])
def kubernetes(request):  # the version of the API server of `site`
    return request.param


@pytest.fixture(params=TOOLS)
def tool(request, site):
    return request.param(site)


@pytest.mark.parametrize("tool", INSTALLATIONS, indirect=True)
def test_install_and_uninstall(site, tool):
    tool.install()
    site.check_workloads(tool.manifests())
    assert site.serve("web") == "192.0.2.200"
    tool.uninstall()
    assert site.list(*WORKLOADS.values()) == []


def name_parameter(value):
    return getattr(value, "__name__", str(value))


def is_unused(start, name):
    """Return True for an object of MetalLB's chart that nothing uses, and that Helm may therefore delete."""
    is_idle_frr_k8s = start.mode == "native" and re.search("frr-?k8s", name)
    return is_idle_frr_k8s or name == "addresspools.metallb.io"


def set_up_metallb(site, tool, kubelets, start):
    """Install MetalLB, and add the objects of a user and of MetalLB's controller."""
    tool.install_metallb(start)
    site.inject_ca()
    site.add_secrets("memberlist", "metallb-memberlist")
    pool, advertisement = yaml.safe_load_all(README_POOL)
    site.create_unchecked(POOLS, pool)  # bypasses the webhooks, which no pod serves
    site.create_unchecked(L2_ADVERTISEMENTS, advertisement)
    if start.mode != "native":
        site.create_metallb_peer()
    if start.mode == "frr-k8s":
        site.create_unchecked(FRR_CONFIGURATIONS, OWN_FRR_CONFIGURATION)
    site.rest.create(SERVICES, {"metadata": {"name": "old"}, "spec": {"ports": [{"port": 80}]}})
    kubelets.roll_out()


@pytest.mark.parametrize(("kubernetes", "tool", "start"), MIGRATIONS, indirect=["tool"], ids=name_parameter)
def test_migrate_and_go_back(site, kubelets, tool, start):
    set_up_metallb(site, tool, kubelets, start)
    installation = json.loads(site.run("crier check --cluster -o json || true"))["installation"]
    assert installation["tool"] == tool.detected_as
    assert any("patch crd" in step for step in installation["steps"]) == (type(tool) in UNPREPARED)

    has_frr_k8s = start.mode == "frr-k8s"
    with site.undisturbed(kubelets, may_delete=partial(is_unused, start)):
        if has_frr_k8s:
            site.run(KEEP_FRR_K8S)  # annotates the objects of FRR-K8s, so that no tool prunes them
        if words := UNPREPARED.get(type(tool)):
            assert words in site.refusal_of(lambda: tool.migrate(has_frr_k8s))
        site.run(PREPARE)
        site.inject_ca()  # MetalLB's controller reacts to each change of the CRD
        tool.migrate(has_frr_k8s)
        site.run(DELETE_WEBHOOKS)  # the guide's command that deletes MetalLB's validating webhooks
        for resource in ("namespaces", "secrets"):
            assert site.speaker_may_watch(resource), "MetalLB's speakers run until they are replaced"
    assert "crier-speaker" in tool.manifests()
    site.check_workloads(tool.manifests())
    assert site.conversion() == "None"  # by default, Crier has no conversion webhook
    assert site.serve("web") == "192.0.2.200"

    with site.undisturbed(kubelets):
        tool.return_to_metallb(start)
    assert "crier-speaker" not in tool.manifests()
    site.check_workloads(tool.manifests())
    assert site.conversion() == "Webhook"


@pytest.mark.long
@pytest.mark.parametrize("option", [None, "pod-failover"])
def test_upgrade_and_roll_back(site, kubelets, tool, option):
    releases.unpack(releases.RELEASES[-1], site.directory / "old")  # Crier's latest release
    tool.apply(option, "old")
    site.add_secrets("memberlist", "metallb-memberlist")
    kubelets.roll_out()
    with site.undisturbed(kubelets):
        tool.apply(option)
    site.check_workloads(tool.manifests())
    with site.undisturbed(kubelets):
        tool.roll_back(option, "old")
    site.check_workloads(tool.manifests())


@pytest.mark.long
def test_turn_each_option_on_and_off(site, kubelets, tool):
    """Each step turns the previous option off."""
    site.add_prometheus_kinds()
    tool.apply()
    site.add_secrets("one", "two")  # the TLS Secrets that one option names
    kubelets.roll_out()
    for option in (*tool.options, None):
        with site.undisturbed(kubelets):
            tool.apply(option)
        site.check_workloads(tool.manifests())
        if option == "webhooks":  # prepare for the next step, which removes the conversion webhook
            site.inject_ca()
            site.run(PREPARE)
    assert site.conversion() == "None"
