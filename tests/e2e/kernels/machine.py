"""Boots a kernel with the files of Crier's image, and runs `guest.py`.  The machine has no network device."""

from __future__ import annotations

import compileall
import json
import os
import platform
import py_compile
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO, Final

from lab.errors import LabError
from lab.host.gobuild import cache_directory
from tests.e2e.image import image
from tests.e2e.kernels.debian import Kernel
from tests.tools.places import alone_in

BEGINS, REPORT = "guest begins", "guest reports "
"""`guest.py` prints the first before it uses BPF, and the second before its report."""
TRIES: Final = 3
BOOT_TIMEOUT: Final = 900
"""Seconds.  A machine has a low priority, so that it disturbs no test with real timers."""
KVM_TIMEOUT: Final = 5
"""Seconds in which a kernel must boot with KVM.  In a virtual machine, KVM may exist and hang."""
GUEST_FILES: Final = ("tests/e2e/kernels/guest.py", "tests/speaker/features/persistence/programs.py")
EMULATORS: Final = {
    "amd64": ("qemu-system-x86_64",),
    "arm64": ("qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a72"),
}
CONSOLES: Final = {"amd64": "ttyS0", "arm64": "ttyAMA0"}
OPTIONS: Final = "quiet panic=-1 oops=panic mitigations=off cryptomgr.notests init_on_alloc=0"
FIXED_ADDRESSES: Final = "norandmaps nokaslr"
"""With ASLR, the emulator translates the code of a program again at each of its starts."""
SLOW_CLOCKS: Final = "no_timer_check nowatchdog rcupdate.rcu_cpu_stall_suppress=1"
"""Without these options, the kernel takes a pause of the emulator for a fault of its own."""
INIT: Final = """#!/busybox sh
/busybox mount -t proc proc /proc
/busybox mount -t sysfs sysfs /sys
/busybox mount -t devtmpfs devtmpfs /dev
for module in /modules/*.ko; do /busybox insmod $module; done
cd /guest
/usr/bin/python3 -u -m tests.e2e.kernels.guest {arguments}
/busybox stty sane  # waits until the console has sent everything
/busybox poweroff -f
"""


class EmulatorFailed(LabError):
    """The machine has failed before it used BPF, or the emulator has crashed.  That says nothing of Crier."""


class GuestFailed(LabError):
    """The kernel or `guest.py` has crashed or hung after the first use of BPF."""


def pack_image(architecture: str, capabilities: Sequence[str], directory: Path) -> Path:
    """Return an initial RAM disk in `directory`.  `capabilities`: those of the speaker's pod."""
    root = directory / "root"
    image.make_for(architecture, root)
    for name in GUEST_FILES:
        (root / "guest" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(image.CHECKOUT / name, root / "guest" / name)
    unchecked = py_compile.PycInvalidationMode.UNCHECKED_HASH
    compileall.compile_dir(root / "guest", quiet=2, invalidation_mode=unchecked)
    return pack(root, INIT.format(arguments=" ".join(capabilities)))


def pack(root: Path, init: str) -> Path:
    """Replace a directory with an initial RAM disk that runs the script `init`."""
    (root / "init").write_text(init)
    (root / "init").chmod(0o755)
    disk = root.with_name("image.cpio")
    with disk.open("wb") as archive:
        write_archive(root, archive)
    shutil.rmtree(root)
    return disk


def write_archive(root: Path, archive: BinaryIO) -> None:
    """Append the files of a directory in the format `newc` of cpio, which the kernel unpacks."""

    def add(name: str, mode: int, content: bytes, mtime: float = 0) -> None:
        ended = os.fsencode(name) + b"\0"
        numbers = (0, mode, 0, 0, 1, int(mtime), len(content), 0, 0, 0, 0, len(ended), 0)
        header = b"070701" + b"".join(b"%08x" % each for each in numbers) + ended
        archive.writelines(part + bytes(-len(part) % 4) for part in (header, content))

    for path in sorted(root.rglob("*")):
        if path.is_symlink():
            content = os.fsencode(path.readlink())
        else:
            content = path.read_bytes() if path.is_file() else b""
        add(str(path.relative_to(root)), path.lstat().st_mode, content, path.lstat().st_mtime)
    add("TRAILER!!!", 0, b"")


def boot(kernel: Kernel, packed_image: Path) -> dict[str, Any]:
    """Return the report of `guest.py`.  Raises GuestFailed, or EmulatorFailed after several tries."""
    with tempfile.TemporaryDirectory(prefix="crier-kernel-") as scratch:
        disk = Path(shutil.copy(packed_image, scratch))
        with disk.open("ab") as archive:
            write_archive(kernel.additions, archive)
        command = _make_command(kernel, disk)
        for _ in range(TRIES - 1):
            try:
                return read_report(*run(command, BOOT_TIMEOUT))
            except EmulatorFailed as problem:
                print(f"{kernel.package} boots again: {problem}")
        return read_report(*run(command, BOOT_TIMEOUT))


def read_report(status: int | None, console: str) -> dict[str, Any]:
    """Return the report in the output of a machine.  `status`: that of the emulator; None if it hung."""
    if REPORT in console:
        output, _, report = console.partition(REPORT)
        print(output.partition(BEGINS)[2])
        return json.JSONDecoder().raw_decode(report)[0]
    if BEGINS not in console:
        raise EmulatorFailed(f"the machine failed before it used BPF (status {status}):\n{console[-6000:]}")
    if status and "Kernel panic" not in console:
        raise EmulatorFailed(f"the emulator crashed (status {status}):\n{console[-6000:]}")
    what = "hung" if status is None else "crashed"
    raise GuestFailed(f"the machine {what} with the BPF program:{console.partition(BEGINS)[2][:12000]}")


def _make_command(kernel: Kernel, disk: Path) -> list[str]:
    if kernel.is_user_mode:
        places = (f"initrd={disk}", f"uml_dir={disk.parent}")
        # Its memory is a file in TMPDIR, or else in /dev/shm, which Docker mounts too small and with noexec.
        start = ("env", f"TMPDIR={disk.parent}", str(kernel.file))
        return [*start, "mem=768M", "con=null", "con0=null,fd:1", *places, *OPTIONS.split()]
    accelerator = ("-accel", "kvm", "-cpu", "host") if _has_kvm(kernel) else ("-accel", "tcg")
    return [*make_emulator_command(kernel), *accelerator, "-initrd", str(disk)]


def make_emulator_command(kernel: Kernel, memory: str = "768M") -> list[str]:
    program, *board = EMULATORS[kernel.architecture]
    if shutil.which(program) is None:
        raise LabError(f"{program} is missing: run `hack/setup.sh long`")
    return [
        *(program, *board, "-m", memory, "-nodefaults", "-nographic", "-no-reboot", "-serial", "stdio"),
        *("-kernel", str(kernel.file)),
        *("-append", f"console={CONSOLES[kernel.architecture]} {OPTIONS} {FIXED_ADDRESSES} {SLOW_CLOCKS}"),
    ]


def _has_kvm(kernel: Kernel) -> bool:
    """Return whether a kernel boots with KVM.  The answer holds until this machine boots again."""
    is_native = (kernel.architecture, platform.machine()) == ("amd64", "x86_64")
    if not is_native or not os.access("/dev/kvm", os.R_OK | os.W_OK):
        return False
    this_boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    answer = cache_directory("kernels") / f"kvm-{this_boot}"
    with alone_in(answer.parent):
        if not answer.exists():
            _, console = run([*make_emulator_command(kernel), "-accel", "kvm", "-cpu", "host"], KVM_TIMEOUT)
            answer.write_text(json.dumps("Unable to mount root fs" in console))
        return json.loads(answer.read_text())


def run(command: Sequence[str], timeout: float) -> tuple[int | None, str]:
    """Return the exit status, or None after the timeout, and the output."""
    # `timeout` also ends the machine if the test is killed.  It signals all processes of user-mode Linux.
    limited = ["timeout", "--signal=KILL", str(timeout + 5), "nice", "-n", "5", *command]
    with (
        tempfile.TemporaryFile("w+", errors="replace") as console,
        subprocess.Popen(
            limited, stdin=subprocess.DEVNULL, stdout=console, stderr=console, start_new_session=True
        ) as machine,
    ):
        try:
            status = machine.wait(timeout)
        except subprocess.TimeoutExpired:
            status = None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(machine.pid, signal.SIGKILL)
        console.seek(0)
        return status, console.read()
