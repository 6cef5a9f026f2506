"""Tests hack/archives.py, which writes the tar files and the image archive of `make release`."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import os
import runpy
import tarfile
from pathlib import Path
from typing import Any

HACK = Path(__file__).parents[2] / "hack"
ARCHIVES = runpy.run_path(str(HACK / "archives.py"))
MOMENT = 1_798_076_434


def fill(directory: Path, names: tuple[str, ...], moment: int) -> Path:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name, encoding="utf-8")
        os.utime(directory / name, (moment, moment))
    (directory / "link").symlink_to(names[0])
    return directory


def test_the_same_files_give_the_same_archive(tmp_path: Path) -> None:
    """Whenever they were written, and in whatever order."""
    names = ("usr/bin/crier", "etc/passwd", "LICENSE")
    first = ARCHIVES["tar"](fill(tmp_path / "1", names, 1), MOMENT, prefix="x/")
    # The first name stays first, because the link points to it; the others are reversed.
    second = ARCHIVES["tar"](fill(tmp_path / "2", names[:1] + names[:0:-1], 2), MOMENT, prefix="x/")
    assert first == second
    assert ARCHIVES["compress"](first)[4:8] == bytes(4), "the timestamp in gzip's header"
    with tarfile.open(fileobj=io.BytesIO(first)) as archive:
        assert {(entry.uid, entry.gid, entry.mtime) for entry in archive} == {(0, 0, MOMENT)}
        assert archive.getmember("x/link").linkname == names[0]


def test_an_image_has_what_docker_and_containerd_look_for(tmp_path: Path) -> None:
    layer = ARCHIVES["tar"](fill(tmp_path, ("usr/bin/crier",), 1), MOMENT)
    name = "registry.example.org:5000/crier:0.2.0"
    data = ARCHIVES["image"](layer, ARCHIVES["compress"](layer), "arm64", {"User": "1"}, name, MOMENT)
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        files = {entry.name: archive.extractfile(entry).read() for entry in archive}  # type: ignore[union-attr]

    def blob(found: dict[str, Any]) -> bytes:
        content = files[f"blobs/{found['digest'].replace(':', '/')}"]
        assert found["digest"] == f"sha256:{hashlib.sha256(content).hexdigest()}"
        assert found["size"] == len(content)
        return content

    (found,) = json.loads(files["index.json"])["manifests"]
    assert found["annotations"]["io.containerd.image.name"] == name
    manifest = json.loads(blob(found))
    config = json.loads(blob(manifest["config"]))
    assert (config["architecture"], config["config"]) == ("arm64", {"User": "1"})
    assert gzip.decompress(blob(manifest["layers"][0])) == layer
    assert config["rootfs"]["diff_ids"] == [f"sha256:{hashlib.sha256(layer).hexdigest()}"]
    (docker,) = json.loads(files["manifest.json"])
    assert docker["RepoTags"] == [name]
    assert json.loads(files[docker["Config"]]) == config
    assert [gzip.decompress(files[each]) for each in docker["Layers"]] == [layer]
