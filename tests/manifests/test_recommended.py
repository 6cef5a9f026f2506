"""Tests the files that `make image` writes for `kubectl apply -f`, and how pod failover is added to them.

crier.yaml is crier-base.yaml with a second controller.  For pod failover, the controller needs the permission
to patch the status of pods.  An admission policy limits that permission, and needs Kubernetes 1.30.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from lab.kube import Kube, KubePrograms, start_kube
from tests.docs.blocks import Shell, find_block, write_dist
from tests.manifests import helm
from tests.manifests.render import Document, find, kustomize, parse_documents
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.usefixtures("helm_program")


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("checkout")
    write_dist(place, "registry.example.org/crier:0.2.0")
    return place / "dist"


def read(file: Path) -> tuple[Document, ...]:
    return parse_documents(file.read_text())


def names(documents: tuple[Document, ...]) -> set[tuple[str, str]]:
    return {(document["kind"], document["metadata"]["name"]) for document in documents}


def applied_by(text: str, dist: Path) -> tuple[Document, ...]:
    """Return the objects of the first file that a text tells the user to apply."""
    name = text.partition("kubectl apply -f dist/")[2].partition(".yaml")[0]
    return read(dist / f"{name}.yaml")


def test_the_readme_installs_two_controllers_without_pod_failover(dist: Path) -> None:
    documents = applied_by(find_block("README.md", "kubectl apply"), dist)
    assert find(documents, "Deployment", "controller")["spec"]["replicas"] == 2
    assert "pod-failover" not in str(documents)
    # With the budget, `kubectl drain` of a cluster's only node would never end.
    assert names(documents) == names(kustomize("ha")) - {("PodDisruptionBudget", "controller")}


def test_each_installation_takes_its_controller_off_a_dead_node(dist: Path, tmp_path: Path) -> None:
    own = {"key": "edge", "operator": "Exists"}
    charts = (
        helm.template(values, tmp_path).stdout for values in ({}, {"controller": {"tolerations": [own]}})
    )
    for documents in (*map(read, dist.glob("*.yaml")), *map(parse_documents, charts)):
        (controller,) = (each for each in documents if each["kind"] == "Deployment")
        tolerations = controller["spec"]["template"]["spec"]["tolerations"]
        (unreachable,) = (each for each in tolerations if each["key"] == "node.kubernetes.io/unreachable")
        assert (unreachable["effect"], unreachable["tolerationSeconds"]) == ("NoExecute", 5)
    assert tolerations[0] == own  # the first match counts, so users can choose another time


def test_the_file_for_old_versions_of_kubernetes_lacks_only_the_admission_policies(dist: Path) -> None:
    base = read(dist / "crier-base.yaml")
    accepted = tuple(each for each in base if not each["kind"].startswith("ValidatingAdmissionPolicy"))
    assert read(dist / "crier-before-1.30.yaml") == accepted != base


def test_both_charts_keep_their_names_and_differ_in_nothing_else(dist: Path, tmp_path: Path) -> None:
    """The copy named metallb is for migrations: Flux uninstalls a release if its chart's name changes."""
    charts = {"crier": dist / "manifests/chart", "metallb": dist / "manifests/metallb"}
    rendered = set()
    for name, chart in charts.items():
        assert read(chart / "Chart.yaml")[0]["name"] == name
        text = helm.template({}, tmp_path, chart=chart).stdout
        assert "crier-speaker" in text
        rendered.add(text.replace(f"# Source: {name}/", "").replace(f"helm.sh/chart: {name}-", ""))
    assert len(rendered) == 1


def test_the_spread_of_the_controllers_allows_for_tainted_nodes(dist: Path) -> None:
    """Of two nodes, one usually has the taint of the control plane."""
    pod = find(read(dist / "crier.yaml"), "Deployment", "controller")["spec"]["template"]["spec"]
    (spread,) = pod["topologySpreadConstraints"]
    assert spread["nodeTaintsPolicy"] == "Honor"
    assert "minDomains" not in spread
    assert "node-role.kubernetes.io/control-plane" in {each["key"] for each in pod["tolerations"]}


def test_the_documented_steps_add_the_permission_and_remove_it(
    kube_programs: KubePrograms, tmp_path: Path
) -> None:
    shell = Shell(tmp_path)  # writes dist/ there, as `make image` does, and runs scripts beside it
    with start_kube(kube_programs) as kube:

        def may_patch_pods() -> bool:
            account = "--as=system:serviceaccount:metallb-system:controller"
            answer = kube.kubectl(
                "auth", "can-i", "patch", "pods", "--subresource=status", account, check=False
            )
            return answer.strip() == "yes"

        def controller() -> Document:
            deployment = kube.rest.get("/apis/apps/v1/namespaces/metallb-system/deployments/controller") or {}
            return dict(deployment["spec"])

        shell("kubectl apply -f dist/crier.yaml", kube.kubeconfig)
        before = controller()
        assert not may_patch_pods()
        shell(find_block("docs/guides/failover-time.md", "kubectl apply -k"), kube.kubeconfig)
        wait_until(may_patch_pods)
        assert "--pod-failover" in controller()["template"]["spec"]["containers"][0]["args"]
        shell(find_block("docs/guides/failover-time.md", "kubectl delete"), kube.kubeconfig)
        wait_until(lambda: not may_patch_pods())
        assert controller() == before


@pytest.mark.usefixtures("accounts")  # installs the base manifests, hence --take-ownership
def test_the_charts_defaults_cause_no_hint_and_no_warning(kube: Kube, dist: Path, tmp_path: Path) -> None:
    command = ["install", "notes", str(dist / "manifests/chart"), "--dry-run", "--take-ownership"]
    notes = helm.run(kube.kubeconfig, tmp_path, *command).partition("\nNOTES:\n")[2]
    assert "Hint" not in notes
    assert "WARNING" not in notes  # about resource limits


def test_the_chart_gives_no_permission_that_kubernetes_cannot_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(helm, "KUBERNETES", "1.27.0")
    done = helm.template({"podFailover": {"enabled": True}}, tmp_path)
    assert "--pod-failover" in done.stdout
    assert "ValidatingAdmissionPolicy" not in done.stdout
    assert "pods/status" not in done.stdout
