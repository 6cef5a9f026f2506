"""Writes the texts of a release.  Each begins with the lines that install the release from its address."""

from __future__ import annotations

import re
from typing import Final

from release_properties import Release

INSTALLATION: Final = """\
## Install

With kubectl, on Kubernetes 1.30 or newer:

    kubectl apply -f {manifests}

Or with Helm. Give the pool free addresses in the nodes' subnet:

    helm install metallb {chart} --namespace metallb-system --create-namespace \\
      --set-json 'ipAddressPools={{"lan": {{"addresses": ["192.0.2.200-192.0.2.250"]}}}}' \\
      --set-json 'l2Advertisements={{"lan": {{}}}}'
    kubectl label namespace metallb-system pod-security.kubernetes.io/enforce=privileged

The command `crier`, with Python 3.14 or newer:

    pipx install {wheel}

After the installation with kubectl, [create a pool](docs/guides/address-pools.md).
**If the cluster runs MetalLB,** follow the [migration guide](docs/install/migrating.md) instead.
Do not uninstall MetalLB, because that deletes your pools.

"""
SECTION_OF_CHECKOUT: Final = re.compile(r"^## Install\n.*?(?=^## )", re.MULTILINE | re.DOTALL)
LINK_TO_PAGE: Final = re.compile(r"\[([^\]]+)\]\((?:\.\./)?([\w/-]+\.md[^)]*)\)")


def render_notes(release: Release) -> str:
    """Return the text of the release page: the installation, and the newest section of the changelog."""
    changelog = (release.source / "CHANGELOG.md").read_text(encoding="utf-8")
    _heading, _, changes = changelog.split("\n## ")[1].partition("\n")
    return _resolve_links(release, f"{_render_installation(release, 'crier')}## Changes\n{changes}")


def rewrite_chart_readme(release: Release, chart: str, readme: str) -> str:
    """Replace the section that installs the chart of a checkout."""
    installation = _render_installation(release, chart)
    return _resolve_links(release, SECTION_OF_CHECKOUT.sub(lambda _: installation, readme))


def rewrite_library_readme(release: Release, library: str, readme: str) -> str:
    """Let the README install the library's wheel instead of its folder."""
    wheel = release.address_of(f"crier_{library}-{release.version}-py3-none-any.whl")
    return _resolve_links(release, readme.replace(f"pip install ./{library}", f"pip install {wheel}"))


def _render_installation(release: Release, chart: str) -> str:
    in_registry = f"oci://{release.chart_registry}/{chart} --version {release.semver}"
    return INSTALLATION.format(
        manifests=release.address_of("crier.yaml"),
        chart=in_registry if release.url else release.address_of(f"{chart}-{release.semver}.tgz"),
        wheel=release.address_of(f"crier_lb-{release.version}-py3-none-any.whl"),
    )


def _resolve_links(release: Release, text: str) -> str:
    """Point the links to pages of the repository at the release's tag.  Without a URL, name the files."""
    link = rf"[\1]({release.url}/blob/v{release.tag}/\2)" if release.url else r"\1 (`\2`)"
    return LINK_TO_PAGE.sub(link, text)
