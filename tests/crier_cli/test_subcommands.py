"""Runs every subcommand of `crier`, and checks its output and exit status.

`stage` is an API server, embedded or real, with silent speaker pods and no controller.  It has the nodes
iris1 and iris2, the layer 2 pool `one` (192.0.2.0/30), a BGPPeer 192.0.2.9, and the Services `waits`
(no address) and `web` (192.0.2.1), with an Event that iris1 announces `web`.  `SECRETS` are planted in these.
`crier` runs the command; `crier_json` also checks the exit status.  `Exit.WRONG` means that a problem was
found, and `Exit.PARTIAL` that a pod did not answer.  `ARGUMENTS` has valid arguments for each subcommand.
`--force` lets `drain` and `undrain` change the Node without a speaker's confirmation.  `stage.as_account`
creates a service account with the given roles, and returns its kubeconfig.
"""

from __future__ import annotations

import io
import json
import os
import subprocess
import tarfile
import time
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest

from crier.kube.model.node_facts import facts_document
from crier.kube.model.states import CONTROLLER_STATE, REDUCED_PEERS
from crier.kube.model.taken_addresses import Taken
from crier.policy.taken_addresses import TAKEN_TIME
from crier_cli.common.exit_status import Exit
from lab.kube.install import SYSTEM
from tests.crier_cli.command import ARGUMENTS, CLUSTER_SUBCOMMANDS, CRIER, TIMEOUT, crier, crier_json
from tests.crier_cli.conftest import NODES, SECRETS, Stage

pytestmark = pytest.mark.system


def test_status_if_no_speaker_answers(stage: Stage) -> None:
    output = crier_json(stage, "status", status=Exit.WRONG)
    assert [node["name"] for node in output["nodes"]] == list(NODES)
    assert not any(node["responding"] for node in output["nodes"])
    assert [(vip["address"], vip["health"]) for vip in output["vips"]] == [("192.0.2.1", "unknown")]
    wrong = {problem["about"] for problem in output["problems"]}
    assert {"controller", ", ".join(NODES)} <= wrong  # one problem is about both speakers
    assert output["moves"][0]["node"] == "iris1"  # from the Event
    text = crier(stage.kubeconfig, "status", "--timeout", TIMEOUT).stdout
    for word in ("iris1", "192.0.2.1", "default/waits", "no address", "did not answer"):
        assert word in text


def test_a_namespace_without_crier(stage: Stage) -> None:
    done = crier(stage.kubeconfig, "status", "-n", "default")
    assert "Crier has no pods in namespace default; -n selects another namespace." in done.stdout
    assert crier_json(stage, "pools", "-n", "default", status=Exit.OK)["pools"] == []


def test_why_names_the_step_that_fails(stage: Stage) -> None:
    output = crier_json(stage, "why", "waits", status=Exit.WRONG)
    assert {step["step"]: step["state"] for step in output["steps"]}["allocation"] == "fail"
    output = crier_json(stage, "why", "default/web", status=Exit.PARTIAL)
    assert {step["step"]: step["state"] for step in output["steps"]}["layer 2"] == "ok"
    assert sorted(node["node"] for node in output["nodes"]) == list(NODES)


def test_pools_and_events_list_their_objects(stage: Stage) -> None:
    output = crier_json(stage, "pools", "one", status=Exit.OK)
    assert output["addresses"] == [{"address": "192.0.2.1", "pool": "one", "services": ["default/web"]}]
    output = crier_json(stage, "events", "web", status=Exit.OK)
    assert [event["reason"] for event in output["events"]] == ["nodeAssigned"]
    assert crier_json(stage, "events", "--warnings", status=Exit.OK)["events"] == []


def test_pools_shows_the_addresses_of_other_hosts(stage: Stage) -> None:
    mac, now = "02:00:00:00:00:3c", time.time()
    # A speaker's Lease lists hosts that have replied to its ARP probes.  The second entry has expired.
    taken = {ip_address("192.0.2.2"): Taken(mac, now), ip_address("192.0.2.3"): Taken(mac, now - TAKEN_TIME)}
    leases = "/apis/coordination.k8s.io/v1/namespaces/metallb-system/leases"
    stage.rest.create(leases, facts_document("prober", "uid", {}, {}, (), taken=taken))
    try:
        (line,) = crier_json(stage, "pools", status=Exit.OK)["taken"]
        assert (line["address"], line["pool"], line["mac"]) == ("192.0.2.2", "one", mac)
        assert ["192.0.2.2", "one", mac] in [
            row.split()[:3] for row in crier(stage.kubeconfig, "pools").stdout.splitlines()
        ]
    finally:
        stage.rest.delete(f"{leases}/speaker-prober")  # the Lease of the node "prober"


def test_simulate_lists_the_services(stage: Stage) -> None:
    output = crier_json(stage, "simulate", "drain", "iris1", status=Exit.OK)
    assert output["node"] == "iris1"
    assert [shift["service"] for shift in output["shifts"]] == ["default/web"]  # what the drain would affect


def test_drain_changes_nothing_if_no_speaker_answers(stage: Stage) -> None:
    done = crier(stage.kubeconfig, "drain", "iris1", "--timeout", TIMEOUT)
    assert done.returncode == Exit.PARTIAL
    assert "nothing was changed, because no speaker can confirm a move" in done.stderr
    node = stage.rest.get("/api/v1/nodes/iris1") or {}
    assert "crier.dev/drain" not in node["metadata"].get("annotations", {})


def test_undrain_needs_force_if_no_speaker_answers(stage: Stage) -> None:
    crier(stage.kubeconfig, "drain", "iris1", "--force", "--timeout", TIMEOUT, "--move-timeout", "1")
    before = (stage.rest.get("/api/v1/nodes/iris1") or {})["metadata"]
    done = crier(stage.kubeconfig, "undrain", "iris1", "--timeout", TIMEOUT, "--speaker-timeout", "0.1")
    assert done.returncode == Exit.PARTIAL
    assert "nothing was changed: the speaker on iris1 does not answer" in done.stderr
    assert (stage.rest.get("/api/v1/nodes/iris1") or {})["metadata"] == before
    done = crier(stage.kubeconfig, "undrain", "iris1", "--force", "--timeout", TIMEOUT)
    assert done.returncode == Exit.OK, done.stderr
    assert "not verified: the speaker on iris1 does not answer" in done.stdout
    after = (stage.rest.get("/api/v1/nodes/iris1") or {})["metadata"]
    assert "crier.dev/drain" not in after.get("annotations", {})
    assert "node.kubernetes.io/exclude-from-external-load-balancers" not in after.get("labels", {})


@pytest.mark.parametrize("subcommand", ["drain", "undrain"])
def test_a_wrong_interface_is_found_before_anything_changes(stage: Stage, subcommand: str) -> None:
    before = (stage.rest.get("/api/v1/nodes/iris1") or {})["metadata"]
    done = crier(stage.kubeconfig, subcommand, "iris1", "--force", "--lan", "nope", "--timeout", TIMEOUT)
    assert done.returncode == Exit.NOT_FOUND
    assert done.stderr == f"crier {subcommand}: --lan: this machine has no interface nope\n"
    assert (stage.rest.get("/api/v1/nodes/iris1") or {})["metadata"] == before


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["why", "nope"], "there is no Service nope; of type LoadBalancer are: default/waits, default/web"),
        (["simulate", "fail", "nope"], "there is no node nope; existing nodes: iris1, iris2"),
        (["drain", "nope"], "there is no node nope"),
        (["undrain", "nope"], "there is no node nope"),
        (["pools", "nope"], "there is no IPAddressPool nope; existing pools: one"),
    ],
)
def test_a_wrong_name_is_not_found(stage: Stage, arguments: list[str], message: str) -> None:
    done = crier(stage.kubeconfig, *arguments, "--timeout", TIMEOUT)
    assert done.returncode == Exit.NOT_FOUND
    assert done.stdout == ""
    assert message in done.stderr
    assert done.stderr.count("\n") == 1


def test_doctor_names_the_missing_controller(stage: Stage) -> None:
    output = crier_json(stage, "doctor", status=Exit.WRONG)
    by_name = {check["name"]: check for check in output["checks"]}
    assert by_name["permissions"]["state"] == "ok"
    assert by_name["services"]["state"] == "fail"
    assert by_name["services"]["text"].startswith("default/waits: no address")
    assert by_name["services"]["text"].endswith("there is no controller pod")
    assert by_name["nodes"]["state"] == "skipped"  # that check needs reports from the speakers
    assert sum(output["counts"].values()) == len(output["checks"])


def test_doctor_finds_configuration_in_another_namespace(stage: Stage) -> None:
    assert of_name(stage, "namespace")["state"] == "ok"
    lost = "/apis/metallb.io/v1beta1/namespaces/default/ipaddresspools"
    head = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": {"name": "lost"}}
    stage.rest.create(lost, {**head, "spec": {"addresses": ["203.0.113.0/24"]}})
    try:
        check = of_name(stage, "namespace")
    finally:
        stage.rest.delete(f"{lost}/lost")
    assert check["state"] == "warn"
    assert (
        check["text"]
        == "Crier ignores IPAddressPool default/lost, because it is not in Crier's namespace metallb-system"
    )
    assert check["advice"].startswith("create it in metallb-system; or")
    if stage.real:
        # An account with the Role in Crier's namespace, but without the ClusterRole.
        half = stage.as_account("half-a-doctor", role="crier-viewer")
        output = json.loads(crier(half, "doctor", "--json", "--timeout", TIMEOUT).stdout)["checks"]
        (check,) = [each for each in output if each["name"] == "namespace"]
        assert check["state"] == "skipped"  # it cannot read the other namespaces


def of_name(stage: Stage, name: str) -> dict[str, Any]:
    """Run `crier doctor`, and return the only check with this name."""
    (check,) = [
        each for each in crier_json(stage, "doctor", status=Exit.WRONG)["checks"] if each["name"] == name
    ]
    return dict(check)


def test_a_support_bundle_has_no_secrets(stage: Stage, tmp_path: Path) -> None:
    file = tmp_path / "bundle.tar.gz"
    done = crier(stage.kubeconfig, "support-bundle", "--output", str(file), "--timeout", TIMEOUT)
    assert done.returncode == Exit.PARTIAL, done.stderr
    assert file.stat().st_mode & 0o077 == 0
    with tarfile.open(file) as bundle:
        contents = {
            member.name.partition("/")[2]: (bundle.extractfile(member) or io.BytesIO()).read()
            for member in bundle.getmembers()
        }
    assert {
        "status.json",
        "doctor.json",
        "events.json",
        "README.txt",
        "objects/bgppeers.json",
    } <= contents.keys()
    everything = b"\n".join(contents.values())
    for secret in SECRETS:  # a BGP password, the gossip key and a token
        assert secret.encode() not in everything, secret
    for part in SECRETS[2].split("."):  # a JWT
        assert part.encode() not in everything
    peer = json.loads(contents["objects/bgppeers.json"])[0]
    assert peer["spec"]["password"] == "(removed)"
    assert peer["metadata"]["annotations"] == {}
    assert peer["spec"]["peerAddress"] == "192.0.2.9"
    assert b"speaker iris1: " in contents["README.txt"]  # it lists what could not be collected


def test_the_roles_allow_only_what_they_promise(stage: Stage) -> None:
    """The roles of access.yaml allow what docs/operate/cli.md promises, and no more."""
    if not stage.real:
        assert crier(stage.kubeconfig, "doctor", "--timeout", TIMEOUT).returncode == Exit.WRONG
        return  # the embedded API server has no permissions
    viewer = stage.as_account("viewer", cluster_role="crier-viewer", role="crier-viewer")
    operator = stage.as_account("operator", cluster_role="crier-operator", role="crier-viewer")
    # Without a controller, there is no copy of the BGPPeers.
    state = {"name": CONTROLLER_STATE, "annotations": {REDUCED_PEERS: "[]"}}
    head = {"apiVersion": "metallb.io/v1beta1", "kind": "ConfigurationState"}
    stage.rest.create(
        f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/configurationstates", head | {"metadata": state}
    )
    stranger = stage.as_account("stranger")  # without roles
    half = stage.as_account("half", role="crier-viewer")  # lacks the ClusterRole
    for subcommand in ("status", "why", "simulate", "pools", "events"):
        done = crier(viewer, subcommand, *ARGUMENTS.get(subcommand, []), "--timeout", TIMEOUT)
        assert done.returncode in (Exit.OK, Exit.WRONG, Exit.PARTIAL), done.stderr
        assert "forbidden" not in done.stdout + done.stderr
    done = crier(viewer, "drain", "iris1", "--force", "--timeout", TIMEOUT, "--move-timeout", "1")
    assert done.returncode == Exit.FORBIDDEN
    assert 'cannot patch resource "nodes"' in done.stderr
    rights = json.loads(crier(viewer, "doctor", "--json", "--timeout", TIMEOUT).stdout)["checks"]
    refused = [check["text"] for check in rights if check["name"] == "permissions"]
    assert refused == [
        "you may not get pods/log, which support-bundle needs",
        "you may not get pods/proxy, which --via proxy needs",
        "you may not list bgppeers, which support-bundle needs",
        "you may not patch nodes, which drain, undrain needs",
        "you may not patch services/status, which rebalance needs",
    ]

    done = crier(operator, "drain", "iris1", "--force", "--timeout", TIMEOUT, "--move-timeout", "1")
    assert done.returncode == Exit.WRONG, done.stderr
    assert "iris1 is not drained" in done.stdout, "no speaker has confirmed it"
    node = (stage.rest.get("/api/v1/nodes/iris1") or {})["metadata"]
    assert node["annotations"]["crier.dev/drain"] == "*"
    assert node["labels"]["node.kubernetes.io/exclude-from-external-load-balancers"] == "crier-drain"
    done = crier(operator, "undrain", "iris1", "--force", "--timeout", TIMEOUT, "--move-timeout", "1")
    assert done.returncode == Exit.OK, done.stderr

    for subcommand in CLUSTER_SUBCOMMANDS:
        if subcommand in ("doctor", "support-bundle"):
            continue
        done = crier(stranger, subcommand, *ARGUMENTS.get(subcommand, []), "--timeout", TIMEOUT)
        assert done.returncode == Exit.FORBIDDEN, (subcommand, done.stdout, done.stderr)
        assert "forbidden" in done.stderr
    done = crier(half, "status", "--timeout", TIMEOUT)
    assert done.returncode in (Exit.PARTIAL, Exit.WRONG)
    assert "could not be read" in done.stdout


@pytest.mark.parametrize("subcommand", CLUSTER_SUBCOMMANDS)
def test_an_api_server_that_is_down_is_reported(subcommand: str, tmp_path: Path) -> None:
    nowhere = tmp_path / "kubeconfig"
    cluster = {"server": "http://127.0.0.1:1"}
    nowhere.write_text(
        json.dumps(
            {
                "apiVersion": "v1", "kind": "Config", "current-context": "x",
                "clusters": [{"name": "x", "cluster": cluster}], "users": [{"name": "x", "user": {}}],
                "contexts": [{"name": "x", "context": {"cluster": "x", "user": "x"}}],
            }
        )
    )  # fmt: skip
    done = crier(nowhere, subcommand, *ARGUMENTS.get(subcommand, []))
    assert done.returncode == Exit.NO_CLUSTER, done.stderr
    assert "does not answer" in done.stderr
    assert done.stdout == ""


def test_a_missing_kubeconfig_prints_one_line(tmp_path: Path) -> None:
    for arguments in (["status"], ["status", "--context", "x"], ["status", "--kubeconfig", "/nonexistent"]):
        done = crier(tmp_path / "nothing", *arguments)
        assert done.returncode == Exit.NO_CLUSTER
        assert done.stderr.count("\n") == 1


@pytest.mark.parametrize(
    "arguments",
    [
        ["status", "--nope"],
        ["simulate"],
        ["simulate", "explode", "x"],
        ["why"],
        ["drain", "x", "--timeout", "0"],
    ],
)
def test_wrong_usage_prints_one_line(arguments: list[str], tmp_path: Path) -> None:
    done = crier(tmp_path, *arguments)
    assert done.returncode == Exit.USAGE
    assert done.stderr.count("\n") == 1


def test_kubectl_runs_the_plugin(stage: Stage) -> None:
    environment = {  # `CRIER.parent` has the program kubectl-crier
        "PATH": f"{CRIER.parent}:{os.environ['PATH']}", "HOME": "/nonexistent",
        "KUBECONFIG": str(stage.kubeconfig),
    }  # fmt: skip
    done = subprocess.run(
        ["kubectl", "crier", "pools"],
        capture_output=True,
        text=True,
        timeout=60,
        env=environment,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "192.0.2.0/30" in done.stdout
