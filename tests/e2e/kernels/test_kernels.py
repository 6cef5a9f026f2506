"""Boots Debian's kernels.  Each must run the BPF program of connection persistence, and log no warning.

The program keeps open flows on their node when a VIP moves.  In the virtual machine, `guest.py` loads it on
two nodes, a and b, opens flows to a, and then sends their packets to b.  Its report has `refusal` if the
kernel has refused the program.  pytest's `-rP` shows the verifier's effort on each kernel.
"""

from __future__ import annotations

import functools
import re

import pytest
import yaml

from lab.errors import LabError
from tests.e2e.image.image import CHECKOUT
from tests.e2e.kernels import debian, machine
from tests.e2e.kernels.effort import read_effort

pytestmark = [pytest.mark.system, pytest.mark.timeout(3600)]

MAX_INSTRUCTIONS = 500_000
"""Half of the kernel's limit.  The next verifier may need much more for the same program."""
MAX_STACK = 480
"""Bytes.  That leaves room for one more function below the kernel's limit of 512."""
WARNING = re.compile(r"^<[0-3]>|WARNING|BUG|UBSAN|Call [Tt]race|verifier", re.MULTILINE)
"""Matches an error or a warning in the kernel's log, but no complaint about the emulator's clock."""
FLOWS = [f"{protocol} {vip}" for protocol in ("TCP", "UDP") for vip in ("10.77.0.200", "fd77::200")]


@pytest.fixture(scope="module")
def boot(tmp_path_factory):
    """A function that boots a kernel, and returns the report of the guest."""
    documents = yaml.safe_load_all((CHECKOUT / "manifests/base/speaker.yaml").read_text("utf-8"))
    pod = next(each for each in documents if each["kind"] == "DaemonSet")["spec"]["template"]["spec"]
    granted = pod["containers"][0]["securityContext"]["capabilities"]["add"]

    @functools.cache
    def pack(architecture):
        return machine.pack_image(architecture, granted, tmp_path_factory.mktemp(architecture))

    return lambda kernel: machine.boot(kernel, pack(kernel.architecture))


@pytest.fixture
def debian_kernel(request, progress):
    return debian.fetch(progress, request.param)


def check(report):
    assert not report["refusal"], f"{report['refusal']}\n{report['kernel_log']}"
    assert not WARNING.search(report["kernel_log"]), report["kernel_log"]
    # An open flow stays on node a when its packets move to node b, and b serves the next one.
    assert report["served"] == {flow: ["a", "a", "b"] for flow in FLOWS}
    assert {"crier_ingress", "crier_egress"} <= report["programs"].keys()
    for name, program in report["programs"].items():
        effort = read_effort(program["log"], bytes.fromhex(program["instructions"]))
        print(f"{report['release']} {name}: {effort}")
        assert effort.instructions <= MAX_INSTRUCTIONS, f"{name}: {program['log']}"
        assert effort.stack <= MAX_STACK, f"{name}: {program['log']}"


@pytest.mark.long
@pytest.mark.parametrize(
    "debian_kernel",
    [debian.OLDEST, *debian.LONG_TERM, debian.NEWEST, "6.1-arm64", "6.12-arm64"],
    indirect=True,
)
def test_a_kernel_keeps_flows(debian_kernel, boot):
    check(boot(debian_kernel))


@pytest.mark.parametrize("debian_kernel", [debian.WITHOUT_BTF], indirect=True)
def test_a_kernel_without_btf_keeps_flows(debian_kernel, boot):
    report = boot(debian_kernel)
    assert not report["has_btf"]
    check(report)


@pytest.mark.parametrize("debian_kernel", [debian.TOO_OLD], indirect=True)
@pytest.mark.long
def test_a_kernel_that_is_too_old_gets_a_clear_message(debian_kernel, boot):
    report = boot(debian_kernel)
    message = f"Linux {report['release']} refuses the BPF program: it needs Linux 5.12 or newer"
    assert report["refusal"].startswith(message)
    assert not WARNING.search(report["kernel_log"]), report["kernel_log"]


@pytest.mark.long
def test_all_other_series_keep_flows(boot, progress):
    """Debian's mirror lists the series, such as 6.1.  The last one is `NEWEST`."""
    tested_above = (debian.TOO_OLD, debian.OLDEST, *debian.LONG_TERM)
    others = [name for name in debian.list_series()[:-1] if name not in tested_above]
    assert others
    failures = []
    for series in others:
        try:
            check(boot(debian.fetch(progress, series)))
        except (AssertionError, LabError) as problem:
            failures.append(f"{series}: {problem}")
    assert not failures, "\n\n".join(failures)
