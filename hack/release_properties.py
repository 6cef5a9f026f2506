"""Defines the properties that the files of a release share."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Release:
    """Properties that the files of a release share."""

    source: Path
    """The files of the commit."""
    out: Path
    version: str
    image: str
    """Name of the image without a tag."""
    url: str
    """Address of the repository, which has releases/download/TAG/FILE; "" without a release page."""
    moment: int
    """Time of the commit."""

    @property
    def tag(self) -> str:
        """The version as the tag of an image, which cannot contain the hash of the commit."""
        return self.version.partition("+")[0]

    @property
    def semver(self) -> str:
        """The version in the form that Helm and krew require."""
        return self.tag.replace(".dev", "-dev.")

    @property
    def reference(self) -> str:
        """Name of the image with its tag."""
        return f"{self.image}:{self.tag}"

    @property
    def chart_registry(self) -> str:
        """Where the release workflow pushes the charts: beside the image."""
        return f"{self.image.rpartition('/')[0]}/charts"

    def address_of(self, file: str) -> str:
        """Return the URL of a file on the release page.  Without a page, return its path in `out`."""
        return f"{self.url}/releases/download/v{self.tag}/{file}" if self.url else f"./{file}"

    def archive(self, arch: str) -> Path:
        """Return the path of the image's archive."""
        return self.out / f"crier-image-{arch}.tar"

    def write(self, name: str, data: bytes | str) -> bytes:
        """Write a file of the release, and return its content."""
        content = data.encode() if isinstance(data, str) else data
        (self.out / name).write_bytes(content)
        return content
