"""Unpacks the image's Python, which conda-forge builds: `PINS` has the URL and SHA-256 of each package.

conda-forge keeps all of its files, and builds for amd64 and arm64.  Debian stable's Python is too old.  The
packages go below /usr, and use Debian's libraries, which get security fixes without a change of the pins.
"""

from __future__ import annotations

import hashlib
import io
import json
import shutil
import struct
import subprocess
import sys
import tarfile
import tempfile
import urllib.request
import zipfile
from pathlib import Path
from typing import Final, NamedTuple

PINS: Final = Path(__file__).with_name("image-python.json")
"""For each architecture, the SHA-256 by URL.  hack/hashes.py writes it."""
DECOMPRESS: Final = ("/usr/lib/apt/apt-helper", "cat-file")
"""Reads Zstandard, which the Python of Debian 13 cannot."""
DOWNLOAD_TIMEOUT: Final = 180.0

ELF_MAGIC: Final = b"\x7fELF"
ELF_HEADER: Final = struct.Struct("<40sQ12sHH")
"""The header of a 64-bit ELF file (elf(5)).  The numbers are e_shoff, e_shnum and e_shstrndx."""
ELF_SECTION: Final = struct.Struct("<IIQQQQ24s")
SHT_NOBITS: Final = 8
SHF_ALLOC: Final = 2


class Section(NamedTuple):
    """The fields of `ELF_SECTION`."""

    name: int
    kind: int
    flags: int
    address: int
    offset: int
    size: int
    rest: bytes


def install(root: Path, arch: str, cache: Path) -> None:
    """Unpack the pinned packages into `root`/usr, without their debugging information."""
    for url, digest in json.loads(PINS.read_bytes())[arch].items():
        unpack(download(url, digest, cache), root / "usr")


def download(url: str, digest: str, cache: Path) -> Path:
    """Return the file in the cache that has this SHA-256.  If it is missing, download it."""
    file = cache / f"{digest}.conda"
    if file.exists() and hashlib.sha256(file.read_bytes()).hexdigest() == digest:
        return file
    try:
        with urllib.request.urlopen(url, timeout=DOWNLOAD_TIMEOUT) as response:  # noqa: S310
            content = response.read()
    except OSError as problem:
        sys.exit(f"rootfs: cannot download {url}: {problem}")
    if hashlib.sha256(content).hexdigest() != digest:
        sys.exit(f"rootfs: {url} does not have the SHA-256 that {PINS.name} names")
    cache.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)
    return file


def unpack(package: Path, prefix: Path) -> None:
    """Unpack a package with its licence, and write its record to where image scanners read it.

    The package is a ZIP file with two archives: `pkg-*` has the files, and `info-*` describes them.
    """
    with tempfile.TemporaryDirectory() as scratch:
        with zipfile.ZipFile(package) as outer:
            outer.extractall(scratch)  # noqa: S202
        for pattern, target in (("pkg-*.tar.zst", prefix), ("info-*.tar.zst", Path(scratch))):
            (inner,) = Path(scratch).glob(pattern)
            content = subprocess.run([*DECOMPRESS, inner], stdout=subprocess.PIPE, check=True).stdout
            with tarfile.open(fileobj=io.BytesIO(content)) as archive:
                archive.extractall(target, filter="tar")
        info = Path(scratch, "info")
        if (prefix / "info").exists():  # newer packages have their licences in `pkg-*`
            shutil.copytree(prefix / "info", info, dirs_exist_ok=True)
            shutil.rmtree(prefix / "info")
        record = json.loads((info / "index.json").read_bytes())
        record["paths_data"] = json.loads((info / "paths.json").read_bytes())
        licences = [file.read_bytes() for file in sorted((info / "licenses").rglob("*")) if file.is_file()]
    record["paths_data"]["paths"] = [
        {key: entry[key] for key in ("_path", "sha256")}
        for entry in record["paths_data"]["paths"]
        if entry["path_type"] != "softlink" and not entry["_path"].endswith(".pyc")
    ]
    for entry in record["paths_data"]["paths"]:
        file = prefix / entry["_path"]
        if (content := file.read_bytes()).startswith(ELF_MAGIC):
            file.write_bytes(strip(content))
    for name, content in {
        f"share/doc/{record['name']}/copyright": b"\n".join(licences),
        "conda-meta/{name}-{version}-{build}.json".format_map(record): json.dumps(record).encode(),
    }.items():
        (prefix / name).parent.mkdir(parents=True, exist_ok=True)
        (prefix / name).write_bytes(content)


def strip(elf: bytes) -> bytes:
    """Return a program or library without the sections after the last one that is loaded.

    These are five sixths of Python.  binutils would need a package for each architecture, and its result
    depends on its version.
    """
    start, table, middle, count, names_index = ELF_HEADER.unpack_from(elf)
    headers = elf[table : table + count * ELF_SECTION.size]
    sections = [Section(*fields) for fields in ELF_SECTION.iter_unpack(headers)]
    last = max(index for index, section in enumerate(sections) if section.flags & SHF_ALLOC)
    kept, names = sections[: last + 1], sections[names_index]
    end = max(section.offset + section.size for section in kept if section.kind != SHT_NOBITS)
    body = elf[ELF_HEADER.size : end] + elf[names.offset : names.offset + names.size]
    body += bytes(-len(body) % 8)
    kept.append(names._replace(offset=end))
    header = ELF_HEADER.pack(start, ELF_HEADER.size + len(body), middle, len(kept), len(kept) - 1)
    return b"".join([header, body, *(ELF_SECTION.pack(*section) for section in kept)])
