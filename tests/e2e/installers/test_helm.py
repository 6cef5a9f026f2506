"""Tests what only a release of Helm has: the ownership of CRDs, parent charts, and refusals.

`site` is a real API server and a shell, whose directory has the built chart.  `metadata(field, *paths)` maps
the names of objects to that field.  `serve` runs the controller and returns a new Service's address;
`POOL` and `README_POOL` begin at 192.0.2.200.  `refusal_of` returns the output of an action that must fail
and change nothing.  `create_unchecked` bypasses webhooks.  `Metallb()` includes FRR-K8s, and `tool.migrate`
upgrades its release to Crier.  `inject_ca` writes the caBundle as MetalLB's controller would; the manual's
script `PREPARE` releases the ownership of that field.  `tool.apply` upgrades to only the pool `lan`.
"""

import re
import shutil
from functools import partial

import pytest
import yaml

from lab.kube import start_kube
from lab.kube.install import SYSTEM
from tests.docs.blocks import CHECKOUT, find_block
from tests.e2e.installers.site import (
    BGP_PEER_OBJECTS,
    CRDS,
    FRR_CONFIGURATIONS,
    OWN_FRR_CONFIGURATION,
    PEER,
    POOLS,
    ROLES,
    SERVICES,
    WEBHOOKS,
    WORKLOADS,
    Site,
)
from tests.e2e.installers.tools import (
    KEEP_FRR_K8S,
    POOL,
    PREPARE,
    README_POOL,
    ROLLBACK,
    Helm3,
    Helm4,
    Metallb,
    chart_values,
)
from tests.tools.shared_api import delete_all

CHART = "dist/manifests/chart"
CONFIGURATION = {
    "ipAddressPools": {"lan": {"addresses": ["192.0.2.200-192.0.2.250"], "labels": {"rack": 1}}},
    "l2Advertisements": {"lan": {}},
    "bgpAdvertisements": {"all": {"ipAddressPoolSelectors": [{"matchLabels": {"rack": 1}}]}},
    "bgpPeers": {"tor": {"myASN": 4200000001, "peerASN": 64501, "peerAddress": "192.0.2.1"}},
    "bfdProfiles": {"fast": {"receiveInterval": 100}},
    "communities": {"own": {"communities": [{"name": "local", "value": "64500:1"}]}},
}


@pytest.fixture(params=[pytest.param(Helm3, marks=pytest.mark.long), Helm4])
def tool(request, site):
    return request.param(site)


def write_parent_chart(site, alias, template):
    """Write a user's chart that depends on Crier's into the directory `own`."""
    shutil.copytree(site.directory / CHART, site.directory / "own/charts/crier")
    dependencies = [{"name": "crier", "version": "*", "alias": alias}]
    chart = {"apiVersion": "v2", "name": "own", "version": "1.0.0", "dependencies": dependencies}
    site.write("own/Chart.yaml", chart)
    (site.directory / "own/templates").mkdir()
    (site.directory / "own/templates/own.yaml").write_text(template)


def change_crd(site, chart=CHART):
    """Give the pools a short name, as a later version might."""
    file = f"{chart}/files/crds/metallb.io_ipaddresspools.yaml"
    crd = yaml.safe_load((site.directory / file).read_text())
    crd["spec"]["names"]["shortNames"] = ["later"]
    site.write(file, crd)


def has_changed_crd(site):
    return site.rest.get(f"{CRDS}/ipaddresspools.metallb.io")["spec"]["names"].get("shortNames") == ["later"]


def run_printed_step(site, refusal):  # the chart's error message says which command makes the upgrade work
    site.run(re.findall("kubectl .*", refusal)[0])


def test_the_configuration_follows_the_values_and_the_crds_stay(site, tool):
    def objects():
        found = site.run(f"kubectl get {','.join(CONFIGURATION).lower()} --namespace {SYSTEM} --output yaml")
        return {each["kind"]: each for each in yaml.safe_load(found)["items"]}

    tool.helm(f"install metallb {CHART}", CONFIGURATION)
    created = objects()
    assert len(created) == len(CONFIGURATION)
    assert created["IPAddressPool"]["metadata"]["labels"]["rack"] == "1"
    assert created["BGPPeer"]["spec"]["myASN"] == 4200000001

    change_crd(site)
    tool.apply()
    assert has_changed_crd(site)
    assert objects().keys() == {"IPAddressPool"}

    crds = site.metadata("uid", CRDS)
    tool.uninstall()
    assert objects() == {}
    tool.install()
    assert site.metadata("uid", CRDS) == crds
    assert site.list(POOLS)


class TestUpgradesOfTheConfiguration:
    """These tests share an API server, on which only the CRDs and the namespace stay."""

    @pytest.fixture(scope="class")
    @classmethod
    def kube(cls, kube_programs):
        with start_kube(kube_programs) as started:
            yield started

    @pytest.fixture
    def site(self, kube, helm_program, tmp_path):
        site = Site(kube, tmp_path)
        yield site
        delete_all(kube, SERVICES)
        site.run(f"helm uninstall metallb --namespace {SYSTEM}")
        delete_all(kube, POOLS)  # one has the resource policy `keep`

    def test_an_upgrade_deletes_a_pool_in_use_only_after_a_confirmation(self, site, tool):
        tool.helm(f"install metallb {CHART}", POOL)
        site.serve("web")
        tool.helm(f"upgrade metallb {CHART}", {"ipAddressPools": {"renamed": POOL["ipAddressPools"]["lan"]}})
        tool.apply()
        without_values = f"upgrade metallb {CHART} --set speaker.logLevel=debug"
        refusal = site.refusal_of(lambda: tool.helm(without_values))
        assert "take the addresses of default/web" in refusal
        assert site.list(POOLS)
        tool.helm(f"{without_values} {re.findall('--set .deletePoolsInUse.*', refusal)[0]}")
        assert not site.list(POOLS)

    def test_an_upgrade_renames_a_pool_only_with_its_advertisement(self, site, tool):
        def values(name, advertised):
            pools = {name: POOL["ipAddressPools"]["lan"]}
            return {"ipAddressPools": pools, "l2Advertisements": {"lan": {"ipAddressPools": [advertised]}}}

        upgrade = f"upgrade metallb {CHART}"
        tool.helm(f"install metallb {CHART}", values("lan", "lan"))
        refusal = site.refusal_of(partial(tool.helm, upgrade, values("office", "lan")))
        assert "l2Advertisements.lan: it names the pool lan, which this upgrade would delete" in refusal
        tool.helm(upgrade, values("office", "office"))
        assert site.metadata("uid", POOLS).keys() == {"office"}

    def test_an_upgrade_deletes_the_last_advertisement_in_use_only_after_a_confirmation(self, site, tool):
        fields = {"labels": {"net": "lan"}, "annotations": {"helm.sh/resource-policy": "keep"}}
        pools = {"ipAddressPools": {"lan": POOL["ipAddressPools"]["lan"] | fields}}
        peers = {"bgpPeers": {"tor": {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.1"}}}
        upgrade = f"upgrade metallb {CHART} --set speaker.logLevel=debug"

        def selecting(operator):
            expression = {"key": "net", "operator": operator, "values": ["lan"]}
            return {"ipAddressPoolSelectors": [{"matchExpressions": [expression]}]}

        tool.helm(f"install metallb {CHART}", pools | {"l2Advertisements": {"lan": {}}})
        site.serve("web")
        for useless in (
            {},
            {"l2Advertisements": {"new": selecting("NotIn")}},
            {"l2Advertisements": {"new": {"serviceSelectors": [{"matchLabels": {"app": "other"}}]}}},
            {"bgpAdvertisements": {"without-peer": {}}},
        ):
            assert "no node announces default/web" in site.refusal_of(partial(tool.helm, upgrade, useless))
        tool.helm(upgrade, pools | peers | {"bgpAdvertisements": {"new": selecting("In")}})
        render = (
            f"helm template metallb {CHART} --namespace {SYSTEM} -f values.yaml --set speaker.logLevel=debug"
        )
        assert site.run(f"{render} | crier check --cluster --timeout 60 -").startswith("0 of 1 Services")
        refusal = site.refusal_of(partial(tool.helm, upgrade, pools | peers))
        tool.helm(f"{upgrade} {re.findall('--set .deletePoolsInUse.*', refusal)[0]}")
        assert site.list(POOLS)


def test_a_users_chart_has_a_pool_as_a_template(site, tool):
    write_parent_chart(site, "metallb", README_POOL)
    tool.helm("install site own", {})
    tool.helm("upgrade site own")

    change_crd(site, "own/charts/crier")  # only a release named metallb owns the CRDs without a further step
    refusal = site.refusal_of(lambda: tool.helm("upgrade site own"))
    run_printed_step(site, refusal)
    # With Helm 4, the message also names a flag for the second attempt.
    tool.helm("upgrade site own" + "".join(re.findall("repeat the command with( --[a-z-]+)", refusal)))
    assert has_changed_crd(site)

    tool.helm("uninstall site")
    shutil.copytree(site.directory / CHART, site.directory / "own/charts/crier", dirs_exist_ok=True)
    tool.helm("install site own")
    assert site.serve("web") == "192.0.2.200"


@pytest.mark.parametrize("alias", [pytest.param("crier", marks=pytest.mark.long), "metallb"])
def test_no_crd_is_created_if_the_values_say_so(site, tool, alias):
    write_parent_chart(site, alias, "")
    tool.helm("install site own", {alias: {"crds": {"enabled": False}}})
    assert site.list(CRDS) == []


def test_a_migration_with_the_printed_step_and_recreate(site):
    """Earlier versions of the manual prescribed Recreate.  MetalLB's unused FRR-K8s is deleted."""
    tool = Helm4(site)
    tool.install_metallb(Metallb())
    site.inject_ca()
    run_printed_step(site, site.refusal_of(tool.migrate))
    # Pod failover needs two controllers, but the Deployment is still MetalLB's.
    too_early = f"upgrade metallb {CHART} --set podFailover.enabled=true"
    assert "migrate with one controller" in site.refusal_of(lambda: tool.helm(too_early))
    # The first upgrade defers Recreate, which the API server refuses beside the field `rollingUpdate`.
    # It also copies the roles for the old speakers that still run; the second one removes the copy.
    for strategy, has_old_roles in (("RollingUpdate", True), ("Recreate", False)):
        tool.helm(f"upgrade metallb {CHART} --set controller.strategy.type=Recreate")
        assert [each["spec"]["strategy"]["type"] for each in site.list(WORKLOADS["Deployment"])] == [strategy]
        assert ("metallb:speaker-before-upgrade" in site.metadata("uid", *ROLES)) == has_old_roles

    tool.apply()
    site.run(ROLLBACK)  # `helm rollback` to MetalLB
    assert site.metadata("uid", POOLS).keys() == {"lan"}, "a pool from Crier's values survives the rollback"


def test_frr_k8s_is_deleted_only_if_it_is_unused_or_the_user_agrees(site, tool):
    tool.install_metallb(Metallb())
    site.run(PREPARE)
    selector = {"nodeSelector": {"matchLabels": {"kubernetes.io/hostname": "node-1"}}}
    of_speaker = OWN_FRR_CONFIGURATION | {"metadata": {"name": "metallb-node-1"}, "spec": selector}
    site.create_unchecked(FRR_CONFIGURATIONS, of_speaker)  # named metallb-NODE: a speaker's, not the user's
    site.create_unchecked(BGP_PEER_OBJECTS, PEER)
    assert "and so end all BGP sessions; keep it" in site.refusal_of(tool.migrate)

    site.rest.request("DELETE", f"{BGP_PEER_OBJECTS}/router")
    site.create_unchecked(FRR_CONFIGURATIONS, OWN_FRR_CONFIGURATION)  # the user's
    assert "and so delete your FRRConfigurations" in site.refusal_of(lambda: tool.migrate(frr_k8s=True))
    site.run(f"kubectl -n {SYSTEM} annotate daemonset metallb-frr-k8s helm.sh/resource-policy=keep")
    assert "and so delete your FRRConfigurations" in site.refusal_of(tool.migrate), "the CRD is not kept"

    site.run(f"kubectl -n {SYSTEM} annotate daemonset metallb-frr-k8s helm.sh/resource-policy-")
    tool.helm(f"upgrade metallb {CHART} --set migration.removeFrrK8s=true")
    assert site.metadata("uid", WORKLOADS["DaemonSet"]).keys() == {"metallb-speaker"}


def test_speakers_take_over_a_kept_frr_k8s_and_can_leave_it_later(site, tool):
    tool.install_metallb(Metallb())
    site.create_unchecked(BGP_PEER_OBJECTS, PEER)
    site.run(PREPARE)
    site.run(KEEP_FRR_K8S)  # the manual's script that stops Helm from deleting FRR-K8s
    assert "frrk8s.external: set `true`" in site.refusal_of(tool.migrate)
    tool.migrate(frr_k8s=True)  # with frrk8s.external=true
    # These values no longer have FRR-K8s, but the running speakers need its role to clean up.
    tool.helm(f"upgrade metallb {CHART} --set speaker.updateStrategy.type=OnDelete")
    assert "metallb:speaker-frr-k8s" in site.metadata("uid", *ROLES), (
        "speakers delete their FRRConfigurations"
    )
    tool.helm(f"upgrade metallb {CHART} --reset-values")
    site.run(re.search("`(kubectl delete .*frr-k8s.txt.)`", (CHECKOUT / "docs/guides/frr.md").read_text())[1])
    left = site.metadata("uid", CRDS, WEBHOOKS, *WORKLOADS.values(), *ROLES)
    assert [name for name in left if "frr" in name] == []


@pytest.mark.long
def test_a_migration_from_metallb_0_13_deletes_no_address_pool(site, tool):
    tool.install_metallb(Metallb("0.13.12"))
    site.run(PREPARE)
    spec = {"protocol": "layer2", "addresses": ["192.0.2.0/28"]}
    pool = {
        "apiVersion": "metallb.io/v1beta1",
        "kind": "AddressPool",
        "metadata": {"name": "old"},
        "spec": spec,
    }
    site.create_unchecked(POOLS.replace("ipaddresspools", "addresspools"), pool)
    assert "AddressPool old: Crier does not read this kind" in site.refusal_of(tool.migrate)


@pytest.mark.long
def test_helm_4_migrates_a_release_of_helm_3_without_preparation(site):
    Helm3(site).install_metallb(Metallb())
    site.inject_ca()
    tool = Helm4(site)
    tool.migrate()
    site.check_workloads(tool.manifests())  # the workloads equal newly installed ones
    assert site.conversion() == "None"  # the CRD of BGPPeer has no conversion webhook


def test_a_trial_beside_metallb(site, tool):
    """The speakers' host ports must differ.  The last line fails if it calls MetalLB's absent webhook."""
    tool.install_metallb(Metallb())
    site.inject_ca()
    trial = find_block("docs/start/beside-metallb.md", "helm install")
    site.refusal_of(lambda: site.run(trial.replace("crds: {enabled: false}", "")))  # MetalLB owns the CRDs
    site.run(trial)
    pods = [each["spec"]["template"]["spec"] for each in site.list("/apis/apps/v1/daemonsets")]
    ours, *others = (
        {port["containerPort"] for container in pod["containers"] for port in container.get("ports", ())}
        for pod in pods
    )
    assert ours.isdisjoint(set.union(*others))  # the list is sorted, so Crier's DaemonSet comes first
    site.kube.kubectl("apply", "--filename=-", stdin=README_POOL.replace(SYSTEM, "crier"))


def test_frr_is_refused_only_while_bgpextras_needs_it(site):
    tool, values = Helm3(site), chart_values()
    values["speaker"] = values.get("speaker", {}) | {"frr": {"enabled": True}}
    tool.helm(f"install metallb {CHART}", values)
    site.run(f"kubectl -n {SYSTEM} create configmap bgpextras --from-literal=extras='log stdout'")
    assert "bgpextras needs FRR" in site.refusal_of(lambda: tool.helm(f"upgrade metallb {CHART}", values))
