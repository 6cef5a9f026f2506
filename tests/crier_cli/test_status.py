"""Tests what `crier status` shows: causes before effects, and no more than fits on a screen.

`cluster()` is a healthy cluster with the nodes iris1 to iris3 and the Service default/web with 10.20.30.1.
`with_host` changes what a speaker reports about its node.  `change_documents` changes the `/status` of all
speakers; a function gets the node's name.  `overview` computes the summary, and `render` prints it.  `page`
renders the controller's status page from it.  `HinderedServices(why, remedy, about, services)` is a speaker's
reason not to announce Services.  `answering` sets the nodes that respond to ARP for a VIP, `dead` those whose
speaker is down, and `AT` is the present time.  `with_sessions` replaces layer 2 by BGP.  A problem's `check`
names the check that has found it, and `about` what is affected.  A "silent" kube-proxy hangs.
"""

from __future__ import annotations

import io
import re
from argparse import Namespace
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from allocator.features.page.html import page
from crier.diagnosis.message import Message
from crier.diagnosis.overview import Overview, Problem, overview
from crier.documents.speaker_documents import (
    DataPlaneStatus,
    HinderedServices,
    KernelRoute,
    KubeProxyStatus,
    SpeakerMember,
)
from crier.inspect.cluster import Speaker
from crier.inspect.surroundings import ObjectName, Surroundings
from crier.kube.errors import unavailable
from crier.kube.model.timestamps import format_time
from crier_cli.common import tables
from crier_cli.common.command import Command, _explain_outage
from crier_cli.common.output import Output, Styled, Table
from crier_cli.main import main, verbs
from crier_cli.status import render
from crier_cli.why.command import explain
from tests.crier.diagnosis.builders import ESTABLISHED, with_gossip_ports, with_host, with_sessions
from tests.crier_cli.builders import AT, NODES, change_documents, cluster

LONG_IPV6 = "fd00:c71e:7:ffff:eeee:dddd:cccc:1200"


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def shown(summary: Overview, monkeypatch: pytest.MonkeyPatch, *, width: int = 80) -> list[str]:
    monkeypatch.setenv("COLUMNS", str(width))
    stream = Terminal()
    unused: Any = None
    render(Command(Namespace(), unused, unused, Output(stream)), summary)
    return re.sub(r"\x1b\[[0-9;]*m", "", stream.getvalue()).splitlines()


def test_a_healthy_bgp_cluster_is_told_that_routers_are_not_tested(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = "Not tested: whether the routers accept the routes."
    routed = overview(with_sessions(cluster(), **dict.fromkeys(NODES, ESTABLISHED)))
    assert shown(routed, monkeypatch)[0] == f"No problems found. {limit}"
    assert limit in page(routed, "1")  # "1" is the version of Crier
    assert "only the owner answers" not in page(routed, "1")  # the text for a healthy VIP in layer 2
    assert limit not in page(overview(cluster()), "1")


def test_a_thousand_addresses_with_one_cause_fit_on_one_screen(monkeypatch: pytest.MonkeyPatch) -> None:
    services = {f"s{n:03}": (f"10.20.{30 + n // 250}.{n % 250}",) for n in range(1000)}
    state = cluster(services, l2_advertisements=())
    why = HinderedServices("no L2Advertisement selects it", "create one", "", tuple(state.services))
    summary = overview(change_documents(state, unannounced=(why,)))
    (problem,) = summary.problems
    assert (str(problem.text), problem.remedy) == ("no L2Advertisement selects it", "create one")
    assert len(problem.addresses) == 1000
    lines = shown(summary, monkeypatch)
    assert len(lines) <= 24
    assert "1000 addresses" in lines[1], "the most important comes first"
    assert "-> create one" in lines[2]
    assert lines[-1] == "`crier status --all` lists 1000 VIPs."


def test_a_command_is_never_wrapped_so_people_can_paste_it(monkeypatch: pytest.MonkeyPatch) -> None:
    command = "kubectl -n metallb-system delete pod " + "speaker-of-a-node-with-a-long-name " * 3
    # Severity, `about`, text and remedy.  An `about` that only repeats the check's name is not printed.
    problem = Problem(
        "error", "mtu", Message("small " * 20), f"restart it: {command}", check="mtu", command=command
    )
    lines = shown(replace(overview(cluster()), problems=(problem,)), monkeypatch, width=60)
    assert command.strip() in map(str.strip, lines)
    assert lines[1].startswith("error    small small"), "the name of a check says nothing"


def test_an_advertisement_in_another_namespace_explains_the_missing_one() -> None:
    state = cluster(l2_advertisements=())
    why = HinderedServices("no L2Advertisement selects it", services=("default/web",), fix="ADVERTISE")
    misplaced = Surroundings((ObjectName("L2Advertisement", "default", "lan"),))  # not in metallb-system
    problem, ignored = overview(
        replace(change_documents(state, unannounced=(why,)), surroundings=misplaced)
    ).problems
    assert str(problem.text).startswith(
        "no L2Advertisement selects it; Crier ignores L2Advertisement default/lan"
    )
    assert "kubectl -n metallb-system create" in problem.command
    assert ignored.check == "namespace"


def test_a_broken_kube_proxy_is_one_problem() -> None:
    state = cluster({f"s{n}": (f"10.20.30.{n}",) for n in range(9)})
    here = [vip.address for vip in overview(state).vips if vip.owner == "iris1"]
    states = {name: KubeProxyStatus("silent" if name == "iris1" else "works", AT) for name in NODES}
    # A reported mode proves that the cluster uses kube-proxy.  Otherwise the problem is only a warning.
    state = with_host(state, "iris2", kube_proxy="iptables")
    (problem,) = overview(change_documents(state, kube_proxy=states.get)).problems
    assert (problem.severity, problem.about, list(problem.addresses)) == ("error", "iris1", here)
    assert len(here) > 1  # the hash gives iris1 several of the nine VIPs
    assert "spec.nodeName=iris1" in problem.remedy


def members_without(node: str) -> Any:
    """Return the members that each speaker sees if gossip between `node` and all others fails."""
    # The last field says whether the speaker on `here` reaches that member.
    return lambda here: tuple(
        SpeakerMember(name, "192.0.2.1", 7946, "alive", name == here or node not in (name, here))
        for name in NODES
    )


def test_a_node_without_gossip_is_the_cause_of_its_effects() -> None:
    state = cluster(answering={"10.20.30.1": ("iris1", "iris2")})
    state = change_documents(state, members=members_without("iris1"))
    (problem,) = overview(state).problems
    assert (problem.severity, problem.about) == ("error", "iris1")
    assert "do not reach each other; their ports are open" in problem.text  # port probes pass by default
    # Now the probes of the gossip ports show that iris1 has another key than its peers.
    keys = {pair: {"other_key": True} for other in NODES[1:] for pair in (("iris1", other), (other, "iris1"))}
    (better,) = overview(with_gossip_ports(state, keys)).problems
    assert better.check == "gossip-key"
    assert better.addresses == problem.addresses == ("10.20.30.1",)  # two nodes answer for it


def test_a_cause_hides_only_the_addresses_that_it_explains() -> None:
    """A problem that another one explains is hidden, unless it also affects other addresses, here `db`."""
    for services, checks in (({}, ["subnets"]), ({"db": ("10.20.30.1",)}, ["answers", "subnets"])):
        # No VIP has an owner (check "answers").  "subnets" explains that for `web`, a broadcast address.
        state = cluster({"web": ("10.20.30.255",), **services})
        state = with_host(state, "iris1", routes=(KernelRoute("10.20.30.0/24", "eth0"),))
        vips = tuple(
            msgspec.structs.replace(vip, owner=None, answering=False)
            for vip in state.speaker_reports["iris1"].vips
        )
        problems = overview(change_documents(state, vips=vips)).problems
        assert [each.check for each in problems if each.severity == "error"] == checks


@pytest.mark.parametrize("skew", [-4000.0, 0.0, 4000.0])
def test_a_wrong_clock_of_the_user_makes_no_report_outdated(skew: float) -> None:
    state = change_documents(
        with_host(cluster(), "iris2", kube_proxy="iptables"),
        time=AT,
        kube_proxy=lambda node: KubeProxyStatus("silent" if node == "iris1" else "works", AT),
    )
    summary = overview(replace(state, read_at=AT + skew))  # the time on the user's machine
    # The ARP replies of the owner, iris3 by the hash, still count.  So does the report about iris1.
    assert [vip.health for vip in summary.vips] != ["unknown"]
    errors = [problem for problem in summary.problems if problem.severity == "error"]
    assert any("kube-proxy" in f"{error.about} {error.text}" for error in errors), errors


def test_a_speaker_that_has_just_started_may_still_be_joining() -> None:
    """It gets 30 s to reach the others."""
    state = change_documents(cluster(), members=members_without("iris1"))

    def uptime(seconds: float) -> Any:
        return lambda node: DataPlaneStatus(uptime=seconds if node == "iris1" else 9999.0)

    assert overview(change_documents(state, dataplane=uptime(5.0))).problems == ()
    assert len(overview(change_documents(state, dataplane=uptime(60.0))).problems) == 1


def test_addresses_without_any_report_are_one_problem() -> None:
    """No speaker says why no node may announce the Service."""
    state = cluster({f"s{n}": (f"10.20.30.{n}",) for n in range(9)}, l2_advertisements=())
    (problem,) = overview(state).problems
    assert (problem.about, str(problem.text)) == ("9 addresses of pool default", "no node may announce it")
    assert problem.remedy == "read the reason for each node: crier why default/s0 -o wide"


def test_an_update_of_a_speaker_is_no_problem() -> None:
    """iris1's pod was replaced 5 s ago.  Its speaker is `away`, and iris2 answers ARP in its place."""
    state = cluster(dead=["iris1"], answering={"10.20.30.1": ("iris2",)})
    speakers = []
    for speaker in state.speakers:
        if (document := speaker.document) is not None:
            members = tuple(
                msgspec.structs.replace(each, away=each.name == "iris1") for each in document.members
            )
            vips = tuple(
                msgspec.structs.replace(
                    each, owner="iris1", stand_in_for="iris1" if speaker.node == "iris2" else ""
                )
                for each in document.vips
            )
            document = msgspec.structs.replace(document, members=members, vips=vips)
        pod = replace(speaker.pod, changed=format_time(AT - 5))
        speakers.append(replace(speaker, pod=pod, document=document))
    state = replace(state, speakers=tuple(speakers))
    summary = overview(state)
    assert [(each.severity, str(each.text)) for each in summary.problems] == [
        ("info", "its speaker is away; the node replies to pings")
    ]
    assert [vip.health for vip in summary.vips] == ["ok"]
    explanation = explain(state, state.services["default/web"])
    assert {step.state for step in explanation.steps} == {"ok"}
    assert "iris1: its speaker is away" in " ".join(str(step.text) for step in explanation.steps)


def test_an_api_server_that_does_not_answer_is_named_in_one_sentence() -> None:
    long = "GET /api: HTTPConnection(host='k', port=6443): Failed to connect: [Errno 111] Connection refused"
    text = _explain_outage("https://k:6443", long)
    assert text.startswith("the Kubernetes API at https://k:6443 does not answer: Connection refused. ")


def test_help_begins_with_what_a_beginner_needs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines if line.startswith("  ")][:2] == ["status", "why"]
    assert sorted(line.split()[0] for line in lines if line.startswith("  ")) == verbs()


def test_a_terminating_speaker_pod_is_no_problem() -> None:
    state = cluster()
    for name in ("a-old", "z-old"):  # listed before and after the new pod
        old = Speaker(replace(state.speakers[0].pod, name=name, terminating=True), error="it is gone")
        speakers = sorted((*state.speakers, old), key=lambda speaker: (speaker.node, speaker.pod.name))
        summary = overview(replace(state, speakers=tuple(speakers)))
        assert summary.problems == ()
        assert summary.nodes[0].responding
    first, *others = state.speakers  # now iris1 has only the old pod
    ended = Speaker(replace(first.pod, terminating=True), error="it is gone")
    summary = overview(replace(state, speakers=(ended, *others)))
    assert {problem.severity for problem in summary.problems} <= {"info"}


@pytest.mark.parametrize("width", [200, 100, 60, 40])
def test_no_address_is_wrapped(width: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    stream = Terminal()
    table = Table("VIP", "SERVICE", "OWNER", "NOTE", title="VIPs")
    table.add_row(
        LONG_IPV6, "default/web", "iris1", Styled(f"{LONG_IPV6} is also an address of iris2", "red")
    )
    Output(stream).print_table(table)
    text = re.sub(r"\x1b\[[0-9;]*m", "", stream.getvalue())
    assert text.count(LONG_IPV6) == 2
    assert max(map(len, text.splitlines())) <= max(width, 94)  # the longest words need so much


@pytest.mark.parametrize(
    ("width", "heads"),
    [(80, "VIP SERVICE OWNER HEALTH NOTE"), (120, "VIP SERVICE POOL PROTOCOL OWNER HEALTH NOTE")],
)
def test_a_narrow_terminal_gets_fewer_columns(
    width: int, heads: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    vips = overview(cluster({"ingress-nginx-controller": ("10.20.30.100",)})).vips
    Output(stream := Terminal()).print_table(
        tables.vips_table(replace(vip, note="a short note") for vip in vips)
    )
    _, head, row, _ = re.sub(r"\x1b\[[0-9;]*m", "", stream.getvalue()).splitlines()
    assert head.split() == heads.split()
    assert len(row) <= width


@pytest.mark.parametrize(("no_color", "is_red"), [("", True), ("1", False)])
def test_no_color_is_obeyed(no_color: str, is_red: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("NO_COLOR", no_color)
    Output(stream := Terminal()).say(Styled("error", "red"))
    assert ("\x1b[31m" in stream.getvalue()) == is_red


def test_an_api_server_without_power_is_not_said_to_accept_connections() -> None:
    text = _explain_outage("https://k:6443", unavailable("Connection to k timed out. (connect timeout=5)"))
    assert "accepts no connection" in text
