"""Tests that `crier` reports routes that the router has not received.

`stage` has speakers on node-1 to node-3, a pool, and a real FRR router, which `stage.frr.do` configures.  At
first the router accepts both IP families from each node, with single-hop BFD.  `make` creates a resource, and
`towards` is a BGPPeer's spec, without BFD.  `service` creates a Service with a pod on each node.  `hops`
waits for a route through all nodes (`addresses`).  A VIP is "unanswered" if no router has its route.
"""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from typing import Any

import pytest

from crier_cli.main import main
from tests.e2e.routed.stage import Stage
from tests.tools import waiting
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

WEB, WEB6 = "198.51.100.1", "fd00:c71e:8::1"


@pytest.fixture(autouse=True)
def poll_slowly(monkeypatch):
    """Each attempt runs `crier`, which reads the whole cluster."""
    monkeypatch.setattr(waiting, "LONGEST_PAUSE", 1.0)


def crier(stage: Stage, *words: str) -> dict[str, Any]:
    out = io.StringIO()
    with redirect_stdout(out):
        main([*words, "--json", "--kubeconfig", str(stage.outside)])
    return dict(json.loads(out.getvalue()))


def health(stage: Stage) -> dict[str, str]:
    return {vip["address"]: vip["health"] for vip in crier(stage, "status")["vips"]}


def problems(stage: Stage) -> str:
    """Return the problems of `crier status`, except those about 192.0.2.x, which other modules use."""
    return "\n".join(
        problem["text"] for problem in crier(stage, "status")["problems"] if "192.0.2" not in problem["text"]
    )


def findings(stage: Stage, name: str) -> set[tuple[str, str]]:
    """Return the state and the remedy of each check with this name in `crier doctor`."""
    checks = crier(stage, "doctor", "--timeout", "20")["checks"]
    return {(check["state"], check["advice"]) for check in checks if check["name"] == name}


def bgp_steps(stage: Stage) -> dict[str, str]:
    """Return the states of the BGP steps of `crier why`, by their subject: an address, or nodes."""
    steps = crier(stage, "why", "web")["steps"]
    return {step["text"].partition(": ")[0]: step["state"] for step in steps if step["step"] == "bgp"}


@contextmanager
def neighbor_commands(stage: Stage, *commands: str, undo: tuple[str, ...]) -> Iterator[None]:
    try:
        for address in sorted(stage.addresses):
            stage.frr.do(f"router bgp {stage.frr.asn}", *(each.format(address) for each in commands))
        yield
    finally:
        for address in sorted(stage.addresses):
            stage.frr.do(f"router bgp {stage.frr.asn}", *(each.format(address) for each in undo))


def test_a_vip_whose_route_the_router_does_not_accept_is_unanswered(stage: Stage) -> None:
    stage.make("BFDProfile", "calm", receiveInterval=350, transmitInterval=350)
    towards = stage.towards(stage.frr, dualStackAddressFamily=True, bfdProfile="calm")
    stage.make("BGPPeer", "frr", **towards)
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB, WEB6)
    stage.hops(stage.frr, WEB, stage.addresses)
    both = {WEB: "ok", WEB6: "ok"}
    wait_until(lambda: health(stage), lambda found: found == both)
    wait_until(lambda: "BGP" not in problems(stage))
    assert findings(stage, "bgp") == {("ok", "")}

    six = "address-family ipv6 unicast"
    with neighbor_commands(stage, six, "no neighbor {} activate", undo=(six, "neighbor {} activate")):
        wait_until(lambda: health(stage), lambda found: found == {WEB: "ok", WEB6: "unanswered"})
        assert "IPv6 unicast routes are not sent" in problems(stage)
        assert bgp_steps(stage) == {WEB: "ok", WEB6: "fail", "node-1, node-2, node-3": "fail"}
        assert findings(stage, "bgp") == {("fail", "activate IPv6 unicast for this neighbor on the router")}

    four = "address-family ipv4 unicast"
    limit = ("neighbor {} maximum-prefix 1",)  # above it, the router ends the session, and loses all routes
    with neighbor_commands(stage, four, *limit, undo=(four, "no neighbor {} maximum-prefix 1")):
        for name, address in (("db", "198.51.100.2"), ("mail", "198.51.100.3")):
            stage.service(name, address)
        wait_until(lambda: health(stage), lambda found: set(found.values()) == {"unanswered"})
        wait_until(lambda: "accepts fewer prefixes from this neighbor" in problems(stage))
        for name in ("db", "mail"):
            stage.rest.delete(f"/api/v1/namespaces/default/services/{name}")
    stage.frr.do("do clear bgp *")  # lets the ended sessions start again
    wait_until(lambda: health(stage), lambda found: found == both)

    with neighbor_commands(stage, "neighbor {} shutdown", undo=("no neighbor {} shutdown",)):
        wait_until(lambda: health(stage), lambda found: set(found.values()) == {"unanswered"})
        assert "an administrator shut this neighbor down" in problems(stage)


def test_bfd_that_never_comes_up_is_reported(stage: Stage) -> None:
    """The router uses single-hop BFD, but `ebgpMultiHop` makes the speakers use multihop BFD."""
    stage.make("BFDProfile", "calm", receiveInterval=350, transmitInterval=350)
    stage.make("BGPPeer", "frr", **stage.towards(stage.frr, bfdProfile="calm", ebgpMultiHop=True))
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB)
    stage.hops(stage.frr, WEB, stage.addresses)
    wait_until(lambda: "BFD is Down; no BFD packet has arrived from" in problems(stage))
    assert "only one side has multihop" in problems(stage)
    ((state, advice),) = findings(stage, "bfd")
    assert state == "warn"
    assert advice.endswith("tcpdump -eni any udp port 3784 or 4784")


def test_doctor_and_why_warn_of_slow_failover_until_gossip_failover_is_on(stage: Stage) -> None:
    """Gossip failover is an annotation of a BGPPeer: when a node dies, the others lower their MED."""

    def list_states() -> list[str]:
        checks, steps = crier(stage, "doctor")["checks"], crier(stage, "why", "web")["steps"]
        return [each["state"] for each in (*checks, *steps) if "bgp-failover" in each.values()]

    stage.make("BGPPeer", "frr", **stage.towards(stage.frr))
    stage.make("BGPAdvertisement", "ad")
    stage.service("web", WEB)
    wait_until(list_states, lambda found: found == ["warn", "warn"])  # one of `doctor`, and one of `why`
    assert "dead node" not in problems(stage)  # `crier status` does not show this warning
    stage.set_gossip_failover("frr")
    wait_until(list_states, lambda found: found == ["ok", "ok"])
