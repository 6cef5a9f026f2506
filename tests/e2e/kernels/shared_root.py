"""Boots a machine that has all modules of its kernel and all files of this machine, so a lab can run in it.

It mounts the files read-only, and keeps its changes in memory.  It has no network device.  Its clock counts
instructions, so the slow emulation does not look like a failure to the speakers.
"""

from __future__ import annotations

import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from tests.e2e.image.image import CHECKOUT
from tests.e2e.kernels import machine
from tests.e2e.kernels.debian import Kernel

TIMEOUT: Final = 3000
EMULATOR_OPTIONS: Final = (
    *("-accel", "tcg", "-icount", "shift=0,sleep=off"),
    *("-virtfs", "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap"),
)
INIT: Final = """#!/busybox sh
set -e
for module in /modules/*.ko; do /busybox insmod $module; done
/busybox mkdir /lower /memory /merged
/busybox mount -t 9p -o ro,trans=virtio,cache=loose,msize=262144 host /lower
/busybox mount -t tmpfs tmpfs /memory
/busybox mkdir /memory/upper /memory/work
/busybox mount -t overlay -o lowerdir=/lower,upperdir=/memory/upper,workdir=/memory/work overlay /merged
/busybox cp /busybox /start /merged
exec /busybox switch_root /merged /bin/sh /start
"""
START: Final = """export PATH={path}:/usr/sbin HOME={home}
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t securityfs securityfs /sys/kernel/security
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t devtmpfs devtmpfs /dev
mount -t tmpfs tmpfs /run
ln -s /proc/self/fd /dev/fd
ln -s /proc/self/fd/0 /dev/stdin
mkdir -p /lib/modules
mount --bind {modules} /lib/modules
ip link set lo up
cd {checkout}
echo {begins}
{command}
/busybox stty sane  # waits until the console has sent everything
/busybox poweroff -f
"""


def boot(kernel: Kernel, command: Sequence[str], directory: Path) -> dict[str, Any]:
    """Run a command in the checkout, and return its report.  `kernel` is from `debian.fetch_complete`."""
    root = Path(shutil.copytree(kernel.additions, directory / "initrd"))
    words = {"path": os.environ["PATH"], "home": Path.home(), "modules": kernel.modules, "checkout": CHECKOUT}
    quoted = {name: shlex.quote(str(word)) for name, word in words.items()}
    (root / "start").write_text(START.format(**quoted, begins=machine.BEGINS, command=shlex.join(command)))
    emulator = [*machine.make_emulator_command(kernel, memory="4G"), *EMULATOR_OPTIONS]
    return machine.read_report(*machine.run([*emulator, "-initrd", str(machine.pack(root, INIT))], TIMEOUT))
