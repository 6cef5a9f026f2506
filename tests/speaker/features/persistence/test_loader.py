"""Tests what the speaker needs to load its BPF program, and which capabilities it keeps.

The program keeps connections alive when a VIP moves, but only during the *lease* that a speaker renews.
`LoadedProgram(node, link)` loads it in this process, with `SMALL` maps, and `open_bpffs` gives a file system
to pin them.  The next load reuses pinned maps if their lease still lasts; then they keep their `id`.  The map
"connections" has the flows.  Only the load needs the capability PERFMON.  `--balance` spreads connections
over the nodes, and alone uses the maps "clients", "shares" and "sharing".
"""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pytest

from crier.kube.model import egress_ports
from crier.net.ebpf import libbpf
from speaker.features.egress import steering
from speaker.features.persistence import contents, paths, vips
from speaker.features.persistence.kernel import layout, loader, memory, pins, shares
from speaker.features.persistence.kernel.program import PersistenceProgram
from speaker.ipc.messages import LanLink
from tests.speaker.features.persistence.bpffs import open_bpffs
from tests.speaker.features.persistence.programs import NO_BPFFS, SMALL, LoadedProgram
from tests.tools.waiting import PATIENCE

LINK = LanLink(1, "lo", bytes(6))
ROOT = Path(__file__).parents[4]
KEEPS_GIL = ctypes._FUNCFLAG_PYTHONAPI
# Runs the speaker's start, and prints the result of the load, and the effective and the permitted
# capabilities of the data plane (`own`), the control plane (`fork`) and a new process (`child`).
PREPARE = """
import json, os, subprocess, sys, types
import speaker.dataplane
from speaker import __main__
from speaker.features.persistence.kernel import loader

def capabilities(status):
    sets = dict(line.split(":\\t") for line in status.splitlines() if line.startswith("Cap"))
    names = {"NET_ADMIN": 12, "PERFMON": 38, "BPF": 39}
    masks = [int(sets[each], 16) for each in ("CapEff", "CapPrm")]
    return [[name for name, bit in names.items() if mask >> bit & 1] for mask in masks]

def report_fork():
    os.write(int(os.environ["CRIER_DATAPLANE_FD"]), open("/proc/self/status", "rb").read())

def report(settings, features, start, first):
    print(json.dumps({
        "result": json.loads(os.environ[loader.VARIABLE]),
        "code": os.environ.get(loader.CODE_VARIABLE),
        "own": capabilities(open("/proc/self/status").read()),
        "fork": capabilities(first.socket.recv(9999).decode()),
        "child": capabilities(subprocess.check_output(["cat", "/proc/self/status"], text=True)),
    }))

__main__._run_controlplane = report_fork
__main__.socket = types.SimpleNamespace(socket=lambda *_: open(os.devnull), AF_PACKET=0, SOCK_RAW=0)
__main__.early_port.listen = lambda *_: None
speaker.dataplane.main = types.SimpleNamespace(run=report)
__main__.main()
"""
# Lets the load wait until the main thread imports trio, and fail if it imports a module itself.
WATCH_IMPORTS = f"""
import sys, threading
from speaker.features.persistence.kernel import loader

is_importing, load = threading.Event(), loader.load_for_children

def watch_imports(event, arguments):
    if event == "import" and not arguments[0].startswith("encodings."):  # a codec imports nothing itself
        assert threading.current_thread() is threading.main_thread(), arguments[0]
        if arguments[0].startswith("trio"):
            is_importing.set()

sys.addaudithook(watch_imports)
loader.load_for_children = lambda settings: is_importing.wait({PATIENCE}) and load(settings)
"""


def prepare(directory, *capabilities, prelude=""):
    """Do what the speaker's first process does, in a container with these capabilities."""
    pod = [
        "setpriv",
        "--no-new-privs",
        "--bounding-set",
        ",".join(["-all", *(f"+{each}" for each in capabilities)]),
    ]
    flags = ["--node-name=a", "--pod-name=a", "--namespace=a", "--ml-bindaddr=127.0.0.1", "--ml-labels=a=b"]
    flags += [f"--state-dir={directory}", f"--bpffs-dir={directory}"]
    return json.loads(subprocess.check_output([*pod, sys.executable, "-c", prelude + PREPARE, *flags]))


@pytest.mark.root
def test_perfmon_is_dropped_after_the_load_and_only_the_control_plane_uses_the_others(tmp_path):
    found = prepare(tmp_path, "bpf", "net_admin", "perfmon")
    assert "connections" in found["result"][0]  # the descriptors of the maps, by name
    assert found["own"] == [[], ["NET_ADMIN", "BPF"]]  # still permitted, for a restarted control plane
    assert found["fork"] == found["child"] == [["NET_ADMIN", "BPF"]] * 2
    assert list(tmp_path.iterdir()) == [], "it is no bpffs"  # so nothing is pinned, or left behind


@pytest.mark.root
def test_the_program_is_loaded_while_the_shared_modules_are_imported(tmp_path):
    found = prepare(tmp_path, "bpf", "net_admin", "perfmon", prelude=WATCH_IMPORTS)
    assert "connections" in found["result"][0]


@pytest.mark.root
def test_only_the_verification_lets_other_threads_run():
    library = libbpf._open_library()
    releasing = [name for name in libbpf._FUNCTIONS if not getattr(library, name)._flags_ & KEEPS_GIL]
    assert releasing == ["bpf_object__load"]


@pytest.mark.parametrize(
    ("capabilities", "missing"),
    [((), "BPF, NET_ADMIN, PERFMON"), (("net_admin",), "BPF, PERFMON"), (("bpf", "perfmon"), "NET_ADMIN")],
)
@pytest.mark.root
@pytest.mark.variants
def test_a_missing_capability_is_named(tmp_path, capabilities, missing):
    found = prepare(tmp_path, *capabilities)
    environment = {loader.VARIABLE: json.dumps(found["result"]), loader.CODE_VARIABLE: found["code"]}
    with pytest.raises(loader.NotLoaded, match=f"^the speaker lacks the capability {missing}$") as error:
        loader.read_inherited_descriptors(environment)
    assert error.value.problem.code == "no_capability"


@pytest.mark.root
def test_a_missing_library_is_named(monkeypatch):
    monkeypatch.setattr(libbpf, "LIBRARY", "libbpf.so.0.missing")
    monkeypatch.setattr(libbpf, "_open_library", libbpf._open_library.__wrapped__)  # without its cache
    with pytest.raises(loader.NotLoaded, match=r"^libbpf.so.0.missing is missing$"):
        loader.load(NO_BPFFS, SMALL)


@pytest.mark.root
def test_pinned_flows_are_reused_only_during_the_lease_of_their_program():
    with open_bpffs() as bpffs, closing(LoadedProgram("a", LINK, pin_dir=bpffs / "crier")) as first:

        def load_next():
            with closing(LoadedProgram("a", LINK, pin_dir=bpffs / "crier")) as following:
                return following.program.maps["connections"].id

        first.program.renew_lease(first.settings, 3600)  # seconds
        assert load_next() == first.program.maps["connections"].id
        first.program.end_lease()
        assert load_next() != first.program.maps["connections"].id


def load_pinned(bpffs, stack, *, balances=True):
    """Load the program as a speaker that starts, and return its maps."""
    descriptors = loader.load(bpffs / "crier", SMALL, balances=balances)
    for fd in descriptors.list_all():
        stack.callback(os.close, fd)
    program = PersistenceProgram(descriptors)
    program.renew_lease(program.read_settings(), 3600)
    return program.maps


@pytest.mark.root
def test_the_maps_for_the_balance_flag_have_their_full_size_only_with_that_flag():
    with open_bpffs() as bpffs, ExitStack() as stack:
        without, first, second = (load_pinned(bpffs, stack, balances=each) for each in (False, True, True))
        assert {without[name].max_entries for name in ("clients", "shares", "sharing")} == {1}
        assert first["clients"].max_entries == SMALL.clients
        assert second["clients"].id == first["clients"].id
        assert second["connections"].id == without["connections"].id  # the flows survive the new flag


@pytest.mark.root
def test_the_next_program_still_knows_that_a_plugin_hides_replies():
    """Otherwise it would take hidden replies for a dead pod, and end the UDP flows that it has inherited."""
    with open_bpffs() as bpffs, ExitStack() as stack:
        oldest = load_pinned(bpffs, stack)
        (bpffs / "crier" / "limits-v1").unlink(missing_ok=True)  # as with an earlier release
        learned = layout.Limits(sees_answers=1, hides_until=1 << 62).pack()
        load_pinned(bpffs, stack)["limits"].put(bytes(4), learned)
        newest = load_pinned(bpffs, stack)
        assert newest["limits"].get(bytes(4)) == learned
        assert newest["streams"].id == oldest["streams"].id


def test_the_format_of_the_pins_changes_with_the_structures_of_a_flow():
    """Otherwise a speaker would misread the pinned flows of its predecessor."""
    structures = (layout.FLOW_KEY.format, layout.FlowKey._fields, layout.FLOW.format, layout.Flow._fields)
    assert (pins.FORMAT, *structures, layout.LIMITS.size) == (
        1,
        "<16s 16s 2s 2s B 3x",
        ("client", "vip", "client_port", "vip_port", "protocol"),
        "<8s I I I H H",
        ("node", "expires", "since", "next_byte", "repeats", "flags"),
        64,
    ), "raise FORMAT in pins.py, and write the new structures into this test"


def test_the_memory_for_a_flow_follows_its_structures():
    """The kernel adds a header to key and value, and allocates blocks of a few sizes."""
    needed, bucket = 56 + layout.FLOW_KEY.size + layout.FLOW.size, 16  # the header; a hash bucket
    block = min(size for size in (96, 128, 192, 256, 512) if size >= needed)
    assert block + bucket == memory.ENTRY, (
        "change ENTRY in memory.py, and the figures in docs/internals/persistence.md"
    )


@pytest.mark.root
def test_the_limits_in_python_equal_the_sizes_of_the_maps():
    known = {
        "vips": contents.MAX_VIPS,
        "links": contents.MAX_HOOKS,
        "ports": vips.MAX_PORTS,
        "ping_ranges": vips.MAX_PING_RANGES,
        "shares": shares.MAX_BLOCKS,
        "sharing": shares.MAX_SHARING,
        "listening": paths.MAX_LISTENING,
        "senders": steering.MAX_ADDRESSES,
        "untranslated": steering.MAX_PODS,
    }
    with closing(LoadedProgram("a", LINK)) as loaded:
        assert {name: loaded.program.maps[name].max_entries for name in known} == known


def test_the_program_and_the_kubernetes_leases_divide_the_egress_ports_into_the_same_blocks():
    in_leases = egress_ports.PORTS_IN_BLOCK, egress_ports.BLOCK_COUNT  # nodes claim SNAT ports in Leases
    assert in_leases == (layout.Bound.PORTS_IN_BLOCK, layout.Bound.PORT_BLOCKS)


@pytest.mark.system
def test_the_object_files_and_the_layout_match_their_sources():
    done = subprocess.run([sys.executable, ROOT / "hack/bpf.py", "--check"], capture_output=True, text=True)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_both_copies_are_whole_programs(monkeypatch):
    """A tail call would stop working when the speaker ends, because the kernel then empties its map."""
    verified = []
    monkeypatch.setattr(libbpf, "load", partial(libbpf.load, on_verified=verified.append))
    LoadedProgram("a", LINK, can_overtake=True).close()
    large = [each.name for each in verified if len(each.instructions) > 200]
    assert sorted(large) == ["crier_egress"] * 2 + ["crier_ingress"] * 2
