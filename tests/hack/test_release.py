"""The commit of a release, and the texts and licences in its packages.

`published` has what `make release` builds from that commit, except for the image.
"""

import os
import re
import subprocess
import sys
import tarfile
import zipfile

import pytest
import yaml

from tests.docs.blocks import CHECKOUT, import_hack
from tests.hack.releasing import NUMBER, commit_release

pytestmark = pytest.mark.system

release = import_hack("release")
URL = "https://github.com/owner/crier"
DOWNLOADS = f"{URL}/releases/download/v{NUMBER}"
SETUPTOOLS = "80.9.0"
"""Not the latest version, as on the day after a release of setuptools."""


@pytest.fixture(scope="module")
def release_commit(tmp_path_factory):
    commit_release(copy := tmp_path_factory.mktemp("release") / "crier")
    return copy


def build_packages(checkout, directory, *address):
    (out := directory / "dist").mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(release, "CHECKOUT", checkout)
        patch.setenv("SOURCE_DATE_EPOCH", "0")  # `prepare` sets it; this restores it afterwards
        made = release.prepare(directory, out, *address)
        release.describe_release(made)
        release.manifests(made)
        if made.url:
            release.substitute(
                made.source / "constraints.txt", {"^setuptools==.*": f"setuptools=={SETUPTOOLS}"}
            )
            release.wheels(made)
    return out


@pytest.fixture(scope="module")
def published(release_commit, tmp_path_factory):
    return build_packages(release_commit, tmp_path_factory.mktemp("published"), "ghcr.io/owner/crier", URL)


def read_files(package):
    """Return the content of each file in an archive, or that of a plain file."""
    if package.suffix == ".whl":
        with zipfile.ZipFile(package) as wheel:
            return {name: wheel.read(name) for name in wheel.namelist()}
    if package.suffix in (".tgz", ".gz"):
        with tarfile.open(package) as tar:
            return {entry.name: tar.extractfile(entry).read() for entry in tar if not entry.isdir()}
    return {package.name: package.read_bytes()}


def list_commands(text):
    return re.findall(r"^    (\w.*?)(?: --namespace.*)?$", text, re.MULTILINE)


def test_the_tests_that_read_the_version_pass_on_the_commit_of_a_release(release_commit):
    reads_version = re.compile(r"crier\.version|__version__|from crier import version|CHANGELOG")
    files = [
        file.relative_to(release_commit)
        for file in release_commit.glob("tests/**/test_*.py")
        if reads_version.search(file.read_text(encoding="utf-8"))
    ]
    assert "test_version.py" in [file.name for file in files]
    command = [sys.executable, "-m", "pytest", "-q", "-n0", "-m", "not system", *files]
    environment = os.environ | {"PYTHONPATH": str(release_commit)}
    assert subprocess.run(command, cwd=release_commit, env=environment, check=False).returncode == 0


@pytest.mark.parametrize(
    ("package", "file", "chart"),
    [
        ("release-notes.md", "release-notes.md", "crier"),
        (f"crier-{NUMBER}.tgz", "crier/README.md", "crier"),
        (f"metallb-{NUMBER}.tgz", "metallb/README.md", "metallb"),
    ],
)
def test_the_notes_and_the_charts_begin_with_the_lines_that_install_the_release(
    published, package, file, chart
):
    text = read_files(published / package)[file].decode()
    kubectl, helm, _label, pipx = list_commands(text.split("## ")[1])
    assert kubectl == f"kubectl apply -f {DOWNLOADS}/crier.yaml"
    assert helm == f"helm install metallb oci://ghcr.io/owner/charts/{chart} --version {NUMBER}"
    assert pipx == f"pipx install {DOWNLOADS}/crier_lb-{NUMBER}-py3-none-any.whl"
    assert "make image" not in text


def test_each_link_in_a_text_leads_to_a_file_of_the_release_or_the_repository(published):
    texts = [
        content.decode()
        for package in published.iterdir()
        for name, content in read_files(package).items()
        if re.fullmatch(r"release-notes\.md|\w+/README\.md|.*/METADATA", name) and not name.startswith("lab/")
    ]
    downloads = {name for text in texts for name in re.findall(rf"{DOWNLOADS}/(\S+)", text)}
    assert downloads == {"crier.yaml", *(wheel.name for wheel in published.glob("*.whl"))}
    links = {link for text in texts for link in re.findall(r"\]\(([^#)]+\.md)[#)]", text)}
    ours = {link.removeprefix(f"{URL}/blob/v{NUMBER}/") for link in links if link.startswith(URL)}
    assert ours
    assert [page for page in ours if not (CHECKOUT / page).exists()] == []
    assert [link for link in links if not link.startswith("https://")] == []


def test_each_package_has_the_licence(published):
    packages = [file for file in published.iterdir() if file.suffix in (".whl", ".tgz", ".gz")]
    assert len(packages) == 6
    for package in packages:
        assert (CHECKOUT / "LICENSE").read_bytes() in read_files(package).values(), package.name


def test_the_pinned_setuptools_builds_the_wheels(published):
    for wheel in published.glob("*.whl"):
        (about,) = (content for name, content in read_files(wheel).items() if name.endswith("/WHEEL"))
        assert f"Generator: setuptools ({SETUPTOOLS})" in about.decode()


def test_the_chart_names_the_repository(published):
    chart = yaml.safe_load(read_files(published / f"crier-{NUMBER}.tgz")["crier/Chart.yaml"])
    assert (chart["version"], chart["sources"]) == (NUMBER, [URL])


def find_example_hosts(directory):
    return [
        name
        for package in directory.iterdir()
        for name, content in read_files(package).items()
        if re.search(rb"(git|registry)\.example\.", content)
    ]


def test_no_file_names_an_example_host(published):
    assert find_example_hosts(published) == []


def test_without_an_address_the_notes_install_the_files_beside_them(release_commit, tmp_path):
    out = build_packages(release_commit, tmp_path, release.LOCAL_IMAGE)
    kubectl, helm, *_ = list_commands((out / "release-notes.md").read_text(encoding="utf-8"))
    assert (out / kubectl.split()[-1]).exists()
    assert (out / helm.split()[-1]).exists()
    assert find_example_hosts(out) == []
