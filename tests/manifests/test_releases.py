"""Installs, upgrades and uninstalls the chart with Helm, on a real API server that has no CRDs yet."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.kube import Kube, KubePrograms, start_kube
from tests.allocator.controller_process import program
from tests.manifests import helm
from tests.migration.releases import unpack
from tests.waiting import wait_until

pytestmark = pytest.mark.usefixtures("helm_program")

SYSTEM = "metallb-system"
IMAGES = {name: {"image": {"repository": helm.IMAGE}} for name in ("controller", "speaker")}
POOL = {"ipAddressPools": {"lan": {"addresses": ["192.0.2.200-192.0.2.250"]}}}
CONFIGURATION = {
    "ipAddressPools": {"lan": {"addresses": ["192.0.2.200-192.0.2.250"], "labels": {"rack": 1}}},
    "l2Advertisements": {"lan": {}},
    "bgpAdvertisements": {"all": {"ipAddressPoolSelectors": [{"matchLabels": {"rack": 1}}]}},
    "bgpPeers": {"tor": {"myASN": 4200000001, "peerASN": 64501, "peerAddress": "192.0.2.1"}},
    "bfdProfiles": {"fast": {"receiveInterval": 100}},
    "communities": {"own": {"communities": [{"name": "local", "value": "64500:1"}]}},
}
OWN_POOL = """
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: lan}
spec: {addresses: [192.0.2.200-192.0.2.250]}
"""


class Releases:
    def __init__(self, kube: Kube, directory: Path) -> None:
        self.kube, self.directory = kube, directory
        self.chart = shutil.copytree(helm.CHART, directory / "own" / "charts" / "crier")
        """A copy of the chart, which a test may change."""

    def helm(self, verb: str, name: str, chart: Path, values: dict[str, Any]) -> None:
        file = self.directory / "values.yaml"
        file.write_text(yaml.safe_dump(values))
        arguments = (verb, name, str(chart), f"--values={file}", "--create-namespace")
        helm.run(self.kube.kubeconfig, self.directory, *arguments)

    def uninstall(self, name: str) -> None:
        helm.run(self.kube.kubeconfig, self.directory, "uninstall", name)

    def wrap(self, **dependency: str) -> Path:
        """Return a user's chart that depends on Crier's, and has a pool as a template."""
        own = self.directory / "own"
        dependencies = [{"name": "crier", "version": "*", **dependency}]
        chart = {"apiVersion": "v2", "name": "own", "version": "1.0.0", "dependencies": dependencies}
        (own / "Chart.yaml").write_text(yaml.safe_dump(chart))
        (own / "templates").mkdir()
        (own / "templates" / "pool.yaml").write_text(OWN_POOL)
        return own

    def change_crd(self) -> None:
        """Give the pools a short name, as a later version might."""
        file = self.chart / "files" / "crds" / "metallb.io_ipaddresspools.yaml"
        crd = yaml.safe_load(file.read_text())
        crd["spec"]["names"]["shortNames"] = ["later"]
        file.write_text(yaml.safe_dump(crd))

    def get(self, *what: str) -> Any:
        return json.loads(self.kube.kubectl("get", *what, f"--namespace={SYSTEM}", "--output=json"))

    def has_changed_crd(self) -> bool:
        return bool(self.get("crd/ipaddresspools.metallb.io")["spec"]["names"].get("shortNames") == ["later"])

    def serve(self, name: str, account: str = "metallb-controller") -> str:
        """Run the controller with the release's account, and return the address of a new Service."""
        self.kube.kubectl("create", "service", "loadbalancer", name, "--tcp=80", f"--namespace={SYSTEM}")
        with program(self.kube.kubeconfig_of(SYSTEM, account), "--leader-elect=false"):
            wait_until(lambda: self.get("service", name)["status"]["loadBalancer"])
        return str(self.get("service", name)["status"]["loadBalancer"]["ingress"][0]["ip"])


@pytest.fixture
def releases(kube_programs: KubePrograms, tmp_path: Path) -> Iterator[Releases]:
    with start_kube(kube_programs) as kube:
        yield Releases(kube, tmp_path)


def test_one_installation_gives_a_working_cluster_and_so_does_the_next(releases: Releases) -> None:
    releases.helm("install", "metallb", releases.chart, IMAGES | CONFIGURATION)
    assert releases.serve("first") == "192.0.2.200"
    kinds = ",".join(value.lower() for value in CONFIGURATION)
    objects = {each["kind"]: each for each in releases.get(kinds)["items"]}
    assert len(objects) == len(CONFIGURATION)
    assert objects["IPAddressPool"]["metadata"]["labels"]["rack"] == "1"
    assert objects["BGPPeer"]["spec"]["myASN"] == 4200000001

    releases.change_crd()
    releases.helm("upgrade", "metallb", releases.chart, IMAGES | POOL)
    assert releases.has_changed_crd()
    assert [each["kind"] for each in releases.get(kinds)["items"]] == ["IPAddressPool"]

    crds = {each["metadata"]["uid"] for each in releases.get("crd")["items"]}
    releases.uninstall("metallb")
    assert releases.get(kinds)["items"] == []
    releases.helm("install", "metallb", releases.chart, IMAGES | POOL)
    assert {each["metadata"]["uid"] for each in releases.get("crd")["items"]} == crds
    assert releases.serve("second") == "192.0.2.201"


def test_a_users_chart_has_a_pool_as_a_template(releases: Releases) -> None:
    own, values = releases.wrap(alias="metallb"), {"metallb": IMAGES}
    releases.helm("install", "site", own, values)
    assert releases.serve("first", "site-metallb-controller") == "192.0.2.200"
    releases.helm("upgrade", "site", own, values)

    releases.change_crd()
    with pytest.raises(AssertionError, match="other CRDs") as refusal:
        releases.helm("upgrade", "site", own, values)
    releases.kube.kubectl(*shlex.split(re.findall(r"kubectl (annotate .*)", str(refusal.value))[0]))
    releases.helm("upgrade", "site", own, values)
    assert releases.has_changed_crd()

    releases.uninstall("site")
    releases.helm("install", "other", own, values)
    assert releases.serve("second", "other-metallb-controller") == "192.0.2.201"


def test_an_upgrade_from_a_chart_without_these_values(releases: Releases, tmp_path: Path) -> None:
    unpack("bbd6de4", tmp_path / "old")
    releases.helm("install", "lb", tmp_path / "old" / "manifests" / "chart", IMAGES)
    releases.change_crd()
    releases.helm("upgrade", "lb", releases.chart, IMAGES | POOL)
    assert releases.has_changed_crd()
    assert releases.serve("first", "lb-metallb-controller") == "192.0.2.200"
    helm.run(releases.kube.kubeconfig, tmp_path, "rollback", "lb", "1")
    assert len(releases.get("crd")["items"]) == 9


@pytest.mark.parametrize("name", ["crier", "metallb"])
def test_no_crd_is_created_if_the_values_say_so(name: str, releases: Releases) -> None:
    own = releases.wrap(alias=name)
    (own / "templates" / "pool.yaml").unlink()
    releases.helm("install", "site", own, {name: IMAGES | {"crds": {"enabled": False}}})
    assert releases.get("crd")["items"] == []


def test_a_misspelled_field_is_refused(tmp_path: Path) -> None:
    done = helm.template({"l2Advertisements": {"lan": {"ipAddresspools": ["lan"]}}}, tmp_path)
    assert done.returncode != 0
    assert "ipAddresspools" in done.stderr
