"""Tests `crier manifest`, which prints a static pod or a systemd unit for a speaker without Kubernetes.

The form `api-server` is a static pod for the VIP of the API server, and `systemd` a unit for any VIP.  The
other flags are the speaker's: `--peers` are the hosts that may have the VIP, and `--check` tests a host's
health.  `--vips-file` lists further VIPs, each with an optional check.  By default, the pod checks the API
server, reads the gossip key from /etc/kubernetes/crier-key, and has its state in /var/lib/crier.  The fixture
`real` is a kube-apiserver.
"""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
import yaml

from crier_cli import manifest
from crier_cli.common.exit_status import Exit
from lab.kube import KubePrograms, start_kube
from speaker.standalone.settings import parse

IMAGE = "--image=registry.example.org/crier:1"
FLAGS = ["--vip=192.0.2.10", "--peers=192.0.2.11,192.0.2.12,192.0.2.13"]


def test_the_static_pod_checks_the_api_server(capsys: pytest.CaptureFixture[str]) -> None:
    assert manifest.main(["api-server", IMAGE, *FLAGS]) == Exit.OK
    pod = yaml.safe_load(capsys.readouterr().out)
    (container,) = pod["spec"]["containers"]
    assert container["image"] == "registry.example.org/crier:1"
    assert container["securityContext"]["seLinuxOptions"] == {"type": "spc_t"}
    assert container["args"] == [
        *FLAGS,
        f"--check={manifest.API_SERVER_CHECK}",
        "--key-file=/etc/kubernetes/crier-key",
    ]
    volumes = {volume["name"]: volume["hostPath"] for volume in pod["spec"]["volumes"]}
    assert volumes == {
        "key": {"path": "/etc/kubernetes/crier-key", "type": "File"},
        "state": {"path": "/var/lib/crier", "type": "DirectoryOrCreate"},
    }
    assert {mount["name"]: mount["readOnly"] for mount in container["volumeMounts"]} == {
        "key": True,
        "state": False,
    }
    assert pod["spec"]["hostNetwork"]


def test_the_unit_quotes_the_check(capsys: pytest.CaptureFixture[str]) -> None:
    flags = [*FLAGS, "--check=/usr/bin/check 'at 50%' '$HOME'", "--key-file=/etc/key"]
    assert manifest.main(["systemd", "--program=/opt/crier-speaker", *flags]) == Exit.OK
    lines = capsys.readouterr().out.splitlines()
    check = "\"--check=/usr/bin/check 'at 50%%' '$$HOME'\""  # systemd reads %% as %, and $$ as $
    assert f"ExecStart=/opt/crier-speaker {' '.join(FLAGS)} {check} --key-file=/etc/key" in lines
    assert "Description=Crier: virtual IP address 192.0.2.10" in lines


@pytest.mark.parametrize(
    ("program", "needs_capability"),
    [("/opt/crier/bin/crier-speaker", False), ("/root/.local/bin/crier-speaker", False),
     ("/home/ada/.local/share/pipx/venvs/crier-lb/bin/crier-speaker", True)],
)  # fmt: skip
def test_the_unit_can_start_a_program_in_a_home_directory(
    program: str, needs_capability: bool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`pipx install` puts the program there."""
    monkeypatch.setattr(sys, "executable", "/usr/bin/python3")  # a Python in /home needs the capability too
    assert manifest.main(["systemd", f"--program={program}", "--state-dir=/root/crier", *FLAGS]) == Exit.OK
    unit = capsys.readouterr().out
    assert "\nProtectHome=read-only\n" in unit
    assert "\nReadWritePaths=-/root/crier\n" in unit
    # Root needs this capability to read another user's home directory.
    assert ("CAP_DAC_READ_SEARCH" in unit) == needs_capability


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.parametrize("check", ["/usr/bin/killall -0 haproxy", "tcp://127.0.0.1:80"])
def test_only_a_unit_with_a_command_has_all_privileges_of_root(
    check: str, in_file: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "vips").write_text(f"- address: 192.0.2.20\n  check: {check}")
    flag = f"--vips-file={tmp_path}/vips" if in_file else f"--check={check}"
    assert manifest.main(["systemd", *FLAGS, flag]) == Exit.OK
    options = {line.partition("=")[0] for line in capsys.readouterr().out.splitlines()}
    limits = {"CapabilityBoundingSet", "NoNewPrivileges", "ProtectHome", "ProtectSystem"}
    assert options & {*limits, "User"} == ({"User"} if check.startswith("/") else limits)


def test_a_check_on_several_lines_stays_on_one_line_of_the_unit(capsys: pytest.CaptureFixture[str]) -> None:
    assert manifest.main(["systemd", *FLAGS, "--check=/bin/sh -c 'a\nb'"]) == Exit.OK
    (line,) = (line for line in capsys.readouterr().out.splitlines() if line.startswith("ExecStart="))
    assert "\"--check=/bin/sh -c 'a\\nb'\"" in line


def test_the_static_pod_gets_the_check_as_typed(capsys: pytest.CaptureFixture[str]) -> None:
    """Kubernetes turns $$ in `args` into $, so the manifest doubles each $."""
    manifest.main(["api-server", IMAGE, *FLAGS, "--check=/usr/bin/python3 -c 'open(\"/run/$$\")'"])
    (container,) = yaml.safe_load(capsys.readouterr().out)["spec"]["containers"]
    assert "--check=/usr/bin/python3 -c 'open(\"/run/$$$$\")'" in container["args"]


def test_a_mistake_is_reported_before_the_manifest_is_in_use(capsys: pytest.CaptureFixture[str]) -> None:
    assert manifest.main(["api-server", "--vip=192.0.2.10", "--peers=cp1"]) == Exit.USAGE
    output = capsys.readouterr()
    assert output.out == ""
    assert output.err.startswith("crier manifest: --peers: 'cp1' is not an IP address")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("systemd --key-file=key", "--key-file: key is relative"),
        ("api-server --state-dir=state", "--state-dir: state is relative"),
        ("systemd --program=bin/crier-speaker", "--program: bin/crier-speaker is relative"),
        ("systemd --image=crier:1", "--image: has no effect with systemd"),
        ("api-server --program=/opt/crier-speaker", "--program: has no effect with api-server"),
        ("api-server --check=/etc/check.sh", "the pod has no /etc/check.sh"),  # the image has only Python
        ("api-server", "--image: name an image"),
    ],
)
def test_a_flag_that_cannot_work_is_refused(
    words: str, said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert manifest.main([*words.split(), *FLAGS]) == Exit.USAGE
    assert said in capsys.readouterr().err


@pytest.mark.parametrize("flags", [FLAGS, FLAGS[1:]])  # with and without --vip
def test_the_api_server_is_checked_by_default_if_a_vip_of_the_file_has_no_check(
    flags: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "vips").write_text("- address: 192.0.2.20")
    assert manifest.main(["api-server", IMAGE, f"--vips-file={tmp_path}/vips", *flags]) == Exit.OK
    assert f"--check={manifest.API_SERVER_CHECK}" in capsys.readouterr().out


@pytest.mark.system
def test_an_api_server_accepts_the_static_pod(
    kube_programs: KubePrograms, capsys: pytest.CaptureFixture[str]
) -> None:
    manifest.main(["api-server", IMAGE, "--vips-file=/etc/vips", *FLAGS])  # refused: there is no such file
    assert "/etc/vips" in capsys.readouterr().err, "the file must exist here, so that mistakes are found now"
    manifest.main(["api-server", IMAGE, *FLAGS])
    pod = capsys.readouterr().out
    with start_kube(kube_programs) as kube:
        kube.kubectl("apply", "--dry-run=server", "--validate=strict", "--filename=-", stdin=pod)


def test_an_empty_check_in_the_file_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    vips = tmp_path / "vips.yaml"
    vips.write_text("- address: 192.0.2.20\n  check:\n")
    assert manifest.main(["systemd", f"--vips-file={vips}", FLAGS[1]]) == Exit.USAGE
    assert "the check of 192.0.2.20 is empty" in capsys.readouterr().err
    # The speaker's own parser accepts the file, so that a restart does not fail.  It returns settings, VIPs.
    assert parse([f"--vips-file={vips}", FLAGS[1]])[1], "a speaker that runs with this file starts again"


@pytest.mark.parametrize(
    ("flag", "words"),
    [
        ("--check=", "is empty"),
        ("--key-file=", "any host"),
        ("--check-interval=500", "without --check"),
        ("--interface=${NIC}", "${NIC}"),
    ],
)
def test_an_empty_or_useless_flag_or_an_unexpanded_variable_gets_only_a_warning(
    flag: str, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert manifest.main(["systemd", *FLAGS, flag]) == Exit.OK
    assert words in capsys.readouterr().err
