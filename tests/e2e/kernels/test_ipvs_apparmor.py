"""Runs Crier's pods under containerd's AppArmor profile, beside a real kube-proxy in IPVS mode.

Many test machines have a kernel with neither, so the lab runs on Debian's, in an emulator.  `ipvs_guest.py`
moves two VIPs, restarts their owner's speaker, and powers that node off.  It fails unless new connections
work after each step.
"""

from __future__ import annotations

import pickle
import re
import shlex
import sys

import pytest

from lab.cluster import ClusterSettings
from lab.hiccups.clients import FLOWS
from lab.hiccups.cluster import CLUSTER, LOCAL
from tests.e2e.image import image, runc
from tests.e2e.kernels import debian, shared_root
from tests.manifests.render import kustomize

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(3600)]

CONTAINERD = "github.com/containerd/containerd/v2@v2.4.2"
PROFILE = "cri-containerd.apparmor.d"
SERVICES = (CLUSTER, LOCAL)


def render_profile():
    """Fill in containerd's template as containerd does when it runs as root, and unconfined."""
    source = (runc.download_module(CONTAINERD) / "contrib/apparmor/template.go").read_text("utf-8")
    profile = re.search(r"defaultTemplate = `(.*?)`", source, re.DOTALL)[1]
    for action, text in {
        r"if \.Abi}}.*?{{end": "abi <abi/3.0>,",
        r"range \$value := \.Imports}}.*?{{end": "#include <tunables/global>",
        r"range \$value := \.InnerImports}}.*?{{end": "#include <abstractions/base>",
        r"if \.RootlessKit}}.*?{{end": "",
        r"\.Name": PROFILE,
        r"\.DaemonProfile": "unconfined",
    }.items():
        profile = re.sub("{{" + action + "}}", text, profile, flags=re.DOTALL)
    assert "{{" not in profile, profile
    return profile


def test_failover_and_persistence_work(kube_programs, progress, tmp_path):
    pods = runc.RuncWorkloads(kustomize(), image.make(tmp_path / "image"), runc.download_profile(), PROFILE)
    settings = ClusterSettings(2, SERVICES, kube=kube_programs, kube_proxy=True, workloads=pods, bpffs=True)
    (tmp_path / "settings").write_bytes(pickle.dumps(settings))
    (tmp_path / "profile").write_text(render_profile())
    steps = [
        ["apparmor_parser", "--add", str(tmp_path / "profile")],
        ["modprobe", "--all", "ip_vs", "ip_vs_rr"],
        [sys.executable, "-m", "tests.e2e.kernels.ipvs_guest", str(tmp_path / "settings")],
    ]
    kernel = debian.fetch_complete(progress, debian.OLDEST)

    report = shared_root.boot(kernel, ["sh", "-c", " && ".join(map(shlex.join, steps))], tmp_path)

    assert report["profiles"] == [[f"{PROFILE} (enforce)"]] * 3
    assert report["denials"] == []
    assert report["pins"], "the profile forbids writes below /sys/fs, and logs no denial for them"
    assert report["ipvs_flows"] >= FLOWS * len(SERVICES)
    assert not any(report["harmed"].values()), report["harmed"]
