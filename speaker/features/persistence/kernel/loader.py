"""Loads the BPF program of connection persistence, and passes its file descriptors to each control plane.

The kernel's verifier needs the capability PERFMON, which also lets a process read the kernel's memory.  So
the data plane loads the program before it does anything else, and then drops that capability for itself and
its children.  It keeps the descriptors open, so the maps outlive a restart of its child, the control plane.
"""

from __future__ import annotations

import errno
import json
import os
import re
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from crier.documents.bpf_problems import BpfProblem, ProblemCode
from crier.net.ebpf import libbpf
from crier.net.ebpf.calls import Map
from crier.ops import capabilities
from crier.ops.capabilities import Capability
from speaker.features.persistence.kernel import memory, pins
from speaker.features.persistence.kernel.memory import Sizes
from speaker.installation import Installation
from speaker.settings import Settings

OBJECT: Final = Path(__file__).parent / "bpf" / "persistence.bpf.o"
VARIABLE: Final = "CRIER_BPF_PROGRAM"
"""Environment variable with a `Descriptors` as JSON, or with the reason why there is no program."""
CODE_VARIABLE: Final = "CRIER_BPF_PROBLEM"
"""Environment variable with the `ProblemCode` of that reason."""
_FOR_BALANCE: Final = ("clients", "shares", "sharing")
_FOR_EGRESS: Final = ("senders", "untranslated")
"""The maps that only `--balance` uses, and those that only `--egress` uses."""
_UNUSED_SIZE: Final = 1
"""The size of a map that the program names, but never uses."""
NOT_TRIED: Final = "the speaker has not loaded its BPF program"
"""The reason in a control plane that no speaker has started."""
OLDEST_ON_ARM: Final = (5, 18)
"""Before it, arm64 has no atomic OR and AND for BPF."""
OLDEST_LINUX: Final = (5, 12)
"""The first version with all features that the program uses.  A vendor may add them to an older one."""


class Descriptors(NamedTuple):
    """File descriptors, by the names in the source."""

    maps: dict[str, int]
    copies: list[dict[str, int]]
    """Two copies of the programs.  tcx attaches each program only once, so the speaker needs a second one to
    get in front of another program without a gap.  A tail call would save its verification, but stop
    working when the speaker ends."""

    def list_all(self) -> list[int]:
        return [fd for named in (self.maps, *self.copies) for fd in named.values()]


class NotLoaded(Exception):
    """There is no program.  The text says what the node or the pod lacks."""

    def __init__(self, text: str, code: str = ProblemCode.OTHER) -> None:
        super().__init__(text)
        self.problem = BpfProblem(code, text)


def load(pin_dir: Path, sizes: Sizes, *, balances: bool = True, has_egress: bool = True) -> Descriptors:
    """Load the program.  Reuse the previous speaker's flow tables if they are pinned.  Raises NotLoaded."""
    # The sizes of the first maps of TCP and UDP flows (more may follow), and of that for session affinity.
    chosen = {"connections": sizes.connections, "streams": sizes.first_streams, "clients": sizes.clients}
    if not balances:
        chosen |= dict.fromkeys(_FOR_BALANCE, _UNUSED_SIZE)
    if not has_egress:
        chosen |= dict.fromkeys(_FOR_EGRESS, _UNUSED_SIZE)
    earlier = _find_earlier_maps(pin_dir)
    # The previous speaker ran without `--balance`, so its map `clients` is too small to reuse.
    if balances and earlier and Map(earlier["clients"]).max_entries == _UNUSED_SIZE:
        os.close(earlier.pop("clients"))
    try:
        first = libbpf.load(OBJECT, sizes=chosen, reuse=earlier)
        try:
            second = libbpf.load(OBJECT, reuse=first.maps)
        except OSError:
            first.close()
            raise
    except OSError as problem:
        raise _explain(problem) from None
    finally:
        _close(earlier)
    _close(second.maps)
    if not earlier:
        pins.remove(pin_dir)
    for name in pins.PINNED_MAPS:
        if name not in earlier and not pins.pin(pin_dir, name, first.maps[name]):
            break  # the node has no bpffs
    return Descriptors(first.maps, [first.programs, second.programs])


def _close(named: Mapping[str, int]) -> None:
    for fd in named.values():
        os.close(fd)


def _find_earlier_maps(pin_dir: Path) -> dict[str, int]:
    """Return the pinned maps if they are complete, and their program has followed the flows until now."""
    found = {name: fd for name in pins.PINNED_MAPS if (fd := pins.find(pin_dir, name)) is not None}
    if found.keys() >= set(pins.REQUIRED_MAPS):
        # The map `lease` has the time at which the old program stops working, unless a speaker renews it.
        lease = Map(found["lease"]).get(bytes(4)) or b""
        if int.from_bytes(lease, "little") > time.monotonic_ns():
            return found
    _close(found)
    return {}


def _explain(problem: OSError) -> NotLoaded:
    """Return the reason for a failed load, in words for the user."""
    if isinstance(problem, libbpf.NoLibrary):
        return NotLoaded(str(problem.strerror), ProblemCode.NO_LIBBPF)
    missing = capabilities.find_missing(Capability.BPF, Capability.NET_ADMIN, Capability.PERFMON)
    # Without PERFMON, the verifier is stricter and fails with various errors.  So blame a missing capability
    # for any error, unless the kernel has no bpf() at all (ENOSYS).
    if missing and problem.errno != errno.ENOSYS:
        names = ", ".join(each.name for each in missing)
        return NotLoaded(f"the speaker lacks the capability {names}", ProblemCode.NO_CAPABILITY)
    release = os.uname().release
    why = str(problem.strerror)
    code = (
        ProblemCode.VERIFIER_REFUSES
        if isinstance(problem, libbpf.VerifierError)
        else ProblemCode.KERNEL_REFUSES
    )
    oldest = OLDEST_ON_ARM if os.uname().machine == "aarch64" else OLDEST_LINUX
    if tuple(map(int, re.findall(r"\d+", release)[:2])) < oldest:
        why = f"it needs Linux {'.'.join(map(str, oldest))} or newer; {why}"
        code = ProblemCode.OLD_KERNEL
    return NotLoaded(f"Linux {release} refuses the BPF program: {why}", code)


def load_for_children(settings: Settings) -> None:
    """Load the program if the speaker needs it, and put the result into this process's environment."""
    installation = Installation.of(settings)
    os.environ.pop(VARIABLE, None)
    # `membership` is gossip, without which no peers are known.  With persistence turned off, a state file
    # shows that an earlier speaker ran the program, whose forwarded connections still need it.
    if settings.membership and (settings.keep_connections or installation.state_file.exists()):
        try:
            sizes = memory.choose_sizes(memory.read_limit())
            loaded = load(installation.pin_dir, sizes, balances=settings.balance, has_egress=settings.egress)
        except NotLoaded as error:
            os.environ[VARIABLE] = json.dumps(error.problem.text)
            os.environ[CODE_VARIABLE] = error.problem.code
        else:
            os.environ[VARIABLE] = json.dumps(loaded)


def read_inherited_descriptors(environ: Mapping[str, str]) -> Descriptors:
    """Return the result of `load_for_children`.  Raises NotLoaded."""
    result = json.loads(environ.get(VARIABLE, json.dumps(NOT_TRIED)))
    if isinstance(result, str):
        raise NotLoaded(result, environ.get(CODE_VARIABLE, ProblemCode.OTHER))
    return Descriptors(*result)


def list_inherited(environ: Mapping[str, str]) -> list[int]:
    """Return the file descriptors that a child process with this environment needs."""
    try:
        return read_inherited_descriptors(environ).list_all()
    except NotLoaded:
        return []
