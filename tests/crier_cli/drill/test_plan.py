"""Tests which nodes a drill uses, and its refusals.  In `cluster()`, `web` stands for the test Service."""

from dataclasses import replace

import pytest

from crier.documents.speaker_documents import SpeakerMember
from crier_cli.common.command import CliError
from crier_cli.common.exit_status import Exit
from crier_cli.drill.plan import choose_target, describe_duties, make_plan
from crier_cli.verify import objects
from tests.crier_cli.builders import NODES, change_documents, cluster, cordon
from tests.crier_cli.command import crier


def stops(state, *chosen, power_off=False):
    return make_plan(
        replace(state, slices=()), state.services["default/web"], chosen, power_off=power_off
    ).stops


def test_by_default_the_vip_moves_to_each_node_once():
    assert sorted(stops(cluster())[1:]) == sorted(NODES)


def test_named_nodes_are_the_route_and_a_single_one_is_its_end():
    assert stops(cluster(), "iris3", "iris1", "iris3") == ("iris3", "iris1", "iris3")
    for node in NODES:
        first, last = stops(cluster(), node)
        assert first != last == node


@pytest.mark.parametrize("busy", NODES)
def test_the_power_off_follows_one_move_to_a_node_with_the_fewest_vips(busy):
    _, victim = stops(cluster(owners={"10.20.30.1": busy}), power_off=True)
    assert victim != busy


def test_a_node_that_fails_its_tests_takes_no_part():
    members = (
        SpeakerMember(each, reachable=True, doubt="fails_other_vip" * (each == "iris2")) for each in NODES
    )
    state = change_documents(cluster(), members=tuple(members))
    assert set(stops(state)) == {"iris1", "iris3"}


def test_a_cordoned_node_takes_part_only_if_it_is_named():
    state = cordon(cluster(), "iris2")
    assert set(stops(state)) == {"iris1", "iris3"}
    assert stops(state, "iris2")[-1] == "iris2"


@pytest.mark.parametrize(
    ("state", "chosen", "text"),
    [
        (cluster(drains={"iris2": "*"}), ["iris2"], "iris2 cannot get the address: .*drain"),
        (cluster(silent=["iris2", "iris3"]), [], "needs two nodes .*iris2: its speaker does not answer"),
        (cluster(silent=["iris2", "iris3"]), [], "`crier doctor` finds: .*no answer within 8 s"),
        (replace(cluster(), l2_advertisements=()), [], "no node would announce .*L2Advertisement"),
    ],
)
def test_a_drill_that_cannot_work_is_refused_with_the_reason(state, chosen, text):
    with pytest.raises(CliError, match=text):
        stops(state, *chosen)


def test_an_unknown_pool_is_refused():
    with pytest.raises(CliError, match="there is no pool nope; choose from"):
        choose_target(cluster(), "nope", ipv6=False)


def test_the_user_learns_what_else_the_node_serves():
    state = cluster(owners={"10.20.30.1": "iris2"})
    duties = describe_duties(state, "iris2", "test/drill")
    assert duties[:2] == ["the addresses 10.20.30.1 (default/web)", "pods of the Services default/web"]
    assert "web" not in str(describe_duties(state, "iris2", "default/web"))


@pytest.mark.parametrize(
    ("flags", "status", "text"),
    [
        ("--node=a --node=b --node=a --node=b --node=a", Exit.USAGE, "at most 4"),
        ("--node=a --node=b --node=a --power-off", Exit.USAGE, "at most 2"),
        ("--node=a --node=a", Exit.USAGE, "two different nodes"),
        ("--report-dir=/dev/null/report", Exit.USAGE, "cannot write to /dev/null"),
        ("--node=nope", Exit.NOT_FOUND, "there is no node nope"),
        ("", Exit.PARTIAL, "no speaker can confirm a move"),
    ],
)
def test_the_command_refuses_in_one_line(stage, tmp_path, flags, status, text):
    done = crier(stage.kubeconfig, "drill", f"--report-dir={tmp_path}", *flags.split())
    (line,) = done.stderr.splitlines()
    assert (done.returncode, done.stdout) == (status, "")
    assert text in line


def test_no_other_run_deletes_the_namespace_of_a_drill_that_may_still_wait():
    annotations = objects.namespace("x", privileged=False, lifetime=1700)["metadata"]["annotations"]
    created, lifetime = "1970-01-01T00:00:00Z", annotations[objects.LIFETIME_ANNOTATION]
    times = "1970-01-01T00:28:19Z", "1970-01-01T00:28:20Z"
    assert [objects.is_left_over(created, now, lifetime) for now in times] == [False, True]
