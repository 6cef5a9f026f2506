"""Tests that the conclusion of `crier why` says what was tested, and from where.

iris1 has the VIP of `web`, and iris2 and iris3 send SYNs to it over the LAN.  *This machine* runs `crier`.
`with_host` changes what a speaker reports about its node.  `with_packet_loss` drops 20%, `TWO_NETWORKS` is
eth0 and eth1, and `cloned_nodes` gives iris2 and iris3 one MAC address.  In the result of `explain`,
`healthy` means that it has found no fault, and the `grade` "possible" that the cause is a guess.  A
`LanConnection(target_node, ...)` counts SYNs, and a `LocalProbe` has those of this machine.
`ClientPath.judge(syns_by_sender, local_probe, client_flows)` returns only the steps about these tests.  A
*step* is a line of the output.  The `remedy` says what to do next, and `command` is its shell command.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.documents.lan_document import LanConnection
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import ClientLocation, LocalProbe
from crier_cli.why.client_path import ClientPath
from crier_cli.why.command import explain
from crier_cli.why.explanation import Explanation
from tests.crier.diagnosis.builders import TWO_NETWORKS, cloned_nodes, with_host, with_packet_loss
from tests.crier_cli.builders import cluster

VIP = "10.20.30.1"
STATE = cluster(placed={"web": "iris1"})
NO_FORWARDING = {"all": {"forwarding": 0}}


def why(*accepted: int, here: int | None = None, state: ClusterState = STATE) -> Explanation:
    """Explain `web`.  `accepted`: of the 3 SYNs of iris2, and of iris3.  `here`: of this machine's 12."""
    tests = {
        sender: [LanConnection("iris1", VIP, 80, sent=3, accepted=count)]
        for sender, count in zip(("iris2", "iris3"), accepted, strict=True)
    }
    syns = LanConnection("", VIP, 80, sent=12, accepted=here or 0)
    own = [] if here is None else [LocalProbe(VIP, ClientLocation(), connections=(syns,))]
    return explain(state, state.services["default/web"], tests, own)


def test_the_conclusion_says_what_was_not_tested() -> None:
    result = why(3, 3)
    assert result.conclusion.summary == "Other nodes connect to it over the LAN, and no fault was found."
    assert result.conclusion.details == ("Not confirmed: no client has tested 10.20.30.1.",)
    assert result.untested == (
        "requests (the test only opens connections)",
        "no client has tested 10.20.30.1",
    )
    assert result.command == "crier why default/web"  # to be run on a client
    assert str(result.steps[-1].text).endswith(
        "on iris1 answers other nodes over the LAN (tried from iris2, iris3)"
    )
    assert str(why(3, 3, here=12).conclusion).startswith(
        "It works from this machine, as far as a handshake shows."
    )
    assert str(why(0, 3).conclusion) == str(result.conclusion), (
        "the fault is that of the sender"
    )  # iris3 gets replies


def test_each_node_that_serves_must_be_tested() -> None:
    (vip,) = vip_lines(STATE)  # the summary of each VIP: its nodes and its health
    # iris2 serves half of the connections, and `far` announces the VIP by BGP.  SYNs were sent only to iris1.
    vip = replace(vip, shares={"iris1": 0.5, "iris2": 0.5, "iris3": 0.0}, bgp_nodes=("far",))
    tests = {"iris2": [LanConnection("iris1", VIP, 80, sent=3, accepted=3), LanConnection("far", VIP, 80)]}
    tested, untested = ClientPath(STATE, STATE.services["default/web"], vip).judge(tests, None).steps
    assert (tested.state, untested.state) == ("ok", "skipped")
    assert "no connection went to far, iris2 " in untested.text


def test_the_remedy_for_a_silent_node_is_tcpdump_unless_the_cause_is_sure() -> None:
    """Strict rp_filter, 20% loss and another node's sysctl do not surely explain why iris1 is silent."""
    strict = with_host(STATE, "iris1", interfaces=TWO_NETWORKS, sysctls={"all": {"rp_filter": 1}})
    for state in (
        STATE,
        strict,
        with_packet_loss(STATE, "iris1"),
        with_host(STATE, "iris2", sysctls=NO_FORWARDING),
    ):
        result = why(0, 0, state=state)
        assert str(result.conclusion).startswith(
            f"It does not work: {VIP} port 80: iris1 answers no connections"
        )
        assert (result.grade, result.command.split()[0]) == ("possible", "tcpdump")
        assert not result.healthy


def test_a_known_cause_is_named() -> None:
    result = why(0, 0, state=with_host(STATE, "iris1", sysctls=NO_FORWARDING))
    assert result.command == "sysctl net.ipv4.ip_forward=1"
    assert str(why(2, 1).conclusion).startswith(
        f"It works only in part: {VIP} port 80: iris1 accepts only 3 of 6"
    )
    assert "perhaps related: 20% of" in why(2, 1, state=with_packet_loss(STATE, "iris1")).conclusion
    (vip,) = vip_lines(STATE)
    tests = {"iris2": [LanConnection("iris1", VIP, 80, sent=3, accepted=2)]}
    (partly,) = ClientPath(STATE, STATE.services["default/web"], vip).judge(tests, None).steps
    assert [each.name for each in partly.main_suspects] == ["iris1", "iris2"], "the sender may have the fault"


def test_a_failed_test_has_the_remedy_of_its_cause() -> None:
    """The step about the lost SYNs does not advise tcpdump if the senders' duplicate MAC explains them."""
    result = why(2, 1, state=cloned_nodes("eth0", cluster(placed={"web": "iris1"})))
    assert "same MAC address" in result.conclusion
    assert {step.remedy for step in result.steps if step.remedy} == {result.remedy}


def test_a_service_that_works_only_in_part_is_a_problem() -> None:
    assert not why(2, 1).healthy
    assert not why(3, 3, here=7).healthy
    assert why(3, 3, state=with_packet_loss(STATE, "iris1")).healthy, "a warning, but every SYN passed"


def test_this_machine_finds_a_firewall_that_admits_only_the_cluster() -> None:
    result = why(3, 3, here=0)
    assert str(result.conclusion).startswith(
        f"It does not work: {VIP} port 80: it answers no connections from this"
    )
    assert "other nodes get replies" in result.conclusion


def test_no_firewall_is_said_to_admit_clients_if_this_machine_fails_too() -> None:
    assert "admits clients" in why(0, 0).conclusion  # one guess is a firewall that blocks only nodes
    assert "admits clients" not in why(0, 0, here=0).conclusion


def test_source_ranges_may_keep_the_nodes_out() -> None:
    """The nodes report no InternalIP, so any range may exclude them.  Then lost SYNs are no fault."""
    web = replace(STATE.services["default/web"], source_ranges=("10.0.0.0/8",), has_source_ranges=True)
    for accepted in (0, 3):
        result = why(accepted, accepted, state=replace(STATE, services={web.key: web}))
        assert result.healthy
        assert "loadBalancerSourceRanges" in result.untested[1]
        assert str(result.conclusion).startswith("Other nodes connect") == bool(accepted)


def test_the_owner_is_not_blamed_for_the_answers_of_another_host() -> None:
    (vip,) = vip_lines(STATE)
    path = ClientPath(STATE, STATE.services["default/web"], replace(vip, health="conflict"))  # duplicate IP
    (refused,) = path.judge({"iris2": [LanConnection("iris1", VIP, 80, sent=3, refused=3)]}, None).steps
    assert refused.state == "skipped"  # the other host with the address may have refused the SYNs
