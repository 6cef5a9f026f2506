"""Tests that the preview claims nothing if the tool may do more than the input shows.

`preview` applies manifests to a simulated cluster, in which the Service `web` has an address of the pool
`lan`.  `live` are objects of that cluster.
"""

import pytest

from crier_cli.check.files import read_input
from tests.allocator.simulated_cluster import pool, service, simulate
from tests.crier_cli.check.previews import manifest, other, preview, service_manifest

OF_FLUX = {"kustomize.toolkit.fluxcd.io/name": "infra"}
OF_RELEASE = {"labels": {"helm.toolkit.fluxcd.io/name": "shop"}}
MARKS = {
    "Flux": {"labels": OF_FLUX},
    "Argo CD": {"annotations": {"argocd.argoproj.io/tracking-id": "infra:metallb.io/IPAddressPool:x/lan"}},
    "kapp": {"labels": {"kapp.k14s.io/app": "1"}},
    "kubectl apply --prune": {"labels": {"applyset.kubernetes.io/part-of": "applyset-1"}},
}
WEB = service_manifest("new")


def lan(**metadata):
    return manifest("IPAddressPool", "lan", {"addresses": ["192.0.2.1-192.0.2.4"]}, **metadata)


@pytest.fixture
def cluster():
    return simulate([pool("lan", "192.0.2.1-192.0.2.4")], service("web")).settle()


@pytest.mark.parametrize("tool", MARKS)
def test_a_marked_object_that_the_input_lacks_is_not_judged(cluster, tool):
    live = [lan(**MARKS[tool])]
    assert preview(cluster, WEB, live=live).not_judged == (
        f"whether {tool} would prune IPAddressPool lan, which the input lacks",
    )
    assert preview(cluster, WEB, lan(), live=live).not_judged == ()
    assert preview(cluster, live=live).not_judged == (), "without an input, nothing is applied"


def test_an_object_that_is_exempt_from_pruning_is_no_doubt(cluster):
    exempt = lan(labels=OF_FLUX, annotations={"kustomize.toolkit.fluxcd.io/prune": "disabled"})
    assert preview(cluster, WEB, live=[exempt]).not_judged == ()


def test_a_service_is_pruned_with_its_owner(cluster):
    owner = {"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "name": "edge", "uid": "1"}
    live = [service_manifest("web", {"labels": OF_FLUX, "ownerReferences": [owner]})]
    assert "Service default/web" in preview(cluster, lan(), live=live).not_judged[0]


def test_a_chart_cannot_prune_the_helm_release_of_another_one(cluster):
    live = [service_manifest("web", OF_RELEASE)]
    assert preview(cluster, "# Source: pools/templates/all.yaml", lan(), live=live).not_judged == ()
    assert preview(cluster, lan(), live=live).not_judged, "this directory may have had the HelmRelease"


@pytest.mark.parametrize("hook", ["helm.sh/hook", "argocd.argoproj.io/hook"])
def test_a_hook_is_not_judged(cluster, hook):
    metadata = {"name": "migrate", "annotations": {hook: "post-install"}}
    assert preview(cluster, lan(annotations={hook: "x"})).not_judged == ("IPAddressPool lan: it is a hook",)
    assert preview(cluster, other("batch/v1", "Job") | {"metadata": metadata}).not_judged


def test_hidden_manifests_and_links_are_reported_as_skipped(tmp_path):
    for name in ("a.yaml", ".b.yaml", ".old/deep/c.yml", ".git/HEAD", "notes.md", "sub/d.json"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("")
    (tmp_path / "loop").symlink_to(tmp_path)
    (tmp_path / "broken.yaml").symlink_to("nowhere")
    files, skipped = read_input([str(tmp_path)])
    assert [name for name, _ in files] == [f"{tmp_path}/a.yaml", f"{tmp_path}/sub/d.json"]
    assert skipped == [f"{tmp_path}/{name}" for name in (".b.yaml", ".old", "broken.yaml", "loop")]
    assert read_input([str(tmp_path / ".old")]).files, "a hidden directory is read if it is named"


def test_a_skipped_file_is_not_judged(cluster):
    (doubt,) = preview(cluster, WEB, skipped_files=["site/.old"]).not_judged
    assert doubt.startswith("site/.old, hidden or behind a link")
