"""Downloads kernels from this machine's mirror of Debian, and keeps them in the user's cache."""

from __future__ import annotations

import lzma
import re
import shutil
import subprocess
import tempfile
import time
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from lab.errors import LabError
from lab.host.gobuild import BUILD_TIMEOUT, cache_directory
from tests.tools.places import alone_in

SUITES: Final = ("bullseye", "bookworm", "bookworm-backports", "trixie", "trixie-backports")
NEWEST: Final = "newest"
WITHOUT_BTF: Final = "without-btf"
"""User-mode Linux: Debian builds this kernel without BTF, as Raspberry Pi OS builds its own."""
TOO_OLD: Final = "5.10"
OLDEST: Final = "6.1"
LONG_TERM: Final = ("6.12", "6.18")
"""The later series with long-term support."""
MODULES: Final = {
    "modules": ("ipv6", "veth", "bridge", "sch_ingress", "cls_bpf"),
    "netfilter": (
        *("crc32c_generic", "nf_conntrack_netlink", "nft_chain_nat", "nft_ct", "nft_fib_inet"),
        *("nft_limit", "nft_masq", "nft_nat", "nft_numgen"),
    ),
}
"""The guests need these, unless they are built in.  Each group gets a directory."""
SHARED_ROOT_MODULES: Final = {"modules": ("virtio_pci", "9pnet_virtio", "9p", "overlay")}
"""With these, a guest mounts this machine's files.  It finds all other modules there."""
LIST_LIFETIME: Final = 86400
"""Seconds after which apt looks for newer kernels."""
_USER_MODE: Final = "user-mode-linux"
_APT: Final = Path(__file__).parents[3] / "hack" / "debian-apt.sh"


class Kernel(NamedTuple):
    package: str
    architecture: str
    directory: Path

    @property
    def file(self) -> Path:
        return self.directory / "kernel"

    @property
    def additions(self) -> Path:
        """A directory with busybox, and with the modules in the order in which they must be loaded."""
        return self.directory / "additions"

    @property
    def modules(self) -> Path:
        """The content of /lib/modules.  Only a kernel from `fetch_complete` has it."""
        return self.directory / "modules"

    @property
    def is_user_mode(self) -> bool:
        return self.package == _USER_MODE


def fetch(progress: Callable[[str], None], name: str) -> Kernel:
    """Return the newest kernel of a series.  Raises LabError.

    `name`: a series such as `6.1`, `NEWEST` or `WITHOUT_BTF`.  `6.1-arm64` is one of another architecture.
    """
    series = name.removesuffix("-arm64")
    mirror = _Mirror("amd64" if series == name else "arm64")
    with alone_in(mirror.directory):
        offered = mirror.list_kernels()
        offered |= {NEWEST: next(reversed(offered.values())), WITHOUT_BTF: _USER_MODE}
        if series not in offered:
            raise LabError(f"the mirror of Debian has no kernel {name} in {', '.join(SUITES)}")
        directory = mirror.directory / f"{offered[series]}-{zlib.crc32(repr(MODULES).encode()):08x}"
        kernel = Kernel(offered[series], mirror.architecture, directory)
        if not kernel.directory.exists():
            progress(f"downloading {kernel.package}: only once")
            with tempfile.TemporaryDirectory(dir=mirror.directory) as scratch:
                _pick_files(mirror.unpack(kernel.package, Path(scratch)), Path(scratch, "picked"), MODULES)
                Path(scratch, "picked").rename(kernel.directory)
    return kernel


def fetch_complete(progress: Callable[[str], None], series: str) -> Kernel:
    """Return Debian's kernel for servers with all its modules.  That of `fetch` is smaller, and lacks 9p."""
    mirror = _Mirror("amd64")
    with alone_in(mirror.directory):
        package = mirror.list_kernels()[series].replace("-cloud", "")
        kernel = Kernel(package, mirror.architecture, mirror.directory / package)
        if not kernel.directory.exists():
            progress(f"downloading {package}: only once")
            with tempfile.TemporaryDirectory(dir=mirror.directory) as scratch:
                unpacked, picked = mirror.unpack(package, Path(scratch)), Path(scratch, "picked")
                _pick_files(unpacked, picked, SHARED_ROOT_MODULES)
                _run("depmod", f"--basedir={unpacked}", package.removeprefix("linux-image-"))
                (unpacked / "lib/modules").rename(picked / kernel.modules.name)
                picked.rename(kernel.directory)
    return kernel


def fetch_some(progress: Callable[[str], None], *names: str) -> None:
    """Download these kernels; without a name, those of `make test-system`."""
    for name in names or (WITHOUT_BTF,):
        fetch(progress, name)


def list_series() -> list[str]:
    """Return all series that Debian offers for amd64, oldest first."""
    mirror = _Mirror("amd64")
    with alone_in(mirror.directory):
        return list(mirror.list_kernels())


class _Mirror:
    def __init__(self, architecture: str) -> None:
        self.architecture = architecture
        self.directory = cache_directory("kernels") / architecture
        self._apt = self.directory / "apt"

    def _run_apt(self, *command: str, cwd: Path | None = None) -> str:
        return _run(str(_APT), str(self._apt), self.architecture, *command, cwd=cwd)

    def _list_packages(self) -> list[str]:
        names = self._apt / "names"
        if not names.exists() or time.time() - names.stat().st_mtime > LIST_LIFETIME:
            self._run_apt("update", *SUITES)
            names.write_text(self._run_apt("apt-cache", "pkgnames", "linux-"))
        return names.read_text().split()

    def list_kernels(self) -> dict[str, str]:
        """Return the newest package of each series, oldest series first."""
        pattern = re.compile(rf"linux-image-(\d+\.\d+)\..*-cloud-{self.architecture}")
        offered = set(self._list_packages())
        # Backports keeps the binary of a superseded kernel for longer than its modules.
        installable = (name for name in offered if len(_name_parts(name) & offered) != 1)
        by_age = sorted(installable, key=lambda name: [int(n) for n in re.findall(r"\d+", name)])
        return {found[1]: name for name in by_age if (found := pattern.fullmatch(name))}

    def unpack(self, package: str, scratch: Path) -> Path:
        """Return a new directory in `scratch` with the files of a kernel and of busybox."""
        parts = _name_parts(package) & set(self._list_packages())
        # Both run with the libraries of Debian 12.
        wanted = f"{package}/bookworm" if package == _USER_MODE else package
        self._run_apt(
            "apt-get", "download", wanted, *parts - {package}, "busybox-static/bookworm", cwd=scratch
        )
        for file in scratch.glob("*.deb"):
            _run("dpkg-deb", "--extract", str(file), str(scratch / "files"))
        return scratch / "files"


def _name_parts(package: str) -> set[str]:
    """Return the two packages in which a newer kernel has its binary and its modules."""
    return {package.replace("-image-", part) for part in ("-binary-", "-modules-")}


def _run(*command: str, cwd: Path | None = None) -> str:
    try:
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=BUILD_TIMEOUT)
    except (OSError, subprocess.TimeoutExpired) as problem:
        raise LabError(f"the kernels of Debian need {command[0]}: {problem}") from None
    if done.returncode != 0:
        raise LabError(f"{command[0]} failed: {done.stderr[-2000:]}")
    return done.stdout


def _pick_files(unpacked: Path, target: Path, groups: Mapping[str, Sequence[str]]) -> None:
    files = {file.name: file for file in unpacked.rglob("*") if file.is_file() and not file.is_symlink()}
    (target / "additions").mkdir(parents=True)
    kernel = next(
        file
        for name, file in files.items()
        if name.startswith(("vmlinuz", "linux.uml")) and file.suffix != ".gz"
    )
    shutil.copy(kernel, target / "kernel")
    shutil.copy(unpacked / "bin/busybox", target / "additions")
    modules = {
        name.partition(".")[0].replace("-", "_"): file for name, file in files.items() if ".ko" in name
    }
    for group, names in groups.items():
        (target / "additions" / group).mkdir()
        needed = dict(each for name in names if name in modules for each in _read_module(name, modules))
        for place, (name, content) in enumerate(needed.items()):
            (target / f"additions/{group}/{place:02}-{name}.ko").write_bytes(content)


def _read_module(name: str, modules: dict[str, Path]) -> Iterator[tuple[str, bytes]]:
    """Yield the names and the contents of the modules that a module needs, and then its own."""
    content = modules[name].read_bytes()
    if modules[name].suffix == ".xz":
        content = lzma.decompress(content)
    for other in re.search(rb"\0depends=([^\0]*)", content)[1].decode().replace("-", "_").split(","):
        if other:
            yield from _read_module(other, modules)
    yield name, content
